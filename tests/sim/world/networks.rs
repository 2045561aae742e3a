//! The `networks` scenario: partial meshes, outbound-only nodes, relays that crash, and long delays.

use std::time::Duration;

use super::faults::name;
use super::history::Event;
use super::rng::SimRng;
use super::run::Run;
use super::scenario::{Fault, Plan};

/// A relay must be in use this long after a link breaks, with the default `--max-round-trip`.
const RELAYED_WITHIN_MS: u64 = 3_000;
/// How long the cluster has to work without errors after each change.
const CALM_MS: u64 = 3_000;

impl Plan {
    pub(super) fn networks(&mut self, seed: u64, rng: &mut SimRng) {
        match seed % 8 {
            2 => self.collections(rng),
            3 => self.strong(rng),
            4 => self.transactions(seed, rng),
            5 => self.objects(rng),
            6 => self.jobs(rng),
            _ => self.nodes = rng.pick(&[3, 3, 4, 5]),
        }
        (self.faults, self.joiners, self.has_dead_seed) = (Vec::new(), 0, Default::default());
        (self.tick_ms, self.pace_ms) = (5, 80);
        // The first node bootstraps the cluster, and reaches every other until it crashes.
        let order = rng.permutation(self.nodes);
        let (hub, others) = (order[0], &order[1..]);
        self.starts_ms = std::array::from_fn(|n| if n == hub { 0 } else { rng.range(1..1_000) });
        self.seeds = std::array::from_fn(|n| if n == hub { Vec::new() } else { vec![hub] });
        self.outbound_only = others.iter().copied().take(rng.pick(&[0, 0, 1, 2])).collect();
        // A relayed path has two links.
        let bound_ms = rng.pick(&[100, 100, 150, 300]);
        let is_full_mesh = bound_ms > 100 && self.outbound_only.len() < 2 && rng.chance(40);
        let delay_ms = if is_full_mesh { bound_ms / 2 } else { bound_ms / 4 } - self.tick_ms;
        self.distance = (bound_ms > 100).then_some((Duration::from_millis(delay_ms), Duration::from_millis(bound_ms)));

        let pairs = others.iter().flat_map(|a| others.iter().map(|b| (*a, *b))).filter(|(a, b)| a < b && !is_full_mesh);
        let directions = |(a, b)| [vec![], vec![(a, b)], vec![(b, a)], vec![(a, b), (b, a)], vec![(a, b), (b, a)]];
        let cut: Vec<_> = pairs.flat_map(|pair| directions(pair)[rng.range(0..5) as usize].clone()).collect();
        let mut at = rng.range(500..2_000);
        self.faults.push((at, Fault::Cut(cut.clone())));
        at += RELAYED_WITHIN_MS + (bound_ms - 100) * 20;
        // The return to direct paths must not fail a request either.
        let heals = rng.chance(40);
        self.faults.push((at, Fault::ExpectNoErrors(CALM_MS * if heals { 3 } else { 1 })));
        at += CALM_MS;
        if heals {
            self.faults.push((at, Fault::Uncut(cut)));
            at += 2 * CALM_MS;
        }
        let victim = if rng.chance(60) { hub } else { rng.pick(others) };
        self.faults.push((at, if rng.chance(50) { Fault::Crash(victim) } else { Fault::PowerOff(victim) }));
        at += rng.range(300..6_000);
        self.faults.push((at, Fault::Start(victim, false)));
        self.load_ms = at + 4_000;
    }
}

impl Run {
    /// Delays the links between nodes, if the plan has distant sites.
    pub(super) fn spread_out(&mut self) {
        let Some((delay, _)) = self.plan.distance else { return };
        for a in 0..self.hosts.len() {
            for b in 0..a {
                self.sim.set_link_latency(name(a), name(b), delay);
            }
        }
    }

    pub(super) fn check_calm_periods(&mut self, events: &[Event]) {
        let is_calm = |event: &&Event| {
            let times = [event.start_us, event.end_us].map(Duration::from_micros);
            self.calm.iter().any(|period| times.iter().all(|time| period.contains(time)))
        };
        let failed = events.iter().filter(is_calm).find(|event| !event.is_done());
        self.failures.extend(failed.map(|event| format!("paths: an operation failed although all were up: {event:?}")));
    }
}
