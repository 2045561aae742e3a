//! `XADD` and `XTRIM`, which share the trimming options, and `XCFGSET`.

use super::delete::{References, groups};
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;
use crate::commands::eval::sha1_hex;
use crate::commands::store::Transaction;
use crate::commands::{ErrorText, SYNTAX, integer, is, wrong_arity};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Stream;
use crate::types::collection::Editor;
use crate::types::collection::pair::put_bytes;
use crate::types::stream::id::Id;
use crate::types::stream::producers::{self, Settings};
use crate::types::stream::{ENTRIES, Header, PRODUCERS, append, entry_id, entry_key};

/// Approximate trimming removes whole batches of at most this size, which is the default size of a Redis node.
pub(super) const BATCH_ENTRIES: usize = 100;
const BATCH_BYTES: usize = 4_096;
const DEFAULT_LIMIT: usize = 100 * BATCH_ENTRIES;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy, Default, PartialEq)]
enum NewId {
    #[default]
    Auto,
    AutoSequence(u64),
    Exact(Id),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, ErrorText> {
        Ok(match text {
            b"*" => Self::Auto,
            [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => Self::AutoSequence(Id::parse(ms)?.ms()),
            _ => Self::Exact(Id::parse(text)?),
        })
    }

    fn resolve(self, last: Id, now: UnixMs) -> Result<Id, ErrorText> {
        let next = last.next().ok_or("ERR The stream has exhausted the last possible ID, unable to add more items")?;
        match self {
            Self::Auto => Ok(next.max(Id::new(now, 0))),
            Self::AutoSequence(ms) if ms >= next.ms() => Ok(next.max(Id::new(ms, 0))),
            Self::Exact(id) if id >= next => Ok(id),
            _ => Err("ERR The ID specified in XADD is equal or smaller than the target stream top item".into()),
        }
    }
}

#[derive(Default)]
struct Options<'a> {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    references: Option<References>,
    must_exist: bool,
    /// An idempotent producer, and its ID for the message unless the content identifies it.
    producer: Option<(&'a [u8], Option<&'a [u8]>)>,
    id: NewId,
    fields: &'a [&'a [u8]],
}

fn non_negative(arg: &[u8], name: &str) -> Result<usize, ErrorText> {
    usize::try_from(integer(arg)?).map_err(|_| format!("ERR The {name} argument must be >= 0.").into())
}

impl<'a> Options<'a> {
    fn parse(mut rest: &'a [&'a [u8]], is_add: bool) -> Result<Self, ErrorText> {
        let mut options = Self::default();
        let fail = |reason| Err(format!("{SYNTAX}, {reason}").into());

        while let Some(name) = rest.split_off_first() {
            if (is(name, "maxlen") || is(name, "minid")) && !rest.is_empty() {
                if options.threshold.is_some() {
                    return fail("MAXLEN and MINID options at the same time are not compatible");
                }
                if let [b"~" | b"=", _, ..] = rest {
                    options.is_approximate = rest[0] == b"~";
                    rest = &rest[1..];
                }
                options.threshold = Some(if is(name, "maxlen") {
                    Threshold::MaxLen(non_negative(rest[0], "MAXLEN")?)
                } else {
                    Threshold::MinId(Id::parse(rest[0])?)
                });
                rest = &rest[1..];
            } else if is(name, "limit")
                && let Some(limit) = rest.split_off_first()
            {
                options.limit = Some(non_negative(limit, "LIMIT")?);
            } else if options.references.is_none()
                && let Some(references) = References::parse(name)
            {
                options.references = Some(references);
            } else if !is_add {
                return Err(SYNTAX.into());
            } else if is(name, "nomkstream") {
                options.must_exist = true;
            } else if is(name, "idmpauto") && !rest.is_empty() || is(name, "idmp") && rest.len() > 1 {
                let (name, count) = if is(name, "idmp") { ("IDMP", 2) } else { ("IDMPAUTO", 1) };
                if options.producer.is_some() {
                    return fail("IDMP/IDMPAUTO specified multiple times");
                } else if let Some(at) = rest[..count].iter().position(|id| id.is_empty()) {
                    return Err(
                        format!("{SYNTAX}, {name} requires a non-empty {} ID", ["producer", "idempotent"][at]).into()
                    );
                }
                options.producer = Some((rest[0], rest[..count].get(1).copied()));
                rest = &rest[count..];
            } else {
                options.id = NewId::parse(name)?;
                options.fields = rest;
                if options.producer.is_some() && options.id != NewId::Auto {
                    return fail("IDMP/IDMPAUTO can be used only with auto-generated IDs");
                }
                break;
            }
        }

        match (options.threshold, options.limit) {
            (None, Some(1..)) => fail("LIMIT cannot be used without specifying a trimming strategy"),
            (None, _) if !is_add => fail("XTRIM must be called with a trimming strategy"),
            (_, Some(_)) if !options.is_approximate => fail("LIMIT cannot be used without the special ~ option"),
            _ => Ok(options),
        }
    }

    /// Returns the number of entries removed.
    fn trim(&self, stream: &mut Editor<'_>) -> usize {
        let entries = stream.section(ENTRIES);
        let mut count = match self.threshold {
            None => return 0,
            Some(Threshold::MaxLen(len)) => entries.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => entries.search(&entry_key(id)).0,
        };

        if self.is_approximate && self.limit != Some(0) {
            count = count.min(self.limit.unwrap_or(DEFAULT_LIMIT));
        }
        let references = self.references.unwrap_or_default();
        if self.is_approximate && references == References::Keep && count < entries.len() {
            let entry_bytes = entries.get(0).unwrap_or_default().value.len().max(1);
            count -= count % (BATCH_BYTES / entry_bytes).clamp(1, BATCH_ENTRIES);
        }
        if count == 0 {
            return 0;
        }

        let header = Header::load(stream.view());
        if references == References::Keep {
            stream.remove(ENTRIES, 0..count);
        } else {
            count = self.remove_released(stream, references, count);
        }

        if count > 0 {
            header.save(stream);
            stream.notify(Classes::STREAM, "xtrim");
        }
        count
    }

    /// Removes the oldest entries that need not stay for a group, up to `count_max`. Returns their number.
    fn remove_released(&self, stream: &mut Editor<'_>, references: References, count_max: usize) -> usize {
        // No entry after this one is acknowledged by every group, so the search can end there.
        let read_by_all = groups(stream.view()).map(|group| group.last_id).min();
        let last = read_by_all.filter(|_| references == References::Respect).unwrap_or(Id::MAX);
        let may_go = |id: &Id| *id <= last && !matches!(self.threshold, Some(Threshold::MinId(min)) if *id >= min);
        let mut kept = 0;
        let mut removed = 0;
        while removed < count_max
            && let Some(id) = stream.section(ENTRIES).get(kept).map(entry_id).filter(may_go)
        {
            if references.release(stream, id) {
                stream.remove(ENTRIES, kept..kept + 1);
                removed += 1;
            } else {
                kept += 1;
            }
        }
        removed
    }
}

/// Returns true for an `XADD` with `IDMP` or `IDMPAUTO`.
pub(crate) fn has_producer(args: &[&[u8]]) -> bool {
    Options::parse(&args[2..], true).is_ok_and(|options| options.producer.is_some())
}

/// Identifies a message by its fields, in any order.
fn content_id(fields: &[&[u8]]) -> Vec<u8> {
    let mut sum = [0u8; 40];
    for pair in fields.chunks(2) {
        let mut encoded = Vec::new();
        for part in pair {
            put_bytes(&mut encoded, part);
        }
        for (sum, digit) in sum.iter_mut().zip(sha1_hex(&encoded)) {
            *sum = sum.wrapping_add(digit);
        }
    }
    sum.to_vec()
}

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO producer | IDMP producer message]
/// [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value...`
pub(super) fn xadd(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let options = Options::parse(&args[2..], true)?;
    let now = tx.wall().to_wall(tx.now());
    if options.fields.is_empty() || options.fields.len() % 2 == 1 {
        return Err(wrong_arity("xadd"));
    }
    if options.id == NewId::Exact(Id::ZERO) {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }

    let message = options
        .producer
        .map(|(producer, id)| (producer, id.map_or_else(|| content_id(options.fields), <[u8]>::to_vec)));
    tx.update(Stream, |stream| {
        if let Some((producer, message)) = &message
            && let Some(id) = producers::find_duplicate(stream, producer, message, now)
        {
            id.write(out);
            return Ok(());
        }

        let header = Header::load(stream.view());
        let id = options.id.resolve(header.last_id, now)?;
        if stream.view().is_empty() {
            if options.must_exist {
                out.null();
                return Ok(());
            }
            header.save(stream);
        }

        append(stream, id, options.fields);
        if let Some((producer, message)) = &message {
            producers::remember(stream, producer, message, id, now);
        }
        stream.notify(Classes::STREAM, "xadd");
        options.trim(stream);

        id.write(out);
        Ok(())
    })
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub(super) fn xtrim(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let options = Options::parse(&args[2..], false)?;
    out.int(tx.update(Stream, |stream| Ok(options.trim(stream)))?);
    Ok(())
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`. A change forgets all message IDs.
pub(super) fn xcfgset(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    const OPTIONS: [(&str, i64, &str); 2] = [("IDMP-DURATION", 86_400, "seconds"), ("IDMP-MAXSIZE", 10_000, "entries")];

    tx.update(Stream, |stream| {
        if stream.view().is_empty() {
            return Err(super::entries::NO_KEY.into());
        }

        let mut values = [None; 2];
        for option in args[2..].chunks(2) {
            let at = OPTIONS.iter().position(|(name, ..)| is(option[0], name) && option.len() == 2).ok_or(SYNTAX)?;
            let (name, max, unit) = OPTIONS[at];
            if values[at].is_some() {
                return Err(format!("ERR {name} specified multiple times").into());
            }
            let value = Some(integer(option[1])?).filter(|value| (1..=max).contains(value));
            values[at] = Some(value.ok_or_else(|| format!("ERR {name} must be between 1 and {max} {unit}"))? as u64);
        }
        values[0].or(values[1]).ok_or("ERR At least one parameter must be specified")?;

        let old = Settings::load(stream.view());
        let new = Settings {
            duration_s: values[0].unwrap_or(old.duration_s),
            ids_max: values[1].unwrap_or(old.ids_max),
            ..old
        };
        if new != old {
            stream.remove(PRODUCERS, 0..stream.section(PRODUCERS).len());
        }
        new.save(stream);
        out.ok();
        Ok(())
    })
}
