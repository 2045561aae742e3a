//! Defragmentation moves entries and has no other effect on a store.

use super::*;

/// Everything in the slots of a store except addresses.
fn slots(store: &Store) -> Vec<impl PartialEq> {
    let segments = store.data.tables.iter().flat_map(|table| table.segments());
    let describe = |slot: &table::Slot| {
        let entry = slot.get().map(|entry| (entry.key().to_vec(), entry.entry().to_entry(), entry.was_hit()));
        (entry, slot.stamp(), slot.has_expiry())
    };
    segments.flat_map(|segment| segment.live().slots()).map(describe).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn a_defragmented_store_behaves_like_an_untouched_one(
        steps in prop::collection::vec((0..8u8, 0..60u8, 0..17u32), 300),
    ) {
        let mut stores = [(); 2].map(|()| store_of(1, 8 * LARGE_VALUE_BYTES, true));
        for store in &mut stores {
            store.set_replicated(true);
        }
        let mut pass = DefragPass::default();
        for (kind, key, size_log) in steps {
            let act = match kind {
                0 => OpKind::Delete,
                1 | 2 => OpKind::Get,
                _ => plain_set(),
            };
            let op = op(&format!("{{{}}}{key}", key % 3), act, &kind.to_string().repeat(1 << size_log));
            let [moved, untouched] = stores.each_mut().map(|store| run(store, &op, T0));
            prop_assert_eq!(moved, untouched);
            if pass.step(&mut stores[0]) != DefragStep::Pending {
                pass = DefragPass::default();
            }
        }
        prop_assert!(slots(&stores[0]) == slots(&stores[1]));
        prop_assert_eq!(stores[0].usage(), stores[1].usage());
        check_accounts(&mut stores[0]);
    }
}

#[test]
fn a_pass_over_a_large_partition_takes_many_steps_and_survives_a_flush() {
    let mut store = store();
    for n in 0..30_000 {
        put(&mut store, &format!("{{tag}}{n}"), "value", T0);
    }
    let mut pass = DefragPass::default();
    assert!((0..3).all(|_| pass.step(&mut store) == DefragStep::Pending));
    store.flush(Partition::of(b"{tag}"), T0);
    assert!((0..3).any(|_| pass.step(&mut store) != DefragStep::Pending));
}
