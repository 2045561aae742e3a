//! Tests of quantization and graphs. `src/storage/tests/search` has whole queries.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::quantization::{Bounds, Metric};
use super::*;
use crate::search::args::Args;
use crate::search::limits::Budget;

fn spec(options: &str) -> Spec {
    let args = Vec::from_iter(options.split(' ').map(|word| bytes::Bytes::copy_from_slice(word.as_bytes())));
    Spec::parse(&mut Args(&args)).unwrap()
}

#[test]
fn bounds_contain_the_exact_distance() {
    let mut rng = SmallRng::seed_from_u64(0);
    for _ in 0..3_000 {
        let dimensions = 1 << rng.random_range(0..8u32);
        let size = 10_f64.powi(rng.random_range(-9..9));
        let a = Vec::from_iter((0..dimensions).map(|_| size * rng.random_range(-1.0..1.0_f64).powi(5)));
        let spread = size * 10_f64.powi(rng.random_range(-7..3));
        let b = Vec::from_iter(a.iter().map(|value| value + spread * rng.random_range(-1.0..1.0)));
        for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
            let Bounds { low, high } =
                metric.bounds(&Quantized::new(&a, metric).unwrap(), &Quantized::new(&b, metric).unwrap());
            let exact = f64::from(metric.exact(&a, &b) as f32);
            assert!(low < exact && exact <= high, "{metric:?} {low} {exact} {high} {a:?} {b:?}");
        }
    }
}

#[test]
fn numbers_of_16_bits_are_decoded_and_rounded() {
    let blob = |bits: [u16; 4]| bits.map(u16::to_le_bytes).concat();
    let [half, brain] =
        ["FLOAT16", "BFLOAT16"].map(|name| spec(&format!("FLAT 6 TYPE {name} DIM 4 DISTANCE_METRIC L2")));
    let expected = vec![-2.0, 0.099_975_585_937_5, 2_f64.powi(-24), f64::INFINITY];
    assert_eq!(half.decode(&blob([0xc000, 0x2e66, 1, 0x7c00])), Some(expected));
    assert_eq!(brain.decode(&blob([0xc000, 0x3dcd, 0, 0x3f80])), Some(vec![-2.0, 0.100_097_656_25, 0.0, 1.0]));
    assert_eq!([half.round(0.1), brain.round(0.1), half.round(0.0)], [0.099_975_585_937_5, 0.100_097_656_25, 0.0]);
}

/// A field whose documents have one vector each.
struct Field {
    vectors: Vectors,
    all: BTreeMap<DocumentId, (Slot, Vec<f64>)>,
    linker: Linker,
}

impl Field {
    fn new() -> Self {
        let vectors = Vectors::new(spec("HNSW 10 TYPE FLOAT64 DIM 6 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 40"), 0);
        Self { vectors, all: BTreeMap::new(), linker: Linker::default() }
    }

    fn set(&mut self, id: DocumentId, vector: Option<Vec<f64>>) {
        if let Some((slot, _)) = self.all.remove(&id) {
            self.vectors.remove(slot, id);
        }
        self.all.extend(vector.map(|vector| (id, (self.vectors.insert(id, &vector), vector))));
    }

    fn link(&mut self) {
        self.vectors.maintain(&self.linker);
        if let Some(linking) = self.linker.start(1) {
            linking.run();
        }
        self.vectors.maintain(&self.linker);
    }

    /// The share of the right documents that queries find.
    fn recall(&self, goal: Goal, accepts: &dyn Fn(DocumentId) -> bool, rng: &mut SmallRng) -> f64 {
        let mut found = 0;
        let mut expected = 0;
        for _ in 0..50 {
            let query = VectorQuery { field: 0, target: point(rng), goal, ef: Some(20), epsilon: 0.0, name: None };
            let distance = |(id, (_, it)): (&DocumentId, &(Slot, Vec<f64>))| (Metric::L2.exact(&query.target, it), *id);
            let mut right = Vec::from_iter(self.all.iter().map(distance).filter(|(_, id)| accepts(*id)));
            right.sort_by(|a, b| a.0.total_cmp(&b.0));
            right.truncate(match goal {
                Goal::Nearest(count) => count,
                Goal::Within(radius) => right.partition_point(|it| it.0 <= radius),
            });
            let filter = Filter { estimate: None, accepts, slots: &|| unreachable!() };
            let listed = self.vectors.find(&query, &filter, &Budget::new(&|| false, 0)).unwrap();
            assert!(listed.iter().all(|(id, _)| accepts(*id) && self.all.contains_key(id)));
            found += right.iter().filter(|(_, id)| listed.iter().any(|(other, _)| other == id)).count();
            expected += right.len();
        }
        found as f64 / expected as f64
    }
}

fn point(rng: &mut SmallRng) -> Vec<f64> {
    (0..6).map(|_| rng.random_range(-1.0..1.0)).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn recall_and_memory_survive_replacements_and_deletions() {
    const COUNT: u32 = 5_000;
    let mut field = Field::new();
    let rng = &mut SmallRng::seed_from_u64(0);
    for round in 0..4 {
        for id in 0..COUNT {
            // Some vectors are all the same, and some have no distance.
            let odd = [vec![0.5; 6], vec![f64::NAN; 6]].into_iter().nth((id + round) as usize % 20);
            field.set(id, Some(odd.filter(|it| it[0].is_nan() || round == 0).unwrap_or_else(|| point(rng))));
            if id % 100 == 0 {
                field.link();
            }
        }
        let regular = |id| field.all.get(&id).is_some_and(|(_, it)| it[0] != 0.5 && !it[0].is_nan());
        for (goal, share) in
            [(Goal::Nearest(10), 1), (Goal::Nearest(10), 2), (Goal::Nearest(10), 500), (Goal::Within(0.6), 1)]
        {
            let recall = field.recall(goal, &|id| id % share == 3 % share && regular(id), rng);
            assert!(recall > 0.95, "round {round}, {goal:?} of one in {share}: {recall}");
        }
        assert!(field.vectors.entries.len() < COUNT as usize * 11 / 10);
    }
    // The graph is repaired after the first deletion, and built again after the second.
    for kept in [3_000, 1_000, 0] {
        for id in kept..COUNT {
            field.set(id, (id < kept).then(|| point(rng)));
        }
        field.link();
        assert!(field.vectors.entries.len() <= kept as usize && field.vectors.waiting() == 0);
        assert!(kept == 0 || field.recall(Goal::Nearest(10), &|id| (id + 3) % 20 != 1, rng) > 0.95);
    }
}

#[test]
fn a_vector_is_found_at_once_while_another_thread_links() {
    let mut field = Field::new();
    let rng = &mut SmallRng::seed_from_u64(0);
    let steps = if cfg!(unoptimized) { 1_500 } else { 30_000 };
    std::thread::scope(|scope| {
        for _ in 0..steps {
            let id = rng.random_range(0..steps / 10);
            let target = point(rng);
            field.set(id, Some(target.clone()));
            let query = VectorQuery { field: 0, target, goal: Goal::Nearest(1), ef: Some(1), epsilon: 0.0, name: None };
            let filter = Filter { estimate: None, accepts: &|_| true, slots: &|| unreachable!() };
            let listed = field.vectors.find(&query, &filter, &Budget::new(&|| false, 0)).unwrap();
            let has_left_queue = || field.vectors.linked.as_ref().unwrap().graph.read().get(field.all[&id].0).is_some();
            // A search of the graph may miss it.
            assert!(listed.iter().any(|(other, _)| *other == id) || has_left_queue());
            field.vectors.maintain(&field.linker);
            if let Some(linking) = field.linker.start(1) {
                scope.spawn(|| linking.run());
            }
        }
    });
    for (id, (slot, _)) in &field.all {
        field.vectors.describe(*slot, *id);
    }
}

#[test]
fn equal_vectors_share_a_node_that_outlasts_a_rewrite() {
    let mut field = Field::new();
    let rng = &mut SmallRng::seed_from_u64(0);
    for id in 0..300 {
        field.set(id, Some(if id % 3 == 0 { point(rng) } else { vec![0.5; 6] }));
    }
    field.link();
    for id in 0..300 {
        field.set(id, Some(field.all[&id].1.clone()));
    }
    assert_eq!((field.vectors.entries.len(), field.vectors.waiting()), (101, 0));
    let goal = Goal::Within(0.001);
    let query = VectorQuery { field: 0, target: vec![0.5; 6], goal, ef: Some(1), epsilon: 0.0, name: None };
    let filter = Filter { estimate: None, accepts: &|id| id > 2, slots: &|| unreachable!() };
    assert_eq!(field.vectors.find(&query, &filter, &Budget::new(&|| false, 0)).unwrap().len(), 198);
}
