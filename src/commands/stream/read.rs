//! `XREAD` and `XREADGROUP`, as single attempts that never block.

use std::ops::Range;

use super::entries::{count_arg, write_entries, write_entry};
use super::groups::no_key_or_group;
use super::progress::Progress;
use crate::base::hlc::UnixMs;
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Stream;
use crate::types::collection::{CollectionRef, Editor};
use crate::types::stream::id::Id;
use crate::types::stream::{
    Consumer, ENTRIES, Group, Pending, entry_id, entry_key, fields, find_entry, index_after, open_consumer,
};

/// A read that finds nothing updates the consumer's seen time at most this often, because each update is replicated.
const SEEN_INTERVAL_MS: u64 = 1_000;
const NEEDS_GROUP: &str =
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";

/// The arguments of `XREAD` or `XREADGROUP`.
pub(crate) struct ReadArgs<'a> {
    /// The `BLOCK` option. Zero means no time limit.
    pub(crate) block_ms: Option<u64>,
    /// The names of the group and the consumer.
    pub(crate) group: Option<(&'a [u8], &'a [u8])>,
    /// The indices of the keys. One ID for each follows them.
    pub(crate) keys: Range<usize>,
    /// `CLAIM`: pending entries that have been idle this long precede the new ones.
    pub(crate) claim_ms: Option<u64>,
    count: usize,
    no_ack: bool,
}

impl<'a> ReadArgs<'a> {
    /// Parses all arguments, starting with the name. Does not check the IDs.
    pub(crate) fn parse(args: &[&'a [u8]]) -> Result<Self, ErrorText> {
        let mut read =
            Self { block_ms: None, group: None, keys: 0..0, claim_ms: None, count: usize::MAX, no_ack: false };
        let mut rest = args.iter().copied();
        let has_group = rest.next().is_some_and(|name| is(name, "xreadgroup"));
        let require_group = |option| {
            let error =
                || format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.");
            has_group.then_some(()).ok_or_else(error)
        };

        let mut next = || rest.next().ok_or(SYNTAX);
        loop {
            match next()? {
                name if is(name, "streams") => break,
                name if is(name, "block") => {
                    let ms = integer(next()?).map_err(|_| "ERR timeout is not an integer or out of range")?;
                    read.block_ms = Some(u64::try_from(ms).map_err(|_| "ERR timeout is negative")?);
                }
                name if is(name, "count") => {
                    read.count = Some(count_arg(next()?)?).filter(|count| *count > 0).unwrap_or(usize::MAX);
                }
                name if is(name, "group") => {
                    read.group = Some((next()?, next()?));
                    require_group("GROUP")?;
                }
                name if is(name, "claim") => {
                    let ms = next()?;
                    require_group("CLAIM")?;
                    let ms = integer(ms).map_err(|_| "ERR min-idle-time is not an integer or out of range")?;
                    read.claim_ms =
                        Some(u64::try_from(ms).map_err(|_| "ERR min-idle-time must be a positive integer")?);
                }
                name if is(name, "noack") => {
                    read.no_ack = true;
                    require_group("NOACK")?;
                }
                _ => return Err(SYNTAX.into()),
            }
        }

        match rest.len() {
            0 => Err(SYNTAX.into()),
            len if len % 2 == 1 => {
                let (name, id) = if has_group { ("xreadgroup", "ID or '>'") } else { ("xread", "ID or '$'") };
                Err(format!("ERR Unbalanced '{name}' list of streams: for each stream key an {id} must be specified.")
                    .into())
            }
            _ if has_group && read.group.is_none() => Err("ERR Missing GROUP option for XREADGROUP".into()),
            len => Ok(Self { keys: args.len() - len..args.len() - len / 2, ..read }),
        }
    }

    /// Checks one key and its ID, and returns the ID to read after. `>` is the highest ID.
    fn position(&self, stream: CollectionRef<'_>, key: &[u8], id: &[u8]) -> Result<Id, ErrorText> {
        if let Some((group, _)) = self.group {
            find_group(stream, key, group)?;
        }
        match (id, self.group) {
            (&[symbol @ (b'$' | b'+')], Some(_)) => Err(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return \
                 an empty result set.",
                char::from(symbol)
            )
            .into()),
            (b">", None) => Err(NEEDS_GROUP.into()),
            (b">" | b"$", _) => Ok(Id::MAX),
            (b"+", None) => Ok(stream.section(ENTRIES).last().map(entry_id).and_then(Id::previous).unwrap_or_default()),
            _ => Id::parse(id),
        }
    }

    /// Writes the key and its entries after an ID, if there are any. Returns their indices.
    fn write_after(&self, out: &mut ReplyWriter<'_>, stream: CollectionRef<'_>, key: &[u8], after: Id) -> Range<usize> {
        let entries = stream.section(ENTRIES);
        let start = index_after(entries, &entry_key(after));
        let range = start..start.saturating_add(self.count).min(entries.len());
        if !range.is_empty() {
            write_key(out, key);
            write_entries(out, stream, entries.range(range.clone()));
        }
        range
    }

    /// Reads one stream. Returns true if it is part of the reply.
    fn read(
        &self,
        tx: &mut dyn Transaction,
        key: &[u8],
        after: Id,
        out: &mut ReplyWriter<'_>,
    ) -> Result<bool, ErrorText> {
        let Some((group, consumer)) = self.group else {
            return Ok(!self.write_after(out, tx.read(Stream, Access::Update)?, key, after).is_empty());
        };

        let now = tx.now();
        tx.update(Stream, |stream| {
            let group = find_group(stream.view(), key, group)?;
            let mut consumer = open_consumer(stream, group, consumer, now);
            let is_stale = std::mem::replace(&mut consumer.seen_at, now).abs_diff(now) >= SEEN_INTERVAL_MS;

            let found = if let Some(start) = after.next() {
                let pending: Vec<_> =
                    group.pending(stream.view(), Some(consumer.number), start).take(self.count).collect();
                write_key(out, key);
                redeliver(stream, group, &pending, now, out);
                !pending.is_empty()
            } else if let Some(min_idle_ms) = self.claim_ms {
                self.claim(stream, group, &mut consumer, min_idle_ms, key, out)
            } else {
                let range = self.write_after(out, stream.view(), key, group.last_id);
                self.deliver(stream, group, &mut consumer, range.clone());
                !range.is_empty()
            };

            if found || is_stale {
                consumer.save(stream, group);
            }
            Ok(found || after != Id::MAX)
        })
    }

    /// Delivers idle pending entries, longest idle first, and then new ones. Returns false if there are none.
    fn claim(
        &self,
        stream: &mut Editor<'_>,
        group: Group<'_>,
        consumer: &mut Consumer<'_>,
        min_idle_ms: u64,
        key: &[u8],
        out: &mut ReplyWriter<'_>,
    ) -> bool {
        let view = stream.view();
        let now = consumer.seen_at;
        let mut idle: Vec<_> =
            group.pending(view, None, Id::ZERO).filter(|entry| entry.is_idle_for(view, min_idle_ms, now)).collect();
        idle.sort_unstable_by_key(|entry| (entry.delivered_at, entry.id));
        let idle: Vec<_> =
            idle.into_iter().filter(|entry| find_entry(view, entry.id).is_some()).take(self.count).collect();

        let entries = view.section(ENTRIES);
        let start = index_after(entries, &entry_key(group.last_id));
        let new = start..start.saturating_add(self.count - idle.len()).min(entries.len());
        if idle.is_empty() && new.is_empty() {
            return false;
        }

        write_key(out, key);
        out.array(idle.len() + new.len());
        let mut write = |id: Id, idle_ms: u64, deliveries: u64| {
            let fields = fields(view, find_entry(view, id).unwrap_or_default());
            out.array(4);
            id.write(out);
            out.array(fields.clone().count());
            for field in fields {
                out.bulk(field);
            }
            out.int(idle_ms);
            out.int(deliveries);
        };

        for old in &idle {
            write(old.id, if old.is_released(view) { now } else { old.idle_ms(now) }, old.deliveries);
        }
        for entry in entries.range(new.clone()) {
            write(entry_id(entry), 0, 0);
        }

        for old in idle {
            let deliveries = old.deliveries.saturating_add(1);
            group.put_pending(stream, Pending { id: old.id, consumer: consumer.number, delivered_at: now, deliveries });
            consumer.active_at = Some(now);
        }
        self.deliver(stream, group, consumer, new);
        true
    }

    /// Records that the consumer received new entries at its seen time.
    fn deliver(&self, stream: &mut Editor<'_>, mut group: Group<'_>, consumer: &mut Consumer<'_>, range: Range<usize>) {
        let progress = Progress::of(stream.view());
        let now = consumer.seen_at;
        let ids: Vec<Id> = stream.section(ENTRIES).range(range).map(entry_id).collect();
        for id in ids {
            progress.advance(&mut group, id);
            if !self.no_ack {
                group.put_pending(stream, Pending { id, consumer: consumer.number, delivered_at: now, deliveries: 1 });
                consumer.active_at = Some(now);
            }
        }
        group.save(stream);
    }
}

fn redeliver(stream: &mut Editor<'_>, group: Group<'_>, pending: &[Pending], now: UnixMs, out: &mut ReplyWriter<'_>) {
    out.array(pending.len());
    for &old in pending {
        let entry = find_entry(stream.view(), old.id);
        write_entry(out, stream.view(), old.id, entry);
        if entry.is_some() {
            group.put_pending(
                stream,
                Pending { delivered_at: now, deliveries: old.deliveries.saturating_add(1), ..old },
            );
        }
    }
}

fn find_group<'a>(stream: CollectionRef<'_>, key: &[u8], name: &'a [u8]) -> Result<Group<'a>, String> {
    Group::find(stream, name).ok_or_else(|| no_key_or_group(key, name) + " in XREADGROUP with GROUP option")
}

fn write_key(out: &mut ReplyWriter<'_>, key: &[u8]) {
    if !out.is_resp3() {
        out.array(2);
    }
    out.bulk(key);
}

/// The fixed ID that replaces `$` before blocking, given the encoded reply to `XREVRANGE key + - COUNT 1`.
pub(crate) fn last_entry_id(reply: &[u8]) -> &[u8] {
    reply.split(|byte| *byte == b'\n').nth(3).map_or(b"0", <[u8]>::trim_ascii_end)
}

pub(super) fn find_keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok(ReadArgs::parse(args)?.keys.collect())
}

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key [key ...] id [id ...]`. `XREADGROUP` adds
/// `GROUP group consumer [CLAIM min-idle] [NOACK]`.
pub(super) fn xread(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let read = ReadArgs::parse(args)?;
    if read.block_ms.is_some_and(|ms| i64::try_from(ms.saturating_add(tx.now())).is_err()) {
        return Err("ERR timeout is out of range".into());
    }
    let keys = &args[read.keys.clone()];
    let ids = &args[read.keys.end..];
    let mut positions = Vec::with_capacity(keys.len());
    for (key, id) in keys.iter().zip(ids) {
        positions.push(tx.on(key, |tx| read.position(tx.read(Stream, Access::Read)?, key, id))?);
    }
    let mut streams = 0;
    for (key, after) in keys.iter().zip(positions) {
        streams += usize::from(tx.on(key, |tx| read.read(tx, key, after, out))?);
    }
    out.prepend(|out| match streams {
        0 => out.null_array(),
        _ if out.is_resp3() => out.map(streams),
        _ => out.array(streams),
    });
    Ok(())
}
