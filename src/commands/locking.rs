//! Estimates the memory that a transaction's write needs, and queries how long a slot has been idle.

use bytes::Bytes;

use super::{dispatch, generic};
use crate::base::op::{Op, OpKind};

/// Estimates the memory that a write needs, without knowing the value.
pub(crate) fn estimate_growth(op: &Op) -> i64 {
    const ENTRY_BYTES: usize = 96;
    let only_removes = matches!(
        op.act,
        OpKind::Delete
            | OpKind::GetDel
            | OpKind::DeleteIf { .. }
            | OpKind::Expire { .. }
            | OpKind::Persist
            | OpKind::GetEx { .. }
    ) || dispatch::only_removes(op);
    if only_removes || !op.act.writes() { 0 } else { (op.key.len() + op.value.len() + ENTRY_BYTES) as i64 }
}

const IDLE: &[u8] = b"\x00\x0ctrellis.idle";

/// The operation that returns the microseconds since a key's slot was last locked for writing.
pub(crate) fn idle_op(key: Bytes) -> Op {
    Op { key, act: OpKind::Command { writes: false }, value: Bytes::from_static(IDLE) }
}

#[inline]
pub(crate) fn is_idle_op(op: &Op) -> bool {
    op.value.len() == IDLE.len() && generic::name(op) == Some(&IDLE[2..])
}
