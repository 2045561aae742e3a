//! Tests that offloading preserves replies and enforces the memory limit.

use super::*;
use crate::base::test_cases::cases;
use crate::protocol::journal::Change;

/// Too little for the values of `KEYS`, enough for their stubs.
const BUDGET: usize = 24 * 1024;
const KEYS: u8 = 30;

/// A store and its offloaded values.
struct Tiered {
    store: Store,
    disk: HashMap<(Bytes, Version), Bytes>,
}

impl Tiered {
    fn new() -> Self {
        let mut store = store_with(1, BUDGET, Eviction::Disk);
        store.set_replicated(true);
        store.enable_journal();
        Self { store, disk: HashMap::new() }
    }

    /// Fetches, executes and offloads in the same order as the store actor.
    fn run(&mut self, op: &Op, now: UnixMs) -> (String, Option<Entry>) {
        let wanted = self.store.is_cold(&op.key).filter(|_| !is_blind(op));
        if let Some(version) = wanted {
            let value = self.disk.get(&(op.key.clone(), version)).expect("offloaded value is on disk");
            assert!(self.store.load_value(&op.key, version, value));
        }
        let answer = run(&mut self.store, op, now);
        self.store.take_journal();
        if let Some(version) = wanted {
            self.store.unload_value(&op.key, version, true);
        }
        self.offload_values();
        answer
    }

    fn offload_values(&mut self) {
        for OffloadedValue { key, version, value } in self.store.offload(true) {
            self.disk.insert((key, version), value);
        }
        assert!(self.store.memory_bytes() <= BUDGET + BUDGET / 16, "{} bytes", self.store.memory_bytes());
    }
}

fn act() -> impl Strategy<Value = (OpKind, usize)> {
    let keep = set(Expiry::Keep, When::Present, SetReply::Done);
    let old = set(Expiry::Clear, When::Always, SetReply::Old);
    prop_oneof![
        4 => (0usize..1_800).prop_map(|len| (plain_set(), len)),
        1 => (0usize..1_800).prop_map(move |len| (keep, len)),
        1 => (0usize..1_800).prop_map(move |len| (old, len)),
        6 => Just((OpKind::Get, 0)),
        1 => Just((OpKind::Strlen, 0)),
        1 => Just((OpKind::Exists, 0)),
        1 => Just((OpKind::Delete, 0)),
        1 => (0usize..40).prop_map(|len| (OpKind::Append, len)),
        1 => Just((OpKind::Persist, 0)),
        1 => Just((OpKind::Expire { at: ExpiryTime::At((T0 + 300) as i64), when: ExpireWhen::default() }, 0)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(60)))]

    #[test]
    fn replies_match_in_memory_store(steps in prop::collection::vec((0..KEYS, act(), 0u64..3), 1..400)) {
        let mut tiered = Tiered::new();
        let mut whole = store();
        let mut now = T0;
        for (n, (key, (act, len), ms)) in steps.into_iter().enumerate() {
            now += ms;
            let value: String = format!("{n} ").chars().cycle().take(len).collect();
            let op = op(&format!("key:{key}"), act, &value);
            prop_assert_eq!(tiered.run(&op, now), run(&mut whole, &op, now));
        }
        check_accounts(&mut tiered.store);
        prop_assert_eq!(tiered.store.len(), whole.len());

        // Restoring a snapshot gives an equivalent store.
        let mut snapshot = Vec::new();
        let mut next = Some(tiered.store.snapshot_start());
        while let Some(from) = next {
            next = tiered.store.snapshot_page(from, &mut snapshot);
        }
        let mut again = Tiered { store: store_with(2, BUDGET, Eviction::Disk), disk: tiered.disk };
        again.store.begin_replay();
        let mut rest = &snapshot[..];
        while let Some(change) = Change::take(&mut rest) {
            again.store.replay(&change, now);
        }
        again.store.enable_journal();
        again.offload_values();
        for key in 0..KEYS {
            let get = op(&format!("key:{key}"), OpKind::Get, "");
            prop_assert_eq!(again.run(&get, now), run(&mut whole, &get, now));
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn write_is_refused_when_nothing_can_be_offloaded() {
    let mut tiered = Tiered::new();
    let answers: Vec<String> = (0..2_000)
        .map(|n| {
            let answer = run(&mut tiered.store, &op(&format!("key:{n}"), plain_set(), "short"), T0).0;
            tiered.store.offload(true);
            answer
        })
        .collect();
    let refused = answers.iter().position(|answer| answer.starts_with("-OOM")).expect("keys alone fill it");
    assert!(refused > 100 && answers[refused..].iter().all(|answer| answer.starts_with("-OOM")));
    // With a failed disk, writes are refused and no value is offloaded.
    let mut tiered = Tiered::new();
    for n in 0..40 {
        run(&mut tiered.store, &op(&format!("key:{n}"), plain_set(), &"v".repeat(1_000)), T0);
        assert_eq!(tiered.store.offload(false), []);
    }
    assert!(tiered.store.len() < 40 && tiered.store.memory_bytes() < BUDGET + 4 * 1024);
}

#[test]
fn writes_are_accepted_while_stubs_far_outnumber_values() {
    let mut store = store_with(1, 1 << 20, Eviction::Disk);
    let value = "v".repeat(10_000);
    for n in 0..5_000 {
        assert_eq!(run(&mut store, &op(&format!("{n}"), plain_set(), &value), T0).0, "+OK", "{n}");
        if n % 20 == 0 {
            store.offload(true);
        }
    }
}
