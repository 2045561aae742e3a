//! Commands on pending entries: `XACK`, `XNACK`, `XPENDING`, `XCLAIM` and `XAUTOCLAIM`.

use super::entries::{count_arg, write_entry};
use super::groups::{no_key_or_group, quoted};
use crate::base::hlc::UnixMs;
use crate::base::wall::WallOffset;
use crate::commands::sequence::at_least;
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, SYNTAX, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Stream;
use crate::types::collection::{CollectionRef, Editor};
use crate::types::stream::id::Id;
use crate::types::stream::{Consumer, Group, Pending, find_entry, open_consumer};

/// `XAUTOCLAIM` examines at most this many entries for each that it may claim.
const SCAN_FACTOR: usize = 10;
const AUTOCLAIM_COUNT_DEFAULT: usize = 100;
const AUTOCLAIM_COUNT_MAX: usize = isize::MAX as usize / 16;

fn require_group<'a>(stream: CollectionRef<'_>, args: &[&'a [u8]]) -> Result<Group<'a>, String> {
    Group::find(stream, args[2]).ok_or_else(|| no_key_or_group(args[1], args[2]))
}

/// `XACK key group id [id ...]`
pub(super) fn xack(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let acknowledged = tx.update(Stream, |stream| {
        let Some(group) = Group::find(stream.view(), args[2]) else { return Ok(0) };
        Ok(Id::parse_all(&args[3..])?.into_iter().filter(|id| group.remove_pending(stream, *id)).count())
    })?;
    out.int(acknowledged);
    Ok(())
}

/// `XNACK key group SILENT|FAIL|FATAL IDS count id... [RETRYCOUNT count] [FORCE]`
pub(super) fn xnack(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    tx.update(Stream, |stream| {
        let group = require_group(stream.view(), args)?;
        let (mut deliveries, undone) = match &args[3].to_ascii_lowercase()[..] {
            b"silent" => (None, 1),
            b"fail" => (None, 0),
            b"fatal" => (Some(i64::MAX as u64), 0),
            _ => return Err("ERR mode must be SILENT, FAIL, or FATAL".into()),
        };

        let mut rest = &args[4..];
        let mut ids = None;
        let mut force = false;
        while let Some(name) = rest.split_off_first() {
            if is(name, "force") {
                force = true;
            } else if is(name, "ids")
                && let Some(count) = rest.split_off_first()
            {
                let count = at_least(count, 1, "ERR numids must be a positive integer")?;
                ids = Some(rest.split_off(..count).ok_or("ERR number of IDs doesn't match numids")?);
            } else if is(name, "retrycount")
                && let Some(count) = rest.split_off_first()
            {
                deliveries =
                    Some(u64::try_from(integer(count)?).map_err(|_| "ERR Invalid RETRYCOUNT value, must be >= 0")?);
            } else {
                return Err(format!("ERR Unrecognized XNACK option {}", quoted(name)).into());
            }
        }

        let mut released = 0;
        for id in Id::parse_all(ids.ok_or("ERR syntax error, expected IDS keyword")?)? {
            let old = group.find_pending(stream.view(), id);
            if old.is_some() || force && find_entry(stream.view(), id).is_some() {
                group.release(
                    stream,
                    id,
                    deliveries.unwrap_or(old.map_or(0, |old| old.deliveries.saturating_sub(undone))),
                );
                released += 1;
            }
        }

        out.int(released);
        Ok(())
    })
}

/// `XPENDING key group [[IDLE ms] start end count [consumer]]`
pub(super) fn xpending(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (min_idle_ms, rest) = match args.len() {
        3 => {
            let stream = tx.read(Stream, Access::Read)?;
            write_summary(out, stream, require_group(stream, args)?);
            return Ok(());
        }
        6..=9 if is(args[3], "idle") => (integer(args[4])?.max(0) as u64, &args[5..]),
        6..=9 => (0, &args[3..]),
        _ => return Err(SYNTAX.into()),
    };

    let [start, end, count, rest @ ..] = rest else { return Err(SYNTAX.into()) };
    let count = count_arg(count)?;
    let start = Id::parse_start(start)?;
    let end = Id::parse_end(end)?;
    let now = tx.now();

    let stream = tx.read(Stream, Access::Read)?;
    let group = require_group(stream, args)?;
    // Numbers start at 1, so an unknown consumer matches nothing.
    let consumer = rest.first().map(|name| group.consumer(stream, name).map_or(0, |consumer| consumer.number));
    let in_range = group.pending(stream, consumer, start).take_while(|entry| entry.id <= end);
    let found: Vec<_> = in_range.filter(|entry| entry.is_idle_for(stream, min_idle_ms, now)).take(count).collect();

    out.array(found.len());
    for entry in found {
        out.array(4);
        entry.id.write(out);
        out.bulk(entry.consumer_name(stream));
        out.int(if entry.is_released(stream) { -1 } else { i128::from(entry.idle_ms(now)) });
        out.int(entry.deliveries);
    }
    Ok(())
}

fn write_summary(out: &mut ReplyWriter<'_>, stream: CollectionRef<'_>, group: Group<'_>) {
    let mut pending = group.pending(stream, None, Id::ZERO);
    out.array(4);
    out.int(pending.len());
    let Some(first) = pending.next() else {
        out.null();
        out.null();
        return out.null_array();
    };
    first.id.write(out);
    pending.next_back().unwrap_or(first).id.write(out);
    let counts =
        group.visible_consumers(stream).into_iter().map(|consumer| (consumer.name, consumer.pending_count(stream)));
    let counts: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
    out.array(counts.len());
    for (name, count) in counts {
        out.array(2);
        out.bulk(name);
        out.bulk(itoa::Buffer::new().format(count).as_bytes());
    }
}

/// The options and results of `XCLAIM` or `XAUTOCLAIM`.
#[derive(Default)]
struct Claim {
    now: UnixMs,
    min_idle_ms: u64,
    delivered_at: Option<UnixMs>,
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: Id,
    claimed: Vec<Id>,
    deleted: Vec<Id>,
}

impl Claim {
    fn new(command: &str, min_idle: &[u8], now: UnixMs) -> Result<Self, ErrorText> {
        let min_idle = integer(min_idle).map_err(|_| format!("ERR Invalid min-idle-time argument for {command}"))?;
        Ok(Self { now, min_idle_ms: min_idle.max(0) as u64, ..Self::default() })
    }

    fn parse_xclaim_options(&mut self, mut rest: &[&[u8]], wall: WallOffset) -> Result<(), ErrorText> {
        while let Some(name) = rest.split_off_first() {
            let mut value = || rest.split_off_first().ok_or_else(|| unknown_option(name));
            // A negative number selects the default.
            let mut number = |option| match integer(value()?) {
                Ok(number) => Ok(u64::try_from(number).ok()),
                Err(_) => Err(format!("ERR Invalid {option} option argument for XCLAIM")),
            };
            match &name.to_ascii_lowercase()[..] {
                b"force" => self.force = true,
                b"justid" => self.just_id = true,
                b"idle" => self.delivered_at = number("IDLE")?.and_then(|idle| self.now.checked_sub(idle)),
                b"time" => {
                    self.delivered_at =
                        number("TIME")?.map(|time| wall.to_cluster(time)).filter(|time| *time <= self.now)
                }
                b"retrycount" => self.deliveries = number("RETRYCOUNT")?,
                b"lastid" => self.last_id = Id::parse(value()?)?,
                _ => return Err(unknown_option(name).into()),
            }
        }
        Ok(())
    }

    /// Claims an entry if it has been idle long enough. A deleted entry stops being pending.
    fn attempt(&mut self, stream: &mut Editor<'_>, group: Group<'_>, consumer: u64, id: Id) {
        if find_entry(stream.view(), id).is_none() {
            group.remove_pending(stream, id);
            return self.deleted.push(id);
        }
        let previous = match group.find_pending(stream.view(), id) {
            Some(old) if old.is_idle_for(stream.view(), self.min_idle_ms, self.now) => old.deliveries,
            None if self.force => 1,
            _ => return,
        };
        let deliveries = self.deliveries.unwrap_or(previous.saturating_add(u64::from(!self.just_id)));
        let delivered_at = self.delivered_at.unwrap_or(self.now);
        group.put_pending(stream, Pending { id, consumer, delivered_at, deliveries });
        self.claimed.push(id);
    }

    /// Updates the consumer's times and writes the claimed entries.
    fn finish(&self, stream: &mut Editor<'_>, group: Group<'_>, consumer: Consumer<'_>, out: &mut ReplyWriter<'_>) {
        let active_at = if self.claimed.is_empty() { consumer.active_at } else { Some(self.now) };
        Consumer { seen_at: self.now, active_at, ..consumer }.save(stream, group);
        out.array(self.claimed.len());
        for &id in &self.claimed {
            if self.just_id {
                id.write(out)
            } else {
                write_entry(out, stream.view(), id, find_entry(stream.view(), id))
            }
        }
    }
}

fn unknown_option(name: &[u8]) -> String {
    format!("ERR Unrecognized XCLAIM option {}", quoted(name))
}

/// `XCLAIM key group consumer min-idle id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]`
pub(super) fn xclaim(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let now = tx.now();
    let wall = tx.wall();
    tx.update(Stream, |stream| {
        let group = require_group(stream.view(), args)?;
        let mut claim = Claim::new("XCLAIM", args[4], now)?;
        let ids: Vec<Id> = args[5..].iter().map_while(|arg| Id::parse(arg).ok()).collect();
        claim.parse_xclaim_options(&args[5 + ids.len()..], wall)?;
        Group { last_id: group.last_id.max(claim.last_id), ..group }.save(stream);
        let consumer = open_consumer(stream, group, args[3], now);
        for id in ids {
            claim.attempt(stream, group, consumer.number, id);
        }
        claim.finish(stream, group, consumer, out);
        Ok(())
    })
}

/// `XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let mut claim = Claim::new("XAUTOCLAIM", args[4], tx.now())?;
    let start = Id::parse_start(args[5])?;
    let mut count = AUTOCLAIM_COUNT_DEFAULT;
    let mut rest = args[6..].iter();
    while let Some(name) = rest.next() {
        if is(name, "count")
            && let Some(value) = rest.next()
        {
            let Ok(valid @ 1..=AUTOCLAIM_COUNT_MAX) = count_arg(value) else {
                return Err("ERR COUNT must be > 0".into());
            };
            count = valid;
        } else if is(name, "justid") {
            claim.just_id = true;
        } else {
            return Err(SYNTAX.into());
        }
    }

    tx.update(Stream, |stream| {
        let group = require_group(stream.view(), args)?;
        let consumer = open_consumer(stream, group, args[3], claim.now);

        // The extra ID is the cursor if the scan reaches its limit.
        let limit = count * SCAN_FACTOR;
        let ids: Vec<Id> = group.pending(stream.view(), None, start).take(limit + 1).map(|entry| entry.id).collect();
        let mut scanned = 0;
        while scanned < limit.min(ids.len()) && claim.claimed.len() + claim.deleted.len() < count {
            claim.attempt(stream, group, consumer.number, ids[scanned]);
            scanned += 1;
        }

        out.array(3);
        ids.get(scanned).unwrap_or(&Id::ZERO).write(out);
        claim.finish(stream, group, consumer, out);
        out.array(claim.deleted.len());
        for id in &claim.deleted {
            id.write(out);
        }
        Ok(())
    })
}
