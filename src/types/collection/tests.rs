//! Seeded properties of collections, checked against standard containers.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::dict::{self, Dict};
use super::*;

fn keys(collection: &Collection) -> Vec<Vec<u8>> {
    collection.view().section(2).iter().map(|pair| pair.key.to_vec()).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn positional_edits_match_a_vector_on_the_original_a_replica_and_a_snapshot() {
    for seed in 0..6 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut list = Collection::new(CollectionType::List);
        let mut replica = Collection::new(CollectionType::List);
        let mut model: Vec<Vec<u8>> = Vec::new();
        for round in 0..24 {
            let snapshot = list.clone();
            let before = model.clone();
            let mut log = Vec::new();
            let mut editor = list.edit(Some(&mut log));
            for _ in 0..round * 40 {
                let index = [0, model.len(), rng.random_range(0..=model.len())][rng.random_range(0..3)];
                if rng.random_bool(if round < 19 { 0.98 } else { 0.5 }) {
                    let len = if rng.random_bool(0.02) { 3_000 } else { rng.random_range(0..2 + seed as usize * 60) };
                    model.insert(index, vec![rng.random(); len]);
                    editor.insert(2, index, &model[index], b"");
                } else {
                    let end = index + rng.random_range(0..20);
                    model.drain(index..end.min(model.len()));
                    editor.remove(2, index..end);
                }
                assert_eq!(editor.section(2).last().map(|pair| pair.key), model.last().map(Vec::as_slice));
            }
            replica.apply_encoded(&log).unwrap();
            let encoded = list.view().encode();
            let decoded = CollectionRef::decode(CollectionType::List, &encoded).unwrap();
            for copy in [&list, &replica, &decoded.to_collection()] {
                assert!(keys(copy) == model, "seed {seed}, round {round}");
                assert_eq!(copy.view().checksum(), decoded.checksum());
            }
            let from = model.len() / 3;
            assert!(
                list.view()
                    .section(2)
                    .range(from..usize::MAX)
                    .rev()
                    .map(|pair| pair.key)
                    .eq(model[from..].iter().rev())
            );
            assert!(keys(&snapshot) == before);
        }
        list.edit(None).remove(2, 0..usize::MAX);
        assert!(list.view().is_empty() && list.memory() < 512 && list.view().checksum() == 0);
    }
}

#[test]
fn a_map_and_a_sorted_section_match_a_btree_map() {
    for (seed, universe) in (0..).zip([20, 200, 8_000]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut hash = Collection::new(CollectionType::Hash);
        let mut model = BTreeMap::new();
        let mut editor = hash.edit(None);
        for _ in 0..10_000 {
            let key = format!("field:{}", rng.random_range(0..universe)).into_bytes();
            assert_eq!(Dict::of(editor.view()).get(&key), model.get(&key).map(Vec::as_slice));
            if rng.random_bool(0.7) {
                let value = vec![rng.random(); rng.random_range(0..40)];
                let new = [dict::put(&mut editor, &key, &value), editor.put(2, &key, &value)];
                assert_eq!(new, [model.insert(key, value).is_none(); 2]);
            } else {
                assert_eq!(
                    [dict::delete(&mut editor, &key), editor.delete(2, &key)],
                    [model.remove(&key).is_some(); 2]
                );
            }
        }
        assert!(model.keys().enumerate().all(|(rank, key)| editor.section(2).search(key).0 == rank));
        // A scan that deletes what it finds still visits every key.
        let mut seen = BTreeSet::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let snapshot = editor.view().to_collection();
            let (pairs, next) = Dict::of(snapshot.view()).scan(from, 10);
            assert!(pairs.iter().all(|pair| dict::delete(&mut editor, pair.key) && seen.insert(pair.key.to_vec())));
            cursor = (next != 0).then_some(next);
        }
        assert!(seen.iter().eq(model.keys()));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_deep_tree_finds_keys_of_any_distribution() {
    let shapes: [fn(u64) -> Vec<u8>; 4] = [
        |n| dict::hashed(&n.to_le_bytes()).to_vec(),
        |n| n.pow(4).to_be_bytes().to_vec(),
        |n| format!("one long shared prefix {n}").into_bytes(),
        |n| n.to_string().into_bytes(),
    ];
    for (seed, key_of) in (0..).zip(shapes) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut model = BTreeMap::new();
        let mut set = Collection::new(CollectionType::Set);
        let mut replica = Collection::new(CollectionType::Set);
        let mut log = Vec::new();
        let mut editor = set.edit(Some(&mut log));
        for step in 0..60_000 {
            let key = key_of(rng.random_range(0..30_000));
            if rng.random_bool(if step < 40_000 { 0.9 } else { 0.2 }) {
                let value = vec![7; [0, 20, 130][rng.random_range(0..3)]];
                assert_eq!(editor.put(2, &key, &value), model.insert(key, value).is_none());
            } else {
                assert_eq!(editor.delete(2, &key), model.remove(&key).is_some());
            }
        }
        replica.apply_encoded(&log).unwrap();
        assert!(replica.view().encode() == set.view().encode() && replica.memory() == set.memory());
        let section = set.view().section(2);
        for (rank, (key, value)) in model.iter().enumerate() {
            assert_eq!((section.search(key), section.value_of(key)), ((rank, Some(&value[..])), Some(&value[..])));
        }
    }
}

#[test]
fn arbitrary_bytes_are_refused_or_leave_a_well_formed_collection() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let bytes: Vec<u8> =
            (0..rng.random_range(0..14)).map(|_| [0, 0, 0, 1, 2, 3, 0x80, 0xff][rng.random_range(0..8)]).collect();
        let decoded = CollectionRef::decode(CollectionType::Set, &bytes);
        let mut set = decoded.map_or_else(|| Collection::new(CollectionType::Set), CollectionRef::to_collection);
        let _ = set.apply_encoded(&bytes);
        assert!(CollectionRef::decode(CollectionType::Set, &set.view().encode()).is_some(), "{bytes:?}");
    }
}

#[test]
fn a_drop_frees_only_what_no_clone_shares() {
    let mut list = Collection::new(CollectionType::List);
    for index in 0..2_000 {
        list.edit(None).insert(2, index, &[7; 100], b"");
    }
    let snapshot = list.clone();
    list.edit(None).remove(2, 0..1);
    assert!(snapshot.frees_more_than(0) && !snapshot.frees_more_than(10_000));
    drop(list);
    assert!(snapshot.frees_more_than(100_000));
}
