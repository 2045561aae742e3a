//! Runs the requests of a transaction on a draft.
//!
//! A [`Draft`] is a trial run on copies of the values, which logs its writes for the commit. A *unit* is what a client
//! expects to be atomic: a `MULTI`, or one command of a pipeline.

use std::time::Duration;

use bytes::{Buf, Bytes};

use super::abort::{Abort, TIMED_OUT};
use super::draft::{Draft, TOO_LARGE};
use super::{command, script};
use crate::base::limits::BATCH_REPLY_BYTES_MAX;
use crate::base::op::Op;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::commands::ErrorText;
use crate::commands::blocking::find_in_popped_keys;
use crate::commands::eval::{Sources, is_script};
use crate::commands::plan::{Units, as_condition};
use crate::commands::request::Request;
use crate::protocol::resp::encode::ReplyBuf;

/// The time after which a pipeline commits its finished commands and releases its locks.
const COMMIT_AFTER: Duration = Duration::from_millis(100);

/// Returns the replies of the units that have run. The others did not start within [`COMMIT_AFTER`].
pub(super) async fn run_units(draft: &mut Draft<'_, '_>, units: &Units) -> Result<ReplyBuf, Abort> {
    let locks = draft.values.locks;
    let mut out = ReplyBuf::new(locks.options.wire);
    let mut has_script = false;
    let started = locks.router.clock.monotonic();
    let mut sources = Sources::default();

    for (unit, range) in units.ranges().enumerate() {
        let (monotonic, unix_ms) = locks.router.clock.both();
        draft.now = unix_ms;
        draft.unit = unit;
        // Long requests postpone the deadline, so that neither they nor the requests behind them time out.
        if monotonic >= locks.router.clock.extend(locks.options.deadline) {
            return Err(TIMED_OUT.into());
        }
        if unit > 0 && monotonic >= started + COMMIT_AFTER {
            break;
        }

        for request in &units.requests[range] {
            match request {
                // The watched keys were checked before the draft began.
                _ if as_condition(request).is_some() => out.reply(ReplyRef::Int(1)),
                Request::One(op) if is_script(op) => {
                    has_script = true;
                    // A batch may carry a repeated script's source only once. `complete` puts it back.
                    script::run(draft, &sources.complete(op), &mut out).await?;
                    // Keeps a long transaction, and the requests that wait for it, from timing out.
                    locks.router.clock.note_progress(locks.started);
                }
                Request::One(op) if !units.is_multi(unit) && must_queue(draft, op) => out.push_null_array(),
                request => command::run(draft, request.clone(), &mut out).await?,
            }
            // `remaining` is the size of the replies so far, not the room that is left.
            if out.remaining() > BATCH_REPLY_BYTES_MAX {
                return Err(ErrorText::from(TOO_LARGE).into());
            }
        }
    }

    // No lock protects a strong key, so a script's writes must not depend on one.
    let is_strong = |key: &Bytes| draft.keyspaces.group_of(key).is_some();
    let has_writes = !draft.log.keys.is_empty();
    if has_script && has_writes && draft.keyspaces.has_strong() && draft.locations.keys().any(is_strong) {
        return Err(ErrorText::from(draft.keyspaces.cross_slot(draft.locations.keys())).into());
    }
    Ok(out)
}

/// Returns true for a new blocking pop that would take an element from a client that arrived earlier.
fn must_queue(draft: &Draft<'_, '_>, op: &Op) -> bool {
    let is_reserved = |key: &[u8]| {
        let base = draft.values.bases.get(key)?;
        let exists = base.version.is_some();
        exists.then_some(base.state.is_reserved)
    };
    find_in_popped_keys(op, is_reserved) == Some(true)
}
