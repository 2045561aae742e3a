//! Reads several keys in one round without locks. The result is valid unless a transaction had write locks on their
//! slots meanwhile, because a transaction holds its locks on every replica throughout its commit. Single-key writes
//! take no locks, so the read may see a later one and miss an earlier one. `MULTI` and strict order do not allow that.

use std::rc::Rc;

use crate::actors::router::context::RouterContext;
use crate::actors::router::ops::{Ops, RequestOptions};
use crate::actors::router::{assemble, transport};
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::op::Op;
use crate::base::reply::ReplyKind;
use crate::base::slot::Slot;
use crate::cluster::view::View;
use crate::commands::generic;
use crate::commands::locking::idle_op;
use crate::commands::plan::{Units, is_independent, writes};
use crate::commands::request::Request;
use crate::protocol::resp::encode::ReplyBuf;

/// Returns `None` if the requests need locks.
pub(super) async fn read(router: &Rc<RouterContext>, units: &Units, options: RequestOptions) -> Option<ReplyBuf> {
    let view = router.view.load_full();
    if options.is_strict || units.is_multi(0) || !are_simple_reads(&view, &units.requests) {
        return None;
    }

    let (mut ops, assembly) = assemble::split(units.requests.clone());
    let reads = ops.len();
    let is_replicated = view.is_replicated();
    let LockChecks { local_slots, probes } = LockChecks::new(&view, &ops, is_replicated);
    ops.extend(probes);

    // The ID locks nothing, but makes each store take the partition's write token, the exclusive right to modify it
    // (ADR 0028). The read therefore waits for the writes of a previous coordinator.
    let lock_owner = if is_replicated { Some(router.request_id()) } else { None };
    let options = RequestOptions { holder: lock_owner, ..options };
    let started_us = router.clock.unix_us();
    let replies = transport::send(router, &Ops::non_atomic(ops), options).await;

    let has_probes = replies.replies() > reads;
    let elapsed_us = if has_probes { router.clock.unix_us().saturating_sub(started_us) } else { 0 };
    let was_idle = |index| matches!(replies.kind(index), Some(ReplyKind::Int(idle_us)) if idle_us as u64 > elapsed_us);
    let is_valid = local_slots.into_iter().all(|slot| view.lock_activity.locked_until_us(slot) < started_us)
        && (reads..replies.replies()).all(was_idle);
    if !is_valid {
        return None;
    }

    let mut out = ReplyBuf::new(options.wire);
    assembly.append(router, replies, options.deadline, &mut out).await;
    Some(out)
}

fn are_simple_reads(view: &View, requests: &[Request]) -> bool {
    let qualifies = |request: &Request| {
        matches!(request, Request::One(_) | Request::Many(..))
            && !writes(request)
            && is_independent(&view.keyspaces, request)
    };
    // Each store must get all its operations in one batch.
    requests.iter().all(qualifies) && requests.iter().map(Request::ops).sum::<usize>() <= BATCH_OPS_MAX
}

/// The checks that no transaction had write locks on the keys during a read.
struct LockChecks {
    /// The slots that this node replicates, and whose locks it therefore sees.
    local_slots: Vec<Slot>,
    /// Operations that ask the coordinators of the other keys for how long their slots have been unlocked.
    probes: Vec<Op>,
}

impl LockChecks {
    fn new(view: &View, ops: &[Op], is_replicated: bool) -> Self {
        // A node in *standby* is catching up on writes that it may have missed.
        let is_current = view.standby.current().is_none();
        let mut checks = Self { local_slots: Vec::with_capacity(ops.len()), probes: Vec::new() };

        let mut add = |key: &bytes::Bytes| {
            let slot = Slot::of(key);
            let sees_locks = !is_replicated || (is_current && view.route(slot.partition()).holders.contains(&view.me));
            if sees_locks {
                checks.local_slots.push(slot);
            } else if view.keyspaces.group_of(key).is_none() {
                checks.probes.push(idle_op(key.clone()));
            }
        };

        for op in ops {
            add(&op.key);
            for key in generic::other_stored_keys(op) {
                add(&key);
            }
        }
        checks
    }
}
