//! Encodes a stream with its consumer groups, in revision 3 of the format.

use std::io::{Result, Write};

use super::Target;
use super::listpack::Listpack;
use super::output::Output;
use crate::types::collection::CollectionRef;
use crate::types::stream::id::Id;
use crate::types::stream::{ENTRIES, GROUPS, Group, Header, entry_id, fields};

/// The defaults of Redis's `stream-node-max-entries` and `stream-node-max-bytes`.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;
/// The flag of an entry that has the field names of its node's first entry.
const SAME_FIELDS: i64 = 2;

/// Returns true if a field or value has a length for which the servers expect different encodings.
pub(super) fn write<W: Write>(out: &mut Output<W>, stream: CollectionRef<'_>, target: Target) -> Result<bool> {
    let entries = stream.section(ENTRIES);
    let lengths = node_lengths(stream);
    let mut rest = entries.iter();
    let mut has_ambiguous_length = false;

    out.count(lengths.len())?;
    for len in lengths {
        let decoded = rest.by_ref().take(len).map(|entry| (entry_id(entry), fields(stream, entry.value).collect()));
        let decoded: Vec<_> = decoded.collect();
        let node = node(&decoded, target);
        has_ambiguous_length |= node.has_ambiguous_length;
        out.string(&raw_id(decoded[0].0))?;
        out.string(&node.finish())?;
    }

    let header = Header::load(stream);
    out.count(entries.len())?;
    for id in [header.last_id, entries.get(0).map_or(Id::ZERO, entry_id), header.max_deleted_id] {
        write_id(out, id)?;
    }
    out.number(header.entries_added)?;

    out.count(stream.section(GROUPS).len())?;
    for group in stream.section(GROUPS).iter() {
        write_group(out, stream, Group::decode(group))?;
    }
    Ok(has_ambiguous_length)
}

fn raw_id(id: Id) -> [u8; 16] {
    (u128::from(id.ms()) << 64 | u128::from(id.sequence())).to_be_bytes()
}

fn write_id<W: Write>(out: &mut Output<W>, id: Id) -> Result<()> {
    out.number(id.ms())?;
    out.number(id.sequence())
}

/// Divides the entries into nodes, and returns the number in each.
fn node_lengths(stream: CollectionRef<'_>) -> Vec<usize> {
    let mut lengths = Vec::new();
    let mut bytes = 0;
    for entry in stream.section(ENTRIES).iter() {
        bytes += entry.value.len();
        match lengths.last_mut() {
            Some(len) if *len < NODE_ENTRIES_MAX && bytes <= NODE_BYTES_MAX => *len += 1,
            _ => {
                lengths.push(1);
                bytes = entry.value.len();
            }
        }
    }
    lengths
}

/// Encodes entries, each an ID with alternating names and values, relative to the first.
fn node(entries: &[(Id, Vec<&[u8]>)], target: Target) -> Listpack {
    let (base, first) = &entries[0];
    let mut node = Listpack::new(target);
    let names = first.iter().step_by(2);

    // The numbers of live entries, deleted entries and shared names.
    for count in [entries.len(), 0, names.len()] {
        node.count(count);
    }
    for name in names.clone() {
        node.string(name);
    }
    node.integer(0);

    for (id, fields) in entries {
        let is_shared = fields.iter().step_by(2).eq(names.clone());
        node.integer(if is_shared { SAME_FIELDS } else { 0 });
        node.integer(id.ms().wrapping_sub(base.ms()).cast_signed());
        node.integer(id.sequence().wrapping_sub(base.sequence()).cast_signed());

        // An entry ends with the number of its other elements.
        if is_shared {
            let values = fields.iter().skip(1).step_by(2);
            for value in values {
                node.string(value);
            }
            node.count(3 + names.len());
        } else {
            node.count(fields.len() / 2);
            for string in fields {
                node.string(string);
            }
            node.count(4 + fields.len());
        }
    }
    node
}

fn write_group<W: Write>(out: &mut Output<W>, stream: CollectionRef<'_>, group: Group<'_>) -> Result<()> {
    out.string(group.name)?;
    write_id(out, group.last_id)?;
    out.number(group.entries_read.unwrap_or(u64::MAX))?;

    let pending = group.pending(stream, None, Id::ZERO);
    let consumers = group.consumers(stream);
    out.count(pending.len())?;
    for entry in pending {
        out.bytes(&raw_id(entry.id))?;
        out.time(Some(entry.delivered_at))?;
        out.number(entry.deliveries)?;
    }

    out.count(consumers.len())?;
    for consumer in consumers {
        out.string(consumer.name)?;
        out.time(Some(consumer.seen_at))?;
        out.time(consumer.active_at)?;

        let owned = group.pending(stream, Some(consumer.number), Id::ZERO);
        out.count(owned.len())?;
        for entry in owned {
            out.bytes(&raw_id(entry.id))?;
        }
    }
    Ok(())
}
