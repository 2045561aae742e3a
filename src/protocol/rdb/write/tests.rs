//! Checks that the decoder reads what the writer wrote.

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::listpack::Listpack;
use super::*;
use crate::base::database::{DATABASES, stored_key};
use crate::base::wall::WallOffset;
use crate::protocol::rdb::{Key, Reader, Record, Value, decode_dump};
use crate::types::collection::{Editor, dict};
use crate::types::hash::{TIME_MAX, set_expiry};
use crate::types::sorted_set;
use crate::types::stream::id::Id;
use crate::types::stream::{Consumer, Group, Header, Pending, append, assign_number, open_consumer};

fn build(kind: CollectionType, fill: impl FnOnce(&mut Editor<'_>)) -> Collection {
    let mut collection = Collection::new(kind);
    fill(&mut collection.edit(None));
    collection
}

fn payload(collection: &Collection) -> Bytes {
    dump::pack_collection(collection.view()).unwrap()
}

fn read_keys(file: &[u8]) -> Vec<Key> {
    let mut reader = Reader::new(file).unwrap();
    let key = |record| if let Record::Key(key) = record { Some(key) } else { None };
    std::iter::from_fn(|| reader.read().unwrap()).filter_map(key).collect()
}

/// Some strings have a length at the limit of an encoding.
fn string() -> BoxedStrategy<Vec<u8>> {
    let long = select(&[63, 64, 125, 126, 4095, 4096, 16_377, 16_378, 16_383, 16_384][..]).prop_map(|len| vec![7; len]);
    prop_oneof![20 => vec(any::<u8>(), 0..4), 1 => long].boxed()
}

/// A number of any magnitude, often a power of two or just below one.
fn number() -> BoxedStrategy<u64> {
    (0..64u32, 0..3u64).prop_map(|(shift, more)| (u64::MAX >> shift).wrapping_add(more)).boxed()
}

fn id() -> BoxedStrategy<Id> {
    (number(), number()).prop_map(|(ms, sequence)| Id::new(ms, sequence).max(Id::new(0, 1))).boxed()
}

/// Pending IDs are independent of the entries, so most refer to deleted ones.
fn stream() -> BoxedStrategy<Collection> {
    let entries = btree_map(id(), vec((select(vec![&b"a"[..], b"b", b""]), string()), 1..3), 0..150);
    let consumers = btree_map(string(), (0..TIME_MAX, option::of(1..TIME_MAX)), 0..3);
    let pending = vec((id(), any::<Index>(), 0..TIME_MAX, number()), 0..5);
    let groups = btree_map(string(), (id(), option::of(0..TIME_MAX), consumers, pending), 0..3);
    let parts = (option::weighted(0.8, entries), (id(), id(), number()), groups);
    let stream = parts.prop_map(|(entries, (last_id, max_deleted_id, entries_added), groups)| {
        build(CollectionType::Stream, |stream| {
            Header::default().save(stream);
            for (id, fields) in entries.iter().flatten() {
                append(stream, *id, &fields.iter().flat_map(|(name, value)| [*name, &value[..]]).collect::<Vec<_>>());
            }
            let last_id = Header::load(stream.view()).last_id.max(last_id);
            Header { last_id, max_deleted_id, entries_added, last_number: 0 }.save(stream);
            for (name, (last_id, entries_read, consumers, pending)) in groups {
                let group = Group { name: &name, number: assign_number(stream), last_id, entries_read };
                group.save(stream);
                let mut numbers = Vec::new();
                for (name, (seen_at, active_at)) in consumers {
                    let consumer = Consumer { active_at, ..open_consumer(stream, group, &name, seen_at) };
                    consumer.save(stream, group);
                    numbers.push(consumer.number);
                }
                for (id, owner, delivered_at, deliveries) in pending.into_iter().filter(|_| !numbers.is_empty()) {
                    group.put_pending(stream, Pending { id, consumer: *owner.get(&numbers), delivered_at, deliveries });
                }
            }
        })
    });
    stream.boxed()
}

fn collection() -> BoxedStrategy<Collection> {
    let list = vec(string(), 1..80).prop_map(|all| {
        build(CollectionType::List, |list| {
            for it in &all {
                list.push(list::ELEMENTS, it, b"");
            }
        })
    });
    let set = btree_set(string(), 1..80).prop_map(|all| {
        build(CollectionType::Set, |set| {
            for it in &all {
                dict::put(set, it, b"");
            }
        })
    });
    let hash = btree_map(string(), (string(), option::weighted(0.1, 1..=TIME_MAX)), 1..30).prop_map(|all| {
        build(CollectionType::Hash, |hash| {
            for (field, (value, at)) in all {
                dict::put(hash, &field, &value);
                if let Some(at) = at {
                    set_expiry(hash, &field, at);
                }
            }
        })
    });
    let scores = [f64::NEG_INFINITY, -1.5, 0.0, 5e-324, f64::MAX, f64::INFINITY];
    let sorted_set = btree_set(string(), 1..200).prop_map(move |all| {
        let scored = all.iter().enumerate().map(|(n, member)| (scores[n * scores.len() / all.len()], &member[..]));
        sorted_set::build(&scored.collect::<Vec<_>>())
    });
    prop_oneof![list, set, hash, sorted_set, stream()].boxed()
}

proptest! {
    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn the_decoder_reads_what_was_written(
        target in select(&[Target::Redis7, Target::Redis8, Target::Valkey][..]),
        keys in vec((0..DATABASES, string(), option::of(0..TIME_MAX), option::weighted(0.8, collection())), 0..4),
        is_in_parts: bool,
    ) {
        let mut writer = Writer::new(Vec::new(), target).unwrap();
        let mut expected = Vec::new();
        for (database, name, at, collection) in keys {
            let key = stored_key(database, &name);
            let name = Bytes::from(name);
            let value = if let Some(it) = collection {
                let payloads = if is_in_parts {
                    dump::pack_parts(it.view(), Default::default()).collect()
                } else {
                    vec![payload(&it)]
                };
                writer.collection(&key, at, payloads, 0).unwrap();
                let dumped = super::payload::collection(it.view(), 0, WallOffset::default()).unwrap().unwrap();
                prop_assert_eq!(decode_dump(&dumped, 0).unwrap().unwrap(), Value::Collection(payload(&it), None));
                Value::Collection(payload(&it), None)
            } else {
                writer.string(&key, at, &name).unwrap();
                Value::String(name.clone())
            };
            expected.push(Key { database: database.into(), name, expires_at: at.map(u64::cast_signed), value });
        }
        prop_assert_eq!(read_keys(&writer.finish().unwrap()), expected);
    }
}

#[test]
fn expired_fields_are_omitted_and_a_hash_without_others_is_not_written() {
    let hash = build(CollectionType::Hash, |hash| {
        for (field, at) in [(b"a", 10), (b"b", 20)] {
            dict::put(hash, field, b"v");
            set_expiry(hash, field, at);
        }
    });
    let write = |now| {
        let mut writer = Writer::new(Vec::new(), Target::Redis7).unwrap();
        (writer.collection(b"k", None, vec![payload(&hash)], now).unwrap(), writer.finish().unwrap())
    };
    let (written, file) = write(10);
    assert_eq!(written, Written::FieldExpiry);
    assert_eq!(file[..file.len() - 8], *b"REDIS0011\xfe\0\x18\x01k\x14\0\0\0\0\0\0\0\x01\x01\x01b\x01v\xff");
    let (written, file) = write(20);
    assert_eq!((written, read_keys(&file)), (Written::Nothing, vec![]));
}

/// The expected bytes are from the `DUMP` of Redis 6.2.
#[test]
fn a_string_is_dumped_as_redis_does() {
    assert_eq!(super::payload::string(b"v")[..], *b"\x00\x01\x76\x09\x00\x41\xfa\x9f\x7e\x4d\xbe\xe9\x7f");
}

#[test]
fn a_dump_has_wall_times_and_omits_expired_fields() {
    let hash = |fields: &[(&[u8], u64)]| {
        build(CollectionType::Hash, |hash| {
            for (field, at) in fields {
                dict::put(hash, field, b"v");
                set_expiry(hash, field, *at);
            }
        })
    };
    let dump = |now| super::payload::collection(hash(&[(b"a", 10), (b"b", 20)]).view(), now, WallOffset(500)).unwrap();
    let decoded = decode_dump(&dump(10).unwrap(), 0).unwrap().unwrap();
    assert_eq!(decoded, Value::Collection(payload(&hash(&[(b"b", 520)])), None));
    assert_eq!(dump(20), None);
}

#[test]
fn a_collection_that_lacks_a_part_is_refused() {
    let element = vec![0; dump::PART_BYTES];
    let list = build(CollectionType::List, |list| {
        for _ in 0..3 {
            list.push(list::ELEMENTS, &element, b"");
        }
    });
    let parts: Vec<_> = dump::pack_parts(list.view(), Default::default()).collect();
    assert!(assemble(parts.clone()).is_some());
    for missing in 0..parts.len() {
        assert!(assemble([&parts[..missing], &parts[missing + 1..]].concat()).is_none(), "part {missing}");
    }
}

/// The expected bytes are from the `DUMP` of each server.
#[test]
fn a_length_that_fills_its_groups_is_encoded_as_the_target_does() {
    for (target, len, end, is_ambiguous) in [
        (Target::Redis7, 16_378, &b"x\x00\xff\xff\xff"[..], true),
        (Target::Redis7, 2_097_146, b"x\x00\xff\xff\xff\xff", true),
        (Target::Redis8, 16_378, b"x\x7f\xff\xff", true),
        (Target::Valkey, 2_097_146, b"x\x7f\xff\xff\xff", true),
        (Target::Redis7, 125, b"x\x7f\xff", false),
    ] {
        let mut listpack = Listpack::new(target);
        listpack.string(&vec![b'x'; len]);
        assert_eq!(listpack.has_ambiguous_length, is_ambiguous);
        assert!(listpack.finish().ends_with(end), "{target:?}, {len}");
    }
}
