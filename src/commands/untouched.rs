//! The operation that wraps a read of a client with `CLIENT NO-TOUCH`, so that it does not count as a use of its key.

use super::request::Request;
use super::{eval, generic, table};
use crate::base::op::{Expiry, Op, OpKind};
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::record::{decode, encode};

pub(crate) const NAME: &[u8] = b"trellis.untouched";

/// Wraps the reads of single keys.
#[cold]
pub(crate) fn wrap_reads(requests: &mut [Request], keyspaces: &Keyspaces) {
    for request in requests {
        let ops = match request {
            Request::One(op) => std::slice::from_mut(op),
            Request::Many(_, ops) => &mut ops[..],
            Request::Several(_) | Request::Cluster(_) => continue,
        };
        for op in ops {
            // Causal and immutable keys have their own ways to read.
            if is_use(op) && !keyspaces.is_causal(&op.key) && keyspaces.immutable(&op.key).is_none() {
                op.value = generic::encode_parts(0, &[NAME, &encode(&*op)]);
                op.act = OpKind::Command { writes: false };
            }
        }
    }
}

/// Returns the read in an operation named [`NAME`].
pub(crate) fn inner(op: &Op) -> Option<Op> {
    decode::<Op>(generic::args(op)?.nth(1)?).filter(|inner| inner.key == op.key && is_use(inner))
}

/// Returns true for a read that marks its only key as used. As in Redis, `TOUCH` always does, so it is not wrapped.
fn is_use(op: &Op) -> bool {
    use OpKind::*;
    match op.act {
        Get | Strlen | GetRange { .. } | GetEx { expiry: Expiry::Keep } | Digest => true,
        GetBit { .. } | BitCount { .. } | BitPos { .. } | BitFieldGet => true,
        Command { writes: false } => {
            let is_plain = generic::other_keys(&op.value).next().is_none() && generic::pattern_prefixes(op).is_empty();
            is_plain && !eval::is_script(op) && generic::name(op).and_then(table::lookup).is_some()
        }
        _ => false,
    }
}
