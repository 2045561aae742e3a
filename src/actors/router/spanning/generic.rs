//! Executes generic commands whose keys span partitions or Raft groups, as sequences of operations on one of them.
//!
//! Pops, stream reads and `JSON.MGET` go key by key. A command that combines its keys runs in the partition with the
//! most data, on copies of the other keys. Moves, `MSETEX` and `JSON.MSET` need a transaction, and are refused without
//! one.
//!
//! A [`Scope`] is a partition or a Raft group: the keys that one operation can access atomically.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::executor::Executor;
use crate::base::database;
use crate::base::feature::Feature;
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::memory::{ROUTED_COPIES, check_copies};
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink, Wire};
use crate::commands::dispatch::{self, COMPUTE, FETCH, STORE, UPDATE};
use crate::commands::generic::{self, ArgRefs};
use crate::commands::moves::Move;
use crate::commands::msetex::SetAll;
use crate::commands::overlay::{COPIED_BYTES_MAX, Computed, Source, TOO_LARGE};
use crate::commands::per_key::PerKey;
use crate::commands::properties::Span;
use crate::commands::steps::bulk;
use crate::commands::{Command, ErrorText, json};
use crate::protocol::keyspace::{Keyspaces, Scope};
use crate::protocol::record::{decode, encode};
use crate::protocol::resp::encode::ReplyBuf;
use crate::types::collection::CollectionType;
use crate::types::stream::id::Id;

/// Values up to this size are copied before it is known where the command runs, which saves a round trip.
const SMALL_VALUE_BYTES: usize = 16 * 1024;
/// `SORT` runs once to find its `BY` keys, once to find its `GET` keys, and once for the result.
const RUNS_MAX: usize = 3;
/// Reading a consumer's history after this ID checks the group and delivers nothing.
const HIGHEST_ID: &[u8] = b"18446744073709551615-18446744073709551613";
const UNREADABLE: &str = "ERR unexpected reply from the key's coordinator";

/// Appends the reply to an operation for which [`Keyspaces::spans_scopes`] is true.
pub(super) async fn run(executor: &mut Executor<'_>, op: &Op, out: &mut ReplyBuf) -> Result<(), ErrorText> {
    let mut args = ArgRefs::new();
    let (mut command, _) = dispatch::resolve(op, &mut args)?;
    if command.span == Span::Resume {
        // `trellis.resume` wraps the real command in its arguments.
        args.remove(0);
        (command, _) = dispatch::find(&args)?;
    }

    let (database, first_key) = database::split(&op.key);
    let keys: Vec<&[u8]> = std::iter::once(first_key).chain(generic::other_keys(&op.value)).collect();
    for key in &keys {
        generic::check_key(key)?;
    }

    let view = executor.router.view.load_full();
    let is_isolated = executor.draft.is_some();
    // Release 0.2.0, which lacks this feature, cannot store the result of a geo command.
    let is_supported =
        !matches!(command.span, Span::GeoSearch | Span::GeoRadius) || view.supports(Feature::Transactions);
    let mut call = Call { executor, keyspaces: &view.keyspaces, database, command, args: &args };

    if let Some(split) = PerKey::parse(command, &args)
        && split.keys().len() == keys.len()
    {
        return match split.kind {
            CollectionType::Stream => call.read_streams(&split, out).await,
            _ => call.pop_first(&split, out).await,
        };
    }

    match command.span {
        Span::SetStrings if is_isolated => {
            let is_set = call.set_all().await?;
            out.reply(ReplyRef::Int(is_set.into()));
        }
        Span::SetDocuments if is_isolated => {
            call.set_documents().await?;
            out.reply(ReplyRef::Ok);
        }
        Span::GetDocuments => call.get_documents(out).await?,
        span if is_supported && span.combines() => {
            let declares_all = generic::pattern_prefixes(op).is_empty();
            call.combine(&keys, declares_all, out).await?;
        }
        _ => match Move::parse(command, &args)? {
            Some(steps) if is_isolated => out.append_all(call.move_element(steps).await?),
            _ => return Err(view.keyspaces.cross_slot(generic::stored_keys(op)).into()),
        },
    }
    Ok(())
}

/// Appends one aggregate for replies that are aggregates of one element.
fn join_elements(aggregate: char, parts: &[(&ReplyBuf, usize)], out: &mut ReplyBuf) {
    const HEADER_BYTES: usize = "*1\r\n".len();
    out.write(format!("{aggregate}{}\r\n", parts.len()).as_bytes());
    for &(replies, index) in parts {
        match replies.whole_shared(index) {
            Some(whole) => out.write_shared(whole.slice(HEADER_BYTES..)),
            None => {
                let whole = replies.slices(index..index + 1).collect::<Vec<_>>().concat();
                out.write(whole.get(HEADER_BYTES..).unwrap_or_default());
            }
        }
    }
    out.close(ReplyKind::Value);
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
}

/// A spanning command in progress.
struct Call<'a, 'e> {
    executor: &'a mut Executor<'e>,
    keyspaces: &'a Keyspaces,
    database: u8,
    command: &'static Command,
    args: &'a [&'a [u8]],
}

/// The source of each key, without database prefix.
type Sources = BTreeMap<Bytes, Source>;

impl Call<'_, '_> {
    fn scope(&self, key: &[u8]) -> Scope {
        self.keyspaces.scope(&database::stored_key(self.database, key))
    }

    /// Builds an operation that runs `command` in this call's database. `args` omit the command's name.
    fn internal(&self, command: &Command, keys: &[&[u8]], args: &[&[u8]]) -> Op {
        generic::build(self.database, command.writes(), keys, &[&[command.name.as_bytes()], args].concat())
    }

    /// Builds the command for its key at `index` alone. An `id` replaces the stream ID that the client gave.
    fn for_key(&self, split: &PerKey<'_>, index: usize, id: Option<&'static [u8]>) -> Op {
        generic::build(self.database, self.command.writes(), &[split.keys()[index]], &split.args_for(index, id))
    }

    /// Executes a command whose first argument is its key.
    async fn on_key(&mut self, access: Access, words: &[&[u8]]) -> Result<ReplyBuf, ErrorText> {
        let writes = matches!(access, Access::Write);
        self.executor.try_send(vec![generic::build(self.database, writes, &words[1..2], words)]).await
    }

    async fn move_element(&mut self, steps: Move<'_>) -> Result<ReplyBuf, ErrorText> {
        let is_zero = |reply: &ReplyBuf| reply.kind(0) == Some(ReplyKind::Int(0));
        match steps {
            Move::Element { peek, push, pop } => {
                let reply = self.on_key(Access::Read, &peek).await?;
                let Some(element) = bulk(&reply, 0) else { return Ok(reply) };
                self.on_key(Access::Write, &[&push[..], &[&element[..]]].concat()).await?;
                self.on_key(Access::Write, &pop).await
            }
            Move::Member { from, to, member } => {
                let size = self.on_key(Access::Read, &[b"scard", from]).await?;
                if is_zero(&size) {
                    return Ok(size);
                }

                // The destination must be a set even if nothing moves.
                self.on_key(Access::Read, &[b"scard", to]).await?;
                let removed = self.on_key(Access::Write, &[b"srem", from, member]).await?;
                if !is_zero(&removed) {
                    self.on_key(Access::Write, &[b"sadd", to, member]).await?;
                }
                Ok(removed)
            }
        }
    }

    /// Returns false if the condition of the `MSETEX` does not hold.
    async fn set_all(&mut self) -> Result<bool, ErrorText> {
        let command = SetAll::parse(self.args, self.executor.router.clock.unix_ms())?;
        let sets = command.split(self.database);
        if let Some(must_exist) = command.must_exist()
            && !self.executor.check_keys(&sets, must_exist).await?
        {
            return Ok(false);
        }

        self.executor.try_send(sets).await?;
        Ok(true)
    }

    /// Checks the values for every key before it sets any.
    async fn set_documents(&mut self) -> Result<(), ErrorText> {
        let mut checks = Vec::new();
        let mut sets = Vec::new();
        for (key, triples) in json::set::triples_by_key(self.args)? {
            checks.push(self.internal(&json::set::CHECK, &[key], triples.as_flattened()));
            sets.push(self.internal(self.command, &[key], triples.as_flattened()));
        }

        self.executor.try_send(checks).await?;
        self.executor.try_send(sets).await?;
        Ok(())
    }

    async fn get_documents(&mut self, out: &mut ReplyBuf) -> Result<(), ErrorText> {
        let keys = &self.args[1..self.args.len() - 1];
        let path = self.args[self.args.len() - 1];
        let reads = keys.iter().map(|key| self.internal(self.command, &[key], &[key, path])).collect();
        let replies = self.executor.try_send(reads).await?;
        let documents = Vec::from_iter((0..keys.len()).map(|index| (&replies, index)));
        join_elements('*', &documents, out);
        Ok(())
    }

    /// Tries the keys in order, until one has an element.
    async fn pop_first(&mut self, split: &PerKey<'_>, out: &mut ReplyBuf) -> Result<(), ErrorText> {
        for index in 0..split.keys().len() {
            let reply = self.executor.try_send(vec![self.for_key(split, index, None)]).await?;
            let is_last = index + 1 == split.keys().len();
            if reply.kind(0) != Some(ReplyKind::Null) || is_last {
                out.append_all(reply);
                break;
            }
        }
        Ok(())
    }

    /// Checks every stream before it takes new entries from any, so that a bad argument consumes nothing.
    async fn read_streams(&mut self, split: &PerKey<'_>, out: &mut ReplyBuf) -> Result<(), ErrorText> {
        let streams = 0..split.keys().len();
        let consumes = |index: &usize| split.group.is_some() && split.id(*index) == Some(b">");

        // For a stream from which nothing is consumed, the check is also the read.
        let check_id = |index: usize| consumes(&index).then_some(HIGHEST_ID);

        if let Some(group) = split.group {
            // The checks below create the consumer. This finds a missing group or a bad ID first, without a write.
            let probe = |key: &&[u8]| generic::build(self.database, false, &[key], &[b"xpending", key, group]);
            let probed = self.executor.send(split.keys().iter().map(probe).collect()).await;
            let has_bad_id =
                |index: &usize| !consumes(index) && split.id(*index).is_some_and(|id| Id::parse(id).is_err());
            let is_invalid = |index: &usize| probed.kind(*index) == Some(ReplyKind::Error) || has_bad_id(index);
            if let Some(index) = streams.clone().find(is_invalid) {
                // Run the command on that stream alone, to get its own error.
                self.executor.try_send(vec![self.for_key(split, index, check_id(index))]).await?;
            }
        }

        let checks = streams.clone().map(|index| self.for_key(split, index, check_id(index)));
        let checked = self.executor.try_send(checks.collect()).await?;

        let consuming: Vec<usize> = streams.clone().filter(consumes).collect();
        let reads = consuming.iter().map(|index| self.for_key(split, *index, None)).collect();
        let consumed = self.executor.send(reads).await;

        let replies = streams.map(|index| match consuming.binary_search(&index) {
            Ok(position) => (&consumed, position),
            Err(_) => (&checked, index),
        });
        let with_entries: Vec<_> =
            replies.filter(|(replies, index)| replies.kind(*index) == Some(ReplyKind::Value)).collect();
        if with_entries.is_empty() {
            ErrorText::check(&consumed)?;
            out.push_null_array();
            return Ok(());
        }
        let aggregate = if self.executor.options.wire == Wire::Resp2 { '*' } else { '%' };
        join_elements(aggregate, &with_entries, out);
        Ok(())
    }

    /// Runs a command in one scope, its home, on copies of the keys of other scopes. If it stores a result, the first
    /// key is the destination. `declares_all` is false if it finds further keys through patterns, as `SORT` can.
    async fn combine(&mut self, keys: &[&[u8]], declares_all: bool, out: &mut ReplyBuf) -> Result<(), ErrorText> {
        let has_destination = self.command.writes() && keys.len() > 1;
        let first = Bytes::copy_from_slice(keys[0]);
        let input_keys = if has_destination { &keys[1..] } else { keys };
        let mut inputs: BTreeSet<Bytes> = input_keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        if self.command.span == Span::CombineStrings {
            // `STORE` takes only collections. Treating the destination as an input makes the command run there.
            inputs.insert(first.clone());
        }

        let mut sources = Sources::from([(first.clone(), Source::Copy(Bytes::new()))]);
        let home = if !declares_all {
            // Every run must see the same values, or it could keep finding new keys.
            None
        } else if has_destination && inputs.contains(&first) {
            // The destination is also an input. Run where it is, or storing the result could overwrite a write made
            // after it was copied.
            Some(self.scope(&first))
        } else {
            let largest = self.largest_scope(&mut inputs, &mut sources).await?;
            Some(largest.unwrap_or(self.scope(&first)))
        };

        let stores_at_home = has_destination && home == Some(self.scope(&first));
        let (mut local, mut needed): (BTreeSet<_>, _) =
            inputs.into_iter().partition(|key| Some(self.scope(key)) == home);
        if stores_at_home {
            local.insert(first);
        }
        sources.extend(local.iter().map(|key| (key.clone(), Source::Local)));
        let mut local: Vec<&[u8]> = local.iter().map(|key| &key[..]).collect();
        if local.is_empty() {
            // The operation needs a key by which it is routed.
            local.push(keys[0]);
        }

        for _ in 0..RUNS_MAX {
            let encoded = self.fetch_and_encode(needed, &mut sources).await?;
            let command = if stores_at_home { &UPDATE } else { &COMPUTE };
            let op = self.internal(command, &local, &[&[&encoded[..]], self.args].concat());
            let computed = bulk(&self.executor.try_send(vec![op]).await?, 0);

            match computed.and_then(|bytes| decode(&bytes)).ok_or(UNREADABLE)? {
                Computed::Needs(keys) => needed = keys,
                Computed::Done { reply, kind, result } => {
                    if has_destination && !stores_at_home {
                        let store = self.internal(&STORE, &keys[..1], &[self.args[0], &result]);
                        self.executor.try_send(vec![store]).await?;
                    }
                    out.push_encoded(reply, kind);
                    return Ok(());
                }
            }
        }
        Err(UNREADABLE.into())
    }

    /// Copies the `needed` values into `sources`, and encodes all sources. Fails if they are too large to send.
    async fn fetch_and_encode(&mut self, needed: BTreeSet<Bytes>, sources: &mut Sources) -> Result<Vec<u8>, ErrorText> {
        let spare_bytes = self.executor.router.spare_bytes();
        let bytes_max = (spare_bytes / ROUTED_COPIES).clamp(HUGE_VALUE_BYTES, COPIED_BYTES_MAX);
        let too_large = self.fetch(needed, bytes_max, sources).await?;
        for (_, bytes) in &too_large {
            check_copies(ROUTED_COPIES, *bytes as usize, spare_bytes)?;
        }

        let encoded = encode(&Vec::from_iter(&*sources));
        if !too_large.is_empty() || encoded.len() > COPIED_BYTES_MAX {
            return Err(TOO_LARGE.into());
        }
        Ok(encoded)
    }

    /// Returns the scope whose keys would cost most to copy. May move small keys from `inputs` to `sources`.
    async fn largest_scope(
        &mut self,
        inputs: &mut BTreeSet<Bytes>,
        sources: &mut Sources,
    ) -> Result<Option<Scope>, ErrorText> {
        let first = inputs.first().map(|key| self.scope(key));
        if inputs.iter().all(|key| Some(self.scope(key)) == first) {
            return Ok(first);
        }

        let large = self.fetch(std::mem::take(inputs), SMALL_VALUE_BYTES, sources).await?;
        let mut sizes: BTreeMap<Scope, i64> = BTreeMap::new();
        for (key, bytes) in large {
            *sizes.entry(self.scope(&key)).or_default() += bytes;
            inputs.insert(key);
        }
        Ok(sizes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(scope, _)| scope))
    }

    /// Copies the values up to `bytes_max` into `sources`, and returns the other keys with their sizes.
    async fn fetch(
        &mut self,
        keys: BTreeSet<Bytes>,
        bytes_max: usize,
        sources: &mut Sources,
    ) -> Result<Vec<(Bytes, i64)>, ErrorText> {
        // A pattern can produce a key that no client could have written.
        let (keys, invalid): (Vec<_>, _) = keys.into_iter().partition(|key| generic::check_key(key).is_ok());
        sources.extend(invalid.into_iter().map(|key| (key, Source::Copy(Bytes::new()))));

        let limit = bytes_max.to_string();
        let fetches = keys.iter().map(|key| self.internal(&FETCH, &[key], &[limit.as_bytes()])).collect();
        let replies = self.executor.try_send(fetches).await?;

        let mut large = Vec::new();
        for (index, key) in keys.into_iter().enumerate() {
            if let Some(ReplyKind::Int(bytes)) = replies.kind(index) {
                large.push((key, bytes));
            } else {
                sources.insert(key, Source::Copy(bulk(&replies, index).unwrap_or_default()));
            }
        }
        Ok(large)
    }
}
