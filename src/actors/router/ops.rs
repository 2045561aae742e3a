//! Operations in flight, their options, and the order of their replies.

use tokio::time::Instant;

use super::messages::{Batch, ClientOptions};
use crate::actors::store::{Execute, QuorumContext};
use crate::base::error::RequestError;
use crate::base::hlc::UnixMs;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, Wire};
use crate::protocol::native::frame::op_bytes;
use crate::protocol::resp::encode::ReplyBuf;

/// Bytes of one call, unless a single operation is larger.
const CALL_BYTES_TARGET: usize = 16 * 1024 * 1024;
/// Maximum operations per call. This bounds the response for small values; only the receiver can bound it for large
/// ones.
const CALL_OPS_MAX: usize = 4 * BATCH_OPS_MAX;

/// Operations with their retry state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ops {
    pub(super) ops: Vec<Op>,
    /// The IDs of the operations that must not run twice. It may be shorter than `ops`.
    pub(super) requests: Vec<Option<RequestId>>,
    /// Whether one store must execute the operations as an atomic batch.
    pub(super) atomic: bool,
    /// Whether an earlier attempt may have been applied.
    pub(super) retry: bool,
    /// The start of the first attempt on the originating router.
    pub(super) begun_ms: UnixMs,
}

impl Ops {
    pub(super) fn new(ops: Vec<Op>, atomic: bool) -> Self {
        Self { ops, atomic, ..Self::default() }
    }

    /// Operations that may go to different stores.
    pub(super) fn non_atomic(ops: Vec<Op>) -> Self {
        Self { ops, atomic: false, ..Self::default() }
    }

    /// Operations that one store must execute without interleaving.
    pub(super) fn atomic(ops: Vec<Op>) -> Self {
        Self { ops, atomic: true, ..Self::default() }
    }

    /// The ID of the operation at `index`, if it has one.
    pub(super) fn request_id(&self, index: usize) -> Option<RequestId> {
        self.requests.get(index).copied().flatten()
    }

    /// Returns true for a transaction whose writes may depend on its reads.
    pub(super) fn depends_on_reads(&self) -> bool {
        self.atomic && self.ops.iter().any(|op| op.act.reads()) && self.ops.iter().any(|op| op.act.writes())
    }

    /// The message that makes a store execute them.
    #[inline]
    pub(super) fn into_message(self, options: RequestOptions, quorum: Option<QuorumContext>) -> Execute {
        let Self { ops, requests, atomic, .. } = self;
        let quorum = quorum.map(Box::new);
        let RequestOptions { wire, level, deadline, start_by, holder, .. } = options;
        Execute { ops, requests, together: atomic, wire, level, deadline, start_by, grounds: quorum }
            .with_holder(holder)
    }

    /// Copies the operations at these indexes.
    pub(super) fn select(&self, indexes: &[usize]) -> Self {
        let requests = indexes.iter().map_while(|index| self.requests.get(*index).copied()).collect();
        Self { ops: indexes.iter().map(|index| self.ops[*index].clone()).collect(), requests, ..*self }
    }

    /// Splits indexes of operations into those of each call, unless they must stay whole.
    pub(super) fn calls<'a>(&'a self, mut indexes: &'a [usize], is_whole: bool) -> impl Iterator<Item = &'a [usize]> {
        std::iter::from_fn(move || {
            let count = if is_whole { indexes.len() } else { call_len(indexes.iter().map(|index| &self.ops[*index])) };
            indexes.split_off(..count).filter(|call| !call.is_empty())
        })
    }
}

/// How many of these operations the next call takes: as many as fit both bounds, and at least one.
pub(super) fn call_len<'a>(ops: impl IntoIterator<Item = &'a Op>) -> usize {
    let mut bytes = 0;
    let mut count = 0;
    for op in ops.into_iter().take(CALL_OPS_MAX) {
        bytes += op_bytes(op);
        if count > 0 && bytes > CALL_BYTES_TARGET {
            break;
        }
        count += 1;
    }
    count
}

/// The reply format, consistency level and deadlines of a request. See also [`ClientOptions`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOptions {
    pub(super) wire: Wire,
    pub(super) level: Level,
    pub(super) deadline: Instant,
    /// The start deadline. After it, the sender may have tried another coordinator, or a quorum read is too old.
    pub(super) start_by: Option<Instant>,
    /// The lock owner: the transaction whose locks the operations may pass. Unrelated to the holders of a partition.
    pub(super) holder: Option<RequestId>,
    /// The client chose `level`, so the levels of keyspaces do not override it.
    pub(super) names_level: bool,
    /// Every request must take effect after the previous one.
    pub(super) is_strict: bool,
    pub(super) is_on_replica_port: bool,
}

impl RequestOptions {
    #[inline]
    pub(super) fn new(batch: &Batch, client: ClientOptions) -> Self {
        let ClientOptions { names_level, is_strict, is_on_replica_port, holder } = client;
        let &Batch { wire, level, deadline, .. } = batch;
        Self { wire, level, deadline, start_by: None, holder, names_level, is_strict, is_on_replica_port }
    }
}

/// A reply buffer with the same error for each of `count` operations.
pub(super) fn errors(wire: Wire, count: usize, error: RequestError<'_>) -> ReplyBuf {
    ReplyBuf::errors(wire, count, &error.to_string())
}

#[inline]
pub(super) fn has_errors(replies: &ReplyBuf) -> bool {
    (0..replies.replies()).any(|index| replies.kind(index) == Some(ReplyKind::Error))
}

/// Collects the replies to parts of a batch. A later reply replaces an earlier one with the same index.
#[derive(Default)]
pub(super) struct InOrder {
    /// The replies to each part, and their indexes in the batch.
    pub(super) parts: Vec<(ReplyBuf, Vec<usize>)>,
}

impl InOrder {
    pub(super) fn add(&mut self, replies: ReplyBuf, indexes: Vec<usize>) {
        self.parts.push((replies, indexes));
    }

    /// Returns the replies with the indexes below `total`.
    pub(super) fn finish(mut self, total: usize, wire: Wire) -> ReplyBuf {
        // Nothing needs copying if the last part has all the replies in order.
        let whole = self.parts.pop_if(|(replies, indexes)| replies.replies() == total && indexes.is_sorted());
        if let Some((replies, _)) = whole {
            return replies;
        }

        let mut sources = vec![(0, 0); total];
        for (part, (replies, indexes)) in self.parts.iter().enumerate() {
            for (index, position) in indexes.iter().zip(0..replies.replies()) {
                sources[*index] = (part, position);
            }
        }

        let mut out = ReplyBuf::with_room(wire, total);
        for (part, position) in sources {
            let (replies, _) = &self.parts[part];
            out.append(replies, position..position + 1);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::OpKind;
    use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
    use proptest::prelude::*;

    fn call_lengths(sizes: &[usize], atomic: bool) -> Vec<usize> {
        let set = |bytes: &usize| Op { value: vec![0; *bytes].into(), ..Op::new("key".into(), OpKind::Append) };
        let ops = Ops::new(sizes.iter().map(set).collect(), atomic);
        ops.calls(&Vec::from_iter(0..sizes.len()), atomic).map(<[usize]>::len).collect()
    }

    #[test]
    fn a_group_goes_in_calls_of_bounded_bytes_and_operations() {
        const MIB: usize = 1024 * 1024;
        assert_eq!(call_lengths(&[9 * MIB; 3], false), [1, 1, 1], "none fits beside another");
        assert_eq!(call_lengths(&[9 * MIB; 3], true), [3]);
        assert_eq!(call_lengths(&[64 * MIB, 1, 1, 64 * MIB], false), [1, 2, 1]);
        assert_eq!(call_lengths(&vec![0; 2 * CALL_OPS_MAX + 1], false), [CALL_OPS_MAX, CALL_OPS_MAX, 1]);
    }

    #[test]
    fn a_later_reply_replaces_an_earlier_one() {
        let mut done = InOrder::default();
        for (number, indexes) in [(1, vec![2, 0]), (2, vec![1]), (3, vec![2])] {
            let mut replies = ReplyBuf::new(Wire::Resp2);
            for _ in &indexes {
                replies.reply(ReplyRef::Int(number));
            }
            done.add(replies, indexes);
        }
        let replies = done.finish(3, Wire::Resp2);
        assert_eq!([0, 1, 2].map(|n| replies.kind(n)), [1, 2, 3].map(|number| Some(ReplyKind::Int(number))));
    }

    proptest! {
        #[test]
        #[cfg_attr(unoptimized, ignore = "slow")]
        fn calls_take_all_operations_in_bounds(sizes in prop::collection::vec(0usize..CALL_BYTES_TARGET / 3, 1..12)) {
            let mut rest = &sizes[..];
            for length in call_lengths(&sizes, false) {
                prop_assert!(rest.split_off(..length).unwrap().iter().sum::<usize>() <= CALL_BYTES_TARGET);
            }
            prop_assert!(rest.is_empty());
        }
    }
}
