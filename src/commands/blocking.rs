//! The arguments of blocking commands. A family implements the non-blocking attempt, and the connection repeats it.

use std::time::Duration;

use bytes::Bytes;

use super::dispatch::{RESUME, resolve};
use super::generic::{self, ArgRefs};
use super::per_key::PerKey;
use super::properties::Span;
use super::{Command, ErrorText, table};
use crate::base::database;
use crate::base::op::Op;
use crate::protocol::waiters::{Ticket, Wait, Wanted};
use crate::types::collection::CollectionType;

/// If the operation is a blocking pop, returns the first result of `test` for the stored keys that it pops from.
pub(crate) fn find_in_popped_keys<T>(op: &Op, test: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    table::lookup(generic::name(op)?).filter(|command| command.may_block && command.span != Span::ReadStreams)?;
    Blocking::parse(op, &mut ArgRefs::new())?.stored_keys().find_map(|key| test(&key))
}

/// A command that waits for its keys.
pub(crate) struct Blocking<'a> {
    command: &'static Command,
    database: u8,
    split: PerKey<'a>,
    pub(crate) timeout: Option<Duration>,
}

impl<'a> Blocking<'a> {
    /// Returns `None` unless the operation has a valid timeout.
    pub(crate) fn parse<'o: 'a>(op: &'o Op, args: &'a mut ArgRefs<'o>) -> Option<Self> {
        let (command, _) = resolve(op, args).ok()?;
        let split = PerKey::parse(command, &args[..])?;
        let timeout = Some(split.timeout_ms?).filter(|ms| *ms > 0).map(Duration::from_millis);
        Some(Self { command, database: database::split(&op.key).0, split, timeout })
    }

    fn stored_keys(&self) -> impl Iterator<Item = Bytes> {
        self.split.keys().iter().map(|key| database::stored_key(self.database, key))
    }

    /// Returns true if the wait can end without a write, because a pending entry has become idle.
    pub(crate) fn claims(&self) -> bool {
        self.split.claims
    }

    /// Returns true for a pop that waits for a second or longer, and has no further arguments that could be invalid.
    pub(crate) fn is_plain_pop(&self) -> bool {
        matches!(self.command.span, Span::Pop(_))
            && self.timeout.is_none_or(|timeout| timeout >= Duration::from_secs(1))
    }

    /// One wait for each key.
    pub(crate) fn waits(&self, ticket: Ticket) -> Vec<Wait> {
        let wanted = match (self.split.kind, self.split.group) {
            (CollectionType::List, _) => Wanted::ListElement,
            (CollectionType::SortedSet, _) => Wanted::SortedSetMember,
            (_, Some(group)) => Wanted::GroupEntry(Bytes::copy_from_slice(group)),
            (_, None) => Wanted::StreamEntry(ticket),
        };
        self.stored_keys().map(|key| Wait { key, wanted: wanted.clone(), ticket }).collect()
    }

    /// For each key whose ID is `$`, its index and a read of its last entry.
    pub(crate) fn last_entry_reads(&self) -> impl Iterator<Item = (usize, Op)> {
        let keys = self.split.keys().iter().enumerate().filter(|(n, _)| self.split.id(*n) == Some(b"$"));
        keys.map(|(n, key)| {
            (n, generic::build(self.database, false, &[key], &[b"xrevrange", key, b"+", b"-", b"count", b"1"]))
        })
    }

    /// A pop from key `n` alone, which does not overtake waiting clients.
    pub(crate) fn first_attempt(&self, n: usize) -> Op {
        generic::build(self.database, true, &[self.split.keys()[n]], &self.split.args_for(n, None))
    }

    /// The attempt after a wake-up for key `n`. `id` is what `$` stood for when the wait began.
    pub(crate) fn attempt(&self, n: usize, id: Option<&[u8]>) -> Result<Op, ErrorText> {
        // `+` waits only on an empty stream, so every entry is new.
        let mut args = self.split.args_for(n, if self.split.id(n) == Some(b"+") { Some(b"0") } else { id });
        let keys: Vec<&[u8]> = self.command.all_key_indices(&args)?.into_iter().map(|index| args[index]).collect();
        if self.split.kind != CollectionType::Stream {
            args.insert(0, RESUME.name.as_bytes());
        }
        Ok(generic::build(self.database, self.command.writes(), &keys, &args))
    }
}
