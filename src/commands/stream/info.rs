//! `XINFO`, which describes a stream, its groups and their consumers.

use super::add::BATCH_ENTRIES;
use super::entries::{NO_KEY, write_entries, write_entry};
use super::groups::{no_group, subcommand_syntax};
use super::progress::Progress;
use crate::base::wall::WallOffset;
use crate::commands::store::{Access, Transaction};
use crate::commands::{ErrorText, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionRef;
use crate::types::collection::CollectionType::Stream;
use crate::types::stream::id::Id;
use crate::types::stream::{ENTRIES, GROUPS, Group, PRODUCERS, entry_id, producers};

const FULL_COUNT_DEFAULT: usize = 10;

/// Writes the name of a map's field. Its value must follow.
fn field<'a, 'b>(out: &'a mut ReplyWriter<'b>, name: &str) -> &'a mut ReplyWriter<'b> {
    out.bulk(name.as_bytes());
    out
}

fn existing(tx: &mut dyn Transaction) -> Result<CollectionRef<'_>, ErrorText> {
    let stream = tx.read(Stream, Access::Read)?;
    if stream.is_empty() { Err(NO_KEY.into()) } else { Ok(stream) }
}

/// `XINFO STREAM key [FULL [COUNT count]]`
pub(crate) fn stream(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let now = tx.now();
    let wall = tx.wall();
    let stream = existing(tx)?;
    let full_count = match args[3..] {
        [] => None,
        [full] if is(full, "full") => Some(FULL_COUNT_DEFAULT),
        [full, name, count] if is(full, "full") && is(name, "count") => Some(match integer(count)? {
            0 => usize::MAX,
            count => usize::try_from(count).unwrap_or(FULL_COUNT_DEFAULT),
        }),
        _ => return Err(subcommand_syntax(args)),
    };

    let entries = stream.section(ENTRIES);
    let groups = stream.section(GROUPS);
    let progress = Progress::of(stream);

    // Clients of Redis 7.4 refuse unknown fields, so only a stream with idempotent producers has theirs.
    let has_producers = !stream.section(PRODUCERS).is_empty();
    out.map(if full_count.is_some() { 9 } else { 10 } + if has_producers { 6 } else { 0 });
    field(out, "length").int(entries.len());
    // There is no radix tree, but clients require these fields.
    let batches = entries.len().div_ceil(BATCH_ENTRIES);
    field(out, "radix-tree-keys").int(batches);
    field(out, "radix-tree-nodes").int(batches + 1);
    progress.header.last_id.write(field(out, "last-generated-id"));
    progress.header.max_deleted_id.write(field(out, "max-deleted-entry-id"));
    field(out, "entries-added").int(progress.header.entries_added);
    progress.first_id.write(field(out, "recorded-first-entry-id"));

    if has_producers {
        let settings = producers::Settings::load(stream);
        let (names, ids) = producers::tracked(stream, wall.to_wall(now));
        field(out, "idmp-duration").int(settings.duration_s);
        field(out, "idmp-maxsize").int(settings.ids_max);
        field(out, "pids-tracked").int(names);
        field(out, "iids-tracked").int(ids);
        field(out, "iids-added").int(settings.added);
        field(out, "iids-duplicates").int(settings.duplicates);
    }

    if let Some(count) = full_count {
        write_entries(field(out, "entries"), stream, entries.iter().take(count));
        field(out, "groups").array(groups.len());
        for group in groups.iter() {
            write_full_group(out, stream, Group::decode(group), &progress, count, wall);
        }
        return Ok(());
    }

    field(out, "groups").int(groups.len());
    for (name, entry) in [("first-entry", entries.get(0)), ("last-entry", entries.last())] {
        match entry {
            Some(entry) => write_entry(field(out, name), stream, entry_id(entry), Some(entry.value)),
            None => field(out, name).null(),
        }
    }
    Ok(())
}

fn write_progress(out: &mut ReplyWriter<'_>, group: Group<'_>, progress: &Progress) {
    group.last_id.write(field(out, "last-delivered-id"));
    for (name, count) in [("entries-read", group.entries_read.map(|read| read as i64)), ("lag", progress.lag(group))] {
        match count {
            Some(count) => field(out, name).int(count),
            None => field(out, name).null(),
        }
    }
}

fn write_full_group(
    out: &mut ReplyWriter<'_>,
    stream: CollectionRef<'_>,
    group: Group<'_>,
    progress: &Progress,
    count: usize,
    wall: WallOffset,
) {
    // As with the fields of producers, only a group that has released entries reports their number.
    let unowned = group.consumer(stream, b"").map(|owner| group.pending(stream, Some(owner.number), Id::ZERO));
    let released = unowned.map(|all| all.filter(|entry| entry.is_released(stream)).count()).filter(|count| *count > 0);

    let write_pending = |out: &mut ReplyWriter<'_>, consumer: Option<u64>| {
        let pending = group.pending(stream, consumer, Id::ZERO);
        field(out, "pel-count").int(pending.len());
        if let Some(released) = released.filter(|_| consumer.is_none()) {
            field(out, "nacked-count").int(released);
        }
        field(out, "pending").array(pending.len().min(count));
        for entry in pending.take(count) {
            out.array(if consumer.is_none() { 4 } else { 3 });
            entry.id.write(out);
            if consumer.is_none() {
                out.bulk(entry.consumer_name(stream));
            }
            out.int(if entry.is_released(stream) { 0 } else { wall.to_wall(entry.delivered_at) });
            out.int(entry.deliveries);
        }
    };

    out.map(7 + usize::from(released.is_some()));
    field(out, "name").bulk(group.name);
    write_progress(out, group, progress);
    write_pending(out, None);

    let consumers = group.visible_consumers(stream);
    field(out, "consumers").array(consumers.len());
    for consumer in consumers {
        out.map(5);
        field(out, "name").bulk(consumer.name);
        field(out, "seen-time").int(wall.to_wall(consumer.seen_at));
        field(out, "active-time").int(consumer.active_at.map_or(-1, |at| i128::from(wall.to_wall(at))));
        write_pending(out, Some(consumer.number));
    }
}

/// `XINFO GROUPS key`
pub(super) fn groups(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let stream = existing(tx)?;
    let groups = stream.section(GROUPS);
    let progress = Progress::of(stream);
    out.array(groups.len());
    for group in groups.iter().map(Group::decode) {
        out.map(6);
        field(out, "name").bulk(group.name);
        field(out, "consumers").int(group.visible_consumers(stream).len());
        field(out, "pending").int(group.pending(stream, None, Id::ZERO).len());
        write_progress(out, group, &progress);
    }
    Ok(())
}

/// `XINFO CONSUMERS key group`
pub(crate) fn consumers(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let now = tx.now();
    let stream = existing(tx)?;
    let consumers = Group::find(stream, args[3]).ok_or_else(|| no_group(args[2], args[3]))?.visible_consumers(stream);
    out.array(consumers.len());
    for consumer in consumers {
        out.map(4);
        field(out, "name").bulk(consumer.name);
        field(out, "pending").int(consumer.pending_count(stream));
        field(out, "idle").int(now.saturating_sub(consumer.seen_at));
        field(out, "inactive").int(consumer.active_at.map_or(-1, |at| i128::from(now.saturating_sub(at))));
    }
    Ok(())
}
