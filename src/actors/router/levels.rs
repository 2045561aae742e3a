//! Applies the consistency levels of keyspaces to requests that name no level.

use std::rc::Rc;

use bytes::Bytes;

use super::{Batch, RequestOptions, RouterContext, gather};
use crate::base::level::Level;
use crate::commands::generic;
use crate::commands::request::Request;
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::resp::encode::ReplyBuf;

/// Executes each run of requests with the same level after the previous one, because they may share keys.
pub(super) async fn answer(router: Rc<RouterContext>, batch: Batch, mut options: RequestOptions) -> ReplyBuf {
    let keyspaces = router.view.load().keyspaces.clone();
    let level_of = |request: &Request| level_of(&keyspaces, request, batch.level);
    if batch.together {
        options.level = strictest(batch.requests.iter().map(level_of)).unwrap_or(batch.level);
        return gather::answer(router, batch.requests, true, options).await;
    }
    let (mut out, mut requests) = (ReplyBuf::new(batch.wire), batch.requests.into_iter().peekable());
    while let Some(first) = requests.next() {
        if gather::reject_if_over_limit(&router, options, &mut out) {
            continue;
        }
        options.level = level_of(&first);
        let mut run = vec![first];
        run.extend(std::iter::from_fn(|| requests.next_if(|next| level_of(next) == options.level)));
        let (started, before) = (router.clock.monotonic(), out.replies());
        out.append_all(gather::answer(router.clone(), run, false, options).await);
        // A pipeline that alternates between levels must not time out while it makes progress.
        if out.error(before).is_none() {
            options.deadline += router.clock.monotonic() - started;
        }
    }
    out
}

fn level_of(keyspaces: &Keyspaces, request: &Request, default: Level) -> Level {
    let of_key = |key: &Bytes| keyspaces.level_of(key).unwrap_or(default);
    let level = match request {
        Request::One(op) => strictest(generic::stored_keys(op).map(|key| of_key(&key))),
        Request::Many(_, ops) => strictest(ops.iter().map(|op| of_key(&op.key))),
        Request::Several(command) => strictest(command.keys().into_iter().map(of_key)),
        Request::Cluster(_) => None,
    };
    level.unwrap_or(default)
}

fn strictest(levels: impl Iterator<Item = Level>) -> Option<Level> {
    levels.max_by_key(|level| *level as u8)
}
