//! Decodes a stream with its consumer groups.

use std::collections::BTreeMap;
use std::io::Read;

use super::input::Input;
use super::packed::listpack;
use super::value::Builder;
use super::{Error, Result};
use crate::types::collection::CollectionType;
use crate::types::stream::id::Id;
use crate::types::stream::producers::{self, Settings};
use crate::types::stream::{self, Consumer, Group, Header, Pending, open_consumer};

/// Flags of an entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
const INVALID: Error = Error::Damaged("a stream is invalid");

/// Reads a stream. Revision 2 of the format adds counters, 3 the consumers' active times, 4 idempotent producers, and 5
/// pending entries without a consumer.
pub(super) fn read<R: Read>(input: &mut Input<R>, revision: u8) -> Result<Builder> {
    let mut stream = Builder::new(CollectionType::Stream);
    let mut found = 0;
    stream.edit(|stream| Header::default().save(stream));
    for _ in 0..input.number()? {
        found += read_node(input, &mut stream)?;
    }
    let [len, last_ms, last_sequence] = input.numbers()?;
    let [_, _, deleted_ms, deleted_sequence, entries_added] =
        if revision >= 2 { input.numbers()? } else { [0, 0, 0, 0, len] };
    if len != found {
        return Err(INVALID);
    }
    let last_id = Id::new(last_ms, last_sequence);
    let max_deleted_id = Id::new(deleted_ms, deleted_sequence);
    stream.edit(|stream| Header { last_id, max_deleted_id, entries_added, last_number: 0 }.save(stream));
    for _ in 0..input.number()? {
        read_group(input, revision, &mut stream)?;
    }
    if revision >= 4 {
        read_producers(input, &mut stream)?;
    }
    Ok(stream)
}

fn id_of(bytes: [u8; 16]) -> Id {
    let both = u128::from_be_bytes(bytes);
    Id::new((both >> 64) as u64, both as u64)
}

/// Reads a base ID and a listpack of entries. Returns the number of entries that are not deleted.
fn read_node<R: Read>(input: &mut Input<R>, stream: &mut Builder) -> Result<u64> {
    let base = id_of(input.string()?[..].try_into().map_err(|_| INVALID)?);
    let mut elements = listpack(&input.string()?)?;
    let live = elements.integer()?;
    let deleted = elements.integer()?;
    let shared_names = (0..elements.integer()?).map(|_| elements.string()).collect::<Result<Vec<_>>>()?;
    let _terminator = elements.string()?;

    let mut found = 0;
    for _ in 0..live.saturating_add(deleted) {
        let flags = elements.integer()?;
        let ms = elements.integer()?;
        let sequence = elements.integer()?;

        let mut fields = Vec::new();
        if flags & SAME_FIELDS != 0 {
            for name in &shared_names {
                fields.extend([name.clone(), elements.string()?]);
            }
        } else {
            for _ in 0..elements.integer()? {
                fields.extend([elements.string()?, elements.string()?]);
            }
        }
        let _element_count = elements.string()?;

        if flags & DELETED == 0 {
            let id = Id::new(base.ms().wrapping_add_signed(ms), base.sequence().wrapping_add_signed(sequence));
            stream.edit(|stream| stream::append(stream, id, &fields.iter().map(|it| &it[..]).collect::<Vec<_>>()));
            found += 1;
        }
    }

    if elements.next().is_some() { Err(INVALID) } else { Ok(found) }
}

fn read_group<R: Read>(input: &mut Input<R>, revision: u8, stream: &mut Builder) -> Result<()> {
    let name = input.string()?;
    let [ms, sequence] = input.numbers()?;
    let entries_read = if revision >= 2 { Some(input.number()?).filter(|read| *read != u64::MAX) } else { None };
    let number = stream.edit(stream::assign_number).unwrap_or_default();
    let group = Group { name: &name, number, last_id: Id::new(ms, sequence), entries_read };
    stream.edit(|stream| group.save(stream));

    let mut unowned = BTreeMap::new();
    for _ in 0..input.number()? {
        let id = id_of(input.array()?);
        let delivered_at = time(input)?;
        let deliveries = input.number()?;
        unowned.insert(id, Pending { id, consumer: 0, delivered_at, deliveries });
    }

    for _ in 0..input.number()? {
        let name = input.string()?;
        let seen_at = time(input)?;
        let active_at = Some(if revision >= 3 { time(input)? } else { seen_at }).filter(|at| *at > 0);
        let consumer = stream.edit(|stream| {
            let consumer = Consumer { active_at, ..open_consumer(stream, group, &name, seen_at) };
            consumer.save(stream, group);
            consumer.number
        });

        for _ in 0..input.number()? {
            let pending = unowned.remove(&id_of(input.array()?)).ok_or(INVALID)?;
            stream.edit(|stream| group.put_pending(stream, Pending { consumer: consumer.unwrap_or(0), ..pending }));
        }
    }

    for _ in 0..if revision >= 5 { input.number()? } else { 0 } {
        // `XNACK` has released this entry. Redis shows its consumer as the empty name, and any consumer can claim it.
        let pending = unowned.remove(&id_of(input.array()?)).ok_or(INVALID)?;
        stream.edit(|stream| {
            let consumer = open_consumer(stream, group, b"", 0).number;
            group.put_pending(stream, Pending { consumer, ..pending });
        });
    }

    if unowned.is_empty() { Ok(()) } else { Err(INVALID) }
}

/// Reads a time. A negative one, which means never, becomes 0.
fn time<R: Read>(input: &mut Input<R>) -> Result<u64> {
    Ok(input.time()?.try_into().unwrap_or(0))
}

/// Reads the state of `XADD ... IDMP`.
fn read_producers<R: Read>(input: &mut Input<R>, stream: &mut Builder) -> Result<()> {
    let [duration_s, ids_max, count] = input.numbers()?;
    for _ in 0..count {
        let producer = input.string()?;
        for _ in 0..input.number()? {
            let message = input.string()?;
            let [ms, sequence] = input.numbers()?;
            stream.edit(|stream| producers::put(stream, &producer, &message, Id::new(ms, sequence)));
        }
    }
    let [added, duplicates] = input.numbers()?;
    let settings = Settings { duration_s, ids_max, added, duplicates };
    stream.edit(|stream| (settings != Settings::load(stream.view())).then(|| settings.save(stream)));
    Ok(())
}
