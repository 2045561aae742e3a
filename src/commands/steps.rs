//! Splits a multi-key command into single-key steps, and builds its reply from theirs. A store runs the steps if it has
//! all the keys, and the router otherwise.

use std::ops::Range;

use bytes::Bytes;

use super::request::MultiKeyCommand;
use crate::base::database::split;
use crate::base::error::Kind;
use crate::base::limits::BITOP_BYTES_MAX;
use crate::base::op::{Expiry, Op, OpKind, RenameStep, SetReply, When};
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink, Wire};
use crate::protocol::resp::encode::ReplyBuf;

pub(crate) const LCS_WRONG_TYPE: &str = "ERR The specified keys must contain string values";
pub(crate) const BITOP_TOO_LARGE: &str = "ERR the sources of BITOP exceed 4 GiB together, nothing was done";
pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";

/// Returns the transaction steps for `MSETNX`: one absence check per key, then the writes. A failed check skips all
/// remaining steps.
pub(crate) fn set_all_steps(sets: Vec<Op>) -> Vec<Op> {
    let rest = |n: usize| u32::try_from(2 * sets.len() - n - 1).expect("arguments are bounded");
    let conditions = sets.iter().enumerate().map(|(n, set)| Op::new(set.key.clone(), OpKind::Absent { skip: rest(n) }));
    let mut steps: Vec<Op> = conditions.collect();
    let act = OpKind::Set { expiry: Expiry::Clear, when: When::Always, answer: SetReply::Done, flags: 0 };
    steps.extend(sets.into_iter().map(|set| Op { act, ..set }));
    steps
}

/// Builds the `MSETNX` reply from the results of [`set_all_steps`] in `range`.
pub(crate) fn set_all_reply(replies: &ReplyBuf, mut range: Range<usize>, out: &mut ReplyBuf) {
    let sets = range.start + range.len() / 2..range.end;
    if !append_if_failed(replies, range.clone(), sets, out) {
        let is_absent = |n| replies.kind(n) != Some(ReplyKind::Int(0));
        out.reply(ReplyRef::Int(i64::from(range.all(is_absent))));
    }
}

/// Returns the steps of a command. A step whose condition fails skips the remaining steps.
pub(crate) fn steps(command: &MultiKeyCommand) -> Vec<Op> {
    let op = |key: &Bytes, act| Op::new(key.clone(), act);
    let load = |skip| OpKind::Renaming(RenameStep::Load { skip });
    let unload = || OpKind::Renaming(RenameStep::Unload { skip: 1 });
    match command {
        MultiKeyCommand::Copy { from, to, replace: true } => {
            vec![op(from, OpKind::Load { skip: 1 }), op(to, OpKind::Unload { skip: 0 })]
        }
        MultiKeyCommand::Copy { from, to, replace: false } => {
            vec![
                op(from, OpKind::Load { skip: 2 }),
                op(to, OpKind::Absent { skip: 1 }),
                op(to, OpKind::Unload { skip: 0 }),
            ]
        }
        MultiKeyCommand::Rename { from, to, .. } if from == to => vec![op(from, load(0))],
        MultiKeyCommand::Rename { from, to, if_absent: false } => {
            vec![op(from, load(2)), op(to, unload()), op(from, OpKind::Renaming(RenameStep::Delete))]
        }
        MultiKeyCommand::Rename { from, to, if_absent: true } => vec![
            op(from, load(3)),
            op(to, OpKind::Absent { skip: 2 }),
            op(to, unload()),
            op(from, OpKind::Renaming(RenameStep::Delete)),
        ],
        MultiKeyCommand::BitOp { how, to, from } => {
            let fold = |key| op(key, OpKind::Fold(*how));
            from.iter().map(fold).chain([op(to, OpKind::Unload { skip: 0 })]).collect()
        }
        MultiKeyCommand::Lcs { keys, .. } => keys.iter().map(|key| op(key, OpKind::Get)).collect(),
    }
}

/// The reads for [`exceeds_bitop_limit`]. There are none unless the command is a `BITOP` that may be too large.
pub(crate) fn bitop_lengths(command: &MultiKeyCommand, value_bytes_max: usize) -> Vec<Op> {
    match command {
        MultiKeyCommand::BitOp { from, .. } if (from.len() * value_bytes_max) as u64 > BITOP_BYTES_MAX => {
            from.iter().map(|key| Op::new(key.clone(), OpKind::Strlen)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns true if `BITOP` must be refused before it starts.
pub(crate) fn exceeds_bitop_limit(lengths: &ReplyBuf) -> bool {
    let length = |n| if let Some(ReplyKind::Int(length)) = lengths.kind(n) { length.unsigned_abs() } else { 0 };
    (0..lengths.replies()).map(length).sum::<u64>() > BITOP_BYTES_MAX
}

/// Builds a command's reply from the results of its [`steps`] in `range`.
pub(crate) fn reply(replies: &ReplyBuf, range: Range<usize>, command: &MultiKeyCommand, out: &mut ReplyBuf) {
    let is = |n: usize, int| replies.kind(range.start + n) == Some(ReplyKind::Int(int));
    // The steps that write come last.
    let writes = match command {
        MultiKeyCommand::Rename { from, to, .. } if from == to => 0,
        MultiKeyCommand::Rename { .. } => 2,
        MultiKeyCommand::Copy { .. } | MultiKeyCommand::BitOp { .. } => 1,
        MultiKeyCommand::Lcs { .. } => 0,
    };
    if append_if_failed(replies, range.clone(), range.end - writes..range.end, out) {
        return;
    }
    let answer = match command {
        MultiKeyCommand::Copy { .. } => ReplyRef::Int(i64::from(!is(0, 0) && !is(range.len() - 2, 0))),
        // `MOVE` of a missing key.
        MultiKeyCommand::Rename { from, to, .. } if is(0, 0) && split(from).0 != split(to).0 => ReplyRef::Int(0),
        MultiKeyCommand::Rename { .. } if is(0, 0) => ReplyRef::Error(NO_SUCH_KEY.into()),
        MultiKeyCommand::Rename { from, to, if_absent: true } => ReplyRef::Int(i64::from(from != to && !is(1, 0))),
        MultiKeyCommand::Rename { if_absent: false, .. } => ReplyRef::Ok,
        MultiKeyCommand::BitOp { .. } => return out.append(replies, range.end - 1..range.end),
        MultiKeyCommand::Lcs { .. } => unreachable!("LCS is handled separately, see `lcs`"),
    };
    out.reply(answer);
}

/// If a step failed, appends an error and returns true. The error reports partial application if any write succeeded.
fn append_if_failed(replies: &ReplyBuf, range: Range<usize>, mut writes: Range<usize>, out: &mut ReplyBuf) -> bool {
    let Some(n) = failed(replies, range) else { return false };
    // Skipped steps return null.
    if writes.any(|n| matches!(replies.kind(n), Some(ReplyKind::Value | ReplyKind::Int(_)))) {
        partial_failure(replies, n, out);
    } else {
        out.append(replies, n..n + 1);
    }
    true
}

/// Returns the index of the error to report, if any. An error that may have been applied takes precedence.
pub(crate) fn failed(replies: &ReplyBuf, mut range: Range<usize>) -> Option<usize> {
    let first = range.clone().find(|n| replies.kind(*n) == Some(ReplyKind::Error))?;
    Some(range.find(|n| replies.may_be_applied(*n)).unwrap_or(first))
}

/// Appends reply `n` as an element of the reply to `MGET`, which has null for a collection.
pub(crate) fn mget_element(replies: &ReplyBuf, n: usize, out: &mut ReplyBuf) {
    if replies.is_wrong_type(n) {
        out.write(if out.wire() == Wire::Resp2 { b"$-1\r\n" } else { b"_\r\n" });
    } else {
        out.element(replies, n);
    }
}

/// Appends the error for a partially applied request. `failed` is the index of the failed operation.
pub(crate) fn partial_failure(replies: &ReplyBuf, failed: usize, out: &mut ReplyBuf) {
    out.reply(ReplyRef::Error(
        partial_error(replies.error(failed).map_or(Kind::Command(""), |error| error.kind)).into(),
    ));
}

pub(crate) fn partial_error(cause: Kind<'_>) -> String {
    Kind::NoQuorum
        .maybe_applied(&format!("done for some of the keys, another failed with {}", cause.word()))
        .to_string()
}

/// The bytes of a bulk reply.
pub(crate) fn bulk(replies: &ReplyBuf, n: usize) -> Option<Bytes> {
    if replies.kind(n) != Some(ReplyKind::Value) {
        return None;
    }
    let encoded = match replies.shared(n) {
        // Only the header and the line end are outside it.
        Some(value) if value.len() < replies.slices_len(n..n + 1) => {
            return replies.slices(n..n + 1).next()?.starts_with(b"$").then(|| value.clone());
        }
        Some(shared) => shared.clone(),
        None => Bytes::from(replies.slices(n..n + 1).collect::<Vec<_>>().concat()),
    };
    let head = memchr::memchr(b'\n', &encoded)? + 1;
    (encoded.first() == Some(&b'$') && encoded.len() >= head + 2).then(|| encoded.slice(head..encoded.len() - 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Buf;

    fn text(mut out: ReplyBuf) -> String {
        String::from_utf8(out.copy_to_bytes(out.remaining()).to_vec()).expect("replies are text")
    }

    fn replies(parts: &[ReplyRef<'_>]) -> ReplyBuf {
        let mut replies = ReplyBuf::new(Wire::Resp2);
        for part in parts {
            replies.reply(part.clone());
        }
        replies
    }

    fn answered(command: &MultiKeyCommand, parts: &[ReplyRef<'_>]) -> String {
        assert_eq!(steps(command).len(), parts.len());
        let mut out = ReplyBuf::new(Wire::Resp2);
        reply(&replies(parts), 0..parts.len(), command, &mut out);
        text(out)
    }

    #[test]
    fn replies_reflect_skipped_and_failed_steps() {
        let go = ReplyRef::Int(1);
        let stop = ReplyRef::Int(0);
        let over = ReplyRef::Null;
        let done = ReplyRef::Int(5);
        let full = || ReplyRef::Error("OOM full".into());
        let copy = |replace| MultiKeyCommand::Copy { from: "a".into(), to: "b".into(), replace };
        let rename =
            |to: &'static str, if_absent| MultiKeyCommand::Rename { from: "a".into(), to: to.into(), if_absent };
        for (command, parts, expected) in [
            (copy(true), vec![go.clone(), done.clone()], ":1\r\n"),
            (copy(true), vec![stop.clone(), over.clone()], ":0\r\n"),
            (copy(true), vec![go.clone(), full()], "-OOM full\r\n"),
            (copy(false), vec![go.clone(), go.clone(), done.clone()], ":1\r\n"),
            (copy(false), vec![go.clone(), stop.clone(), over.clone()], ":0\r\n"),
            (copy(false), vec![stop.clone(), over.clone(), over.clone()], ":0\r\n"),
            (rename("b", false), vec![go.clone(), done.clone(), go.clone()], "+OK\r\n"),
            (rename("b", false), vec![stop.clone(), over.clone(), over.clone()], "-ERR no such key\r\n"),
            (rename("b", false), vec![go.clone(), full(), over.clone()], "-OOM full\r\n"),
            (rename("b", true), vec![go.clone(), go.clone(), done.clone(), go.clone()], ":1\r\n"),
            (rename("b", true), vec![go.clone(), stop.clone(), over.clone(), over.clone()], ":0\r\n"),
            (rename("b", true), vec![stop.clone(), over.clone(), over.clone(), over], "-ERR no such key\r\n"),
            (rename("a", false), vec![go.clone()], "+OK\r\n"),
            (rename("a", true), vec![go.clone()], ":0\r\n"),
            (rename("a", true), vec![stop], "-ERR no such key\r\n"),
        ] {
            assert_eq!(answered(&command, &parts), expected, "{command:?} {parts:?}");
        }
        let in_part = answered(&rename("b", false), &[go, done, ReplyRef::Error("NOQUORUM x".into())]);
        assert!(in_part.starts_with("-NOQUORUM done for some") && in_part.ends_with("applied: unknown\r\n"));
    }

    #[test]
    fn msetnx_reports_partial_oom_as_unknown() {
        let absent = ReplyRef::Int(1);
        let present = ReplyRef::Int(0);
        let set = ReplyRef::Ok;
        let full = || ReplyRef::Error("OOM full".into());
        let answer = |parts: [ReplyRef<'_>; 4]| {
            let mut out = ReplyBuf::new(Wire::Resp2);
            set_all_reply(&replies(&parts), 0..4, &mut out);
            text(out)
        };
        assert_eq!(answer([absent.clone(), absent.clone(), set.clone(), set.clone()]), ":1\r\n");
        assert_eq!(answer([absent.clone(), present, ReplyRef::Null, ReplyRef::Null]), ":0\r\n");
        assert_eq!(answer([absent.clone(), absent.clone(), full(), full()]), "-OOM full\r\n");
        assert!(answer([absent.clone(), absent, set, full()]).ends_with("applied: unknown\r\n"));
    }
}
