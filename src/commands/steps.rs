//! Splits a multi-key command within one partition into single-key steps, and builds its reply from theirs.

use std::ops::Range;

use bytes::Bytes;

use super::request::MultiKeyCommand;
use crate::base::database::split;
use crate::base::error::Kind;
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

/// Returns the transaction steps for a single-partition command. A step whose condition fails skips the remaining
/// steps.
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
    let word = replies.error(failed).map_or("", |error| error.kind.word());
    let message = format!("done for some of the keys, another failed with {word}");
    out.reply(ReplyRef::Error(Kind::NoQuorum.maybe_applied(&message).into()));
}

/// The bytes of a bulk reply.
pub(crate) fn bulk(replies: &ReplyBuf, n: usize) -> Option<Bytes> {
    if replies.kind(n) != Some(ReplyKind::Value) {
        return None;
    }
    let encoded = Bytes::from(replies.slices(n..n + 1).collect::<Vec<_>>().concat());
    let head = memchr::memchr(b'\n', &encoded)? + 1;
    (encoded.first() == Some(&b'$') && encoded.len() >= head + 2).then(|| encoded.slice(head..encoded.len() - 2))
}
