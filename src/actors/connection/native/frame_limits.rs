//! Limits a response to one frame. Excess replies become errors, and excess entries are left for the next query.

use crate::base::entry::{BodyRef, EntryRef};
use crate::base::limits::FRAME_BYTES_MAX;
use crate::base::reply::{READ_TOO_LARGE, ReplyRef, ReplySink};
use crate::protocol::native::Holding;
use crate::protocol::resp::encode::ReplyBuf;

/// Bytes reserved per reply for its metadata and a possible replacement error.
const REPLY_BYTES: usize = 128;
/// Bytes reserved for the other fields of a response.
const HEAD_BYTES: usize = 1024;
/// Maximum total size of the replies to one `Forward`.
pub(super) const REPLIES_BYTES_MAX: usize = FRAME_BYTES_MAX - HEAD_BYTES;
/// Maximum operations in one `Forward`, chosen so that an error for each fits in a frame.
pub(super) const FORWARD_OPS_MAX: usize = REPLIES_BYTES_MAX / REPLY_BYTES;
/// Target size of a page of entries; a single entry may exceed it. A page takes a few milliseconds to send, so the link
/// does not appear silent.
pub(super) const ENTRIES_BYTES_TARGET: usize = 8 * 1024 * 1024;
/// Target size of a quorum read response. It is larger because quorum reads are not paginated.
pub(super) const QUORUM_READ_BYTES_TARGET: usize = FRAME_BYTES_MAX / 2;

const WRITE_TOO_LARGE: &str = "ERR the replies are too large for one answer, applied: unknown";

/// Replaces replies that do not fit in `bytes_max` with errors. `writes` marks the operations that can modify a key.
///
/// # Panics
/// Panics if `bytes_max` is too small for one error per reply.
pub(in crate::actors::connection) fn replies(all: ReplyBuf, writes: &[bool], bytes_max: usize) -> ReplyBuf {
    let count = all.replies();
    let mut left = bytes_max.checked_sub(count * REPLY_BYTES).expect("operations are bounded where they arrive");
    if all.slices_len(0..count) <= left {
        return all;
    }
    let mut fitting = ReplyBuf::new(all.wire());
    for n in 0..count {
        let bytes = all.slices_len(n..n + 1);
        if bytes <= left {
            left -= bytes;
            fitting.append(&all, n..n + 1);
        } else {
            let may_have_written = writes.get(n).is_none_or(|writes| *writes);
            fitting.reply(ReplyRef::Error(if may_have_written { WRITE_TOO_LARGE } else { READ_TOO_LARGE }.into()));
        }
    }
    fitting
}

/// Returns how many leading entries fit in `bytes_target`: at least one, unless `holdings` is empty.
pub(in crate::actors::connection) fn page(holdings: &[Holding<'_>], bytes_target: usize) -> usize {
    let mut bytes = 0;
    let fits = holdings.iter().take_while(|holding| {
        bytes += bytes_of(holding);
        bytes <= bytes_target
    });
    fits.count().max(1).min(holdings.len())
}

fn bytes_of(holding: &Holding<'_>) -> usize {
    match holding {
        Holding::Entry(EntryRef { body: BodyRef::Live { value, .. }, .. }) => value.len() + size_of::<Holding<'_>>(),
        _ => size_of::<Holding<'_>>(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hlc::Version;
    use crate::base::metadata::ItemMetadata;
    use crate::base::reply::{ReplyKind, Wire};
    use bytes::{Buf, Bytes};

    fn of(lengths: &[usize]) -> ReplyBuf {
        let mut replies = ReplyBuf::new(Wire::Resp2);
        for length in lengths {
            replies.reply(ReplyRef::Shared(&Bytes::from(vec![b'v'; *length])));
        }
        replies
    }

    #[test]
    fn replies_that_fit_stay_as_they_are() {
        let mut before = of(&[10, 90_000]);
        let all = of(&[10, 90_000]);
        let mut after = replies(all, &[false, true], 91_000);
        assert_eq!(after.copy_to_bytes(after.remaining()), before.copy_to_bytes(before.remaining()));
    }

    #[test]
    fn oversized_replies_become_errors_with_applied_status() {
        let after = replies(of(&[600, 600, 600, 10]), &[false, false, true, false], 4 * REPLY_BYTES + 700);
        let kinds: Vec<_> = (0..4).map(|n| after.kind(n).unwrap()).collect();
        assert_eq!(kinds, [ReplyKind::Value, ReplyKind::Error, ReplyKind::Error, ReplyKind::Value]);
        let text = |n: usize| String::from_utf8(after.slices(n..n + 1).collect::<Vec<_>>().concat()).unwrap();
        assert!(text(1).ends_with("applied: no\r\n") && text(2).ends_with("applied: unknown\r\n"));
        assert!(after.slices_len(0..after.replies()) <= 4 * REPLY_BYTES + 700);
    }

    #[test]
    fn one_error_per_operation_fits_in_a_frame() {
        // Reply metadata consists of the end offset, the kind and an integer.
        assert!(WRITE_TOO_LARGE.len().max(READ_TOO_LARGE.len()) + "-\r\n".len() + 5 + 1 + 10 <= REPLY_BYTES);
        const { assert!(FORWARD_OPS_MAX * REPLY_BYTES <= REPLIES_BYTES_MAX) };
    }

    #[test]
    fn a_page_has_a_bound_and_at_least_one_entry() {
        let value = vec![0; 1_000];
        let body = BodyRef::Live { value: &value, deadline: None, marks: ItemMetadata::default() };
        let holdings = [Holding::Entry(EntryRef { version: Version::ZERO, body }); 5];
        assert_eq!([0, 1, 2_500, 1 << 20].map(|target| page(&holdings, target)), [1, 1, 2, 5]);
        assert_eq!(page(&[], 10), 0);
    }
}
