//! Reads several keys in one round without locks. The result is valid unless a transaction had write locks on their
//! slots meanwhile, because a transaction holds its locks on every replica throughout its commit. Single-key writes
//! take no locks, so the read may see a later one and miss an earlier one. `MULTI` and strict order do not allow that.

use std::rc::Rc;

use crate::actors::router::context::RouterContext;
use crate::actors::router::ops::{Ops, RequestOptions};
use crate::actors::router::{assemble, transport};
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::reply::ReplyKind;
use crate::base::slot::Slot;
use crate::commands::generic;
use crate::commands::locking::idle_op;
use crate::commands::plan::{Units, is_independent, writes};
use crate::commands::request::Request;
use crate::protocol::resp::encode::ReplyBuf;

/// Returns `None` if the requests need locks.
pub(super) async fn read(router: &Rc<RouterContext>, units: &Units, options: RequestOptions) -> Option<ReplyBuf> {
    let view = router.view.load_full();
    let qualifies = |request: &Request| {
        matches!(request, Request::One(_) | Request::Many(..))
            && !writes(request)
            && is_independent(&view.keyspaces, request)
    };
    if options.is_strict || units.is_multi(0) {
        return None;
    }
    // Each store must get all its operations in one batch.
    if !units.requests.iter().all(qualifies) || units.requests.iter().map(Request::ops).sum::<usize>() > BATCH_OPS_MAX {
        return None;
    }
    let (mut ops, assembly) = assemble::split(units.requests.clone());
    // This node sees the locks of the slots that it replicates. The coordinators of the others are asked.
    let reads = ops.len();
    let is_replicated = view.is_replicated();
    let is_current = view.standby.current().is_none();
    let mut local = Vec::with_capacity(reads);
    let mut probes = Vec::new();
    let mut watch = |key: &bytes::Bytes| match Slot::of(key) {
        slot if !is_replicated || is_current && view.route(slot.partition()).holders.contains(&view.me) => {
            local.push(slot)
        }
        _ => {
            if view.keyspaces.group_of(key).is_none() {
                probes.push(idle_op(key.clone()));
            }
        }
    };
    for op in &ops {
        watch(&op.key);
        for key in generic::other_stored_keys(op) {
            watch(&key);
        }
    }
    ops.append(&mut probes);
    // As a holder, the read takes the write tokens, and so waits for the writes of a previous coordinator.
    let options = RequestOptions { holder: is_replicated.then(|| router.request_id()), ..options };
    let started_us = router.clock.unix_us();
    let replies = transport::send(router, &Ops::new(ops, false), options).await;
    let elapsed_us = if replies.replies() > reads { router.clock.unix_us().saturating_sub(started_us) } else { 0 };
    let was_idle = |n| matches!(replies.kind(n), Some(ReplyKind::Int(idle_us)) if idle_us as u64 > elapsed_us);
    let is_valid = local.into_iter().all(|slot| view.lock_activity.locked_until_us(slot) < started_us)
        && (reads..replies.replies()).all(was_idle);
    if !is_valid {
        return None;
    }
    let mut out = ReplyBuf::new(options.wire);
    assembly.append(router, replies, options.deadline, &mut out).await;
    Some(out)
}
