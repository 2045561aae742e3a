//! Splits commands that treat each of their keys separately, such as `BLPOP` and `XREAD`, into one command per key.

use std::ops::Range;

use super::generic::ArgRefs;
use super::properties::Span;
use super::stream::ReadArgs;
use super::{Command, sequence};
use crate::base::number;
use crate::types::collection::CollectionType;

/// The arguments of such a command.
pub(crate) struct PerKey<'a> {
    args: &'a [&'a [u8]],
    keys: Range<usize>,
    /// Whether the number of keys precedes them.
    is_counted: bool,
    pub(crate) kind: CollectionType,
    /// The timeout, if the command blocks.
    pub(super) timeout_ms: Option<u64>,
    /// The consumer group of `XREADGROUP`.
    pub(crate) group: Option<&'a [u8]>,
    /// `XREADGROUP` has the option `CLAIM`.
    pub(super) claims: bool,
}

impl<'a> PerKey<'a> {
    /// Returns `None` for other commands and for malformed arguments. The only key of a move is its source.
    pub(crate) fn parse(command: &Command, args: &'a [&'a [u8]]) -> Option<Self> {
        let last = args.len() - 1;
        let counted = |at: usize| {
            let count = usize::try_from(number::integer(args.get(at)?)?).ok().filter(|count| *count <= last - at)?;
            Some(at + 1..at + 1 + count)
        };
        let (kind, keys, is_counted, timeout) = match (command.span, command.may_block) {
            (Span::Pop(kind), _) => (kind, 1..last, false, Some(args[last])),
            (Span::MoveElement, true) => (CollectionType::List, 1..2, false, Some(args[last])),
            (Span::CountedPop(kind), true) => (kind, counted(2)?, true, Some(args[1])),
            (Span::CountedPop(kind), false) => (kind, counted(1)?, true, None),
            (Span::ReadStreams, _) => return Self::parse_streams(args),
            _ => return None,
        };
        let timeout_ms = timeout.and_then(|seconds| sequence::timeout_ms(seconds).ok());
        Some(Self { args, keys, is_counted, kind, timeout_ms, group: None, claims: false })
    }

    fn parse_streams(args: &'a [&'a [u8]]) -> Option<Self> {
        let ReadArgs { keys, block_ms, group, claim_ms, .. } = ReadArgs::parse(args).ok()?;
        let group = group.map(|(group, _)| group);
        Some(Self {
            args,
            keys,
            is_counted: false,
            kind: CollectionType::Stream,
            timeout_ms: block_ms,
            group,
            claims: claim_ms.is_some(),
        })
    }

    pub(crate) fn keys(&self) -> &'a [&'a [u8]] {
        &self.args[self.keys.clone()]
    }

    /// The entry ID that belongs to key `n`, if it is a stream.
    pub(crate) fn id(&self, n: usize) -> Option<&'a [u8]> {
        (self.kind == CollectionType::Stream).then(|| self.args[self.keys.end + n])
    }

    /// The command for key `n` alone. `id` replaces a stream's entry ID.
    pub(crate) fn args_for(&self, n: usize, id: Option<&'a [u8]>) -> ArgRefs<'a> {
        let mut args = ArgRefs::from_slice(&self.args[..self.keys.start]);
        if self.is_counted {
            args[self.keys.start - 1] = b"1";
        }
        args.push(self.keys()[n]);
        match id.or(self.id(n)) {
            Some(id) => args.push(id),
            None => args.extend_from_slice(&self.args[self.keys.end..]),
        }
        args
    }
}
