//! Fetches the writes that a client's causal context covers and that the coordinator lacks.

use std::rc::Rc;
use std::time::Duration;

use super::RouterContext;
use super::quorum_read::{self, ReadRequest};
use crate::actors::store::causal::FindBehind;
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::commands::causal;
use crate::protocol::causal::set::Context;

const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Failures are ignored, because the store refuses an operation whose key is still behind.
pub(super) async fn catch_up(router: &Rc<RouterContext>, shard: usize, ops: &[Op]) {
    let context = |op: &Op| Some((op.key.clone(), Context::parse(causal::request(op)?.context()?, &op.key)?));
    let mut keys: Vec<_> = ops.iter().filter_map(context).collect();
    for level in [Level::Quorum, Level::All] {
        if keys.is_empty() {
            return;
        }
        keys = router.local.stores[shard].send(FindBehind(keys)).await.unwrap_or_default();
        let queries = keys.iter().map(|(key, _)| (key.clone(), ReadRequest::default())).collect();
        let view = router.view.load_full();
        let read = quorum_read::run(router, &view, shard, queries, (level, Version::ZERO));
        let _ = tokio::time::timeout(router.clock.allow(FETCH_TIMEOUT, 2), read).await;
    }
}
