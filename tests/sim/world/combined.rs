//! Generates schedules of overlapping faults that always include a membership change.
//!
//! Schedules stay within the fault model: one node loses its memory at a time ([`Fault::CrashIfHealthy`]), and operators
//! forget only dead members.

use std::time::Duration;

use super::cluster::NODES;
use super::rng::SimRng;
use super::scenario::{Fault, Plan};

/// Faults are scheduled to start before this time.
pub(super) const FAULT_START_MS_MAX: u64 = 16_000;
/// Typical duration of a fault.
const FAULT_DURATION_MS: std::ops::Range<u64> = 500..12_000;
/// The longest pause of a node.
const PAUSE_MS_MAX: u64 = 60_000;
/// Maximum skew between wall clocks, just below the limit that nodes tolerate.
const SKEW_MS_MAX: u64 = 450;
/// How far a wall clock jumps.
pub(super) const JUMP_MS: i64 = 3_600_000;

impl Plan {
    /// Generates the `combined` schedule.
    pub(super) fn combine(&mut self, seed: u64, rng: &mut SimRng) {
        self.joiners = rng.range(0..3) as usize;
        self.tick_ms = rng.pick(&[1, 2, 5, 5, 10, 10]);
        self.pace_ms = rng.range(60..160);
        if rng.chance(30) {
            self.outbox_bytes_max = rng.range(1..2_000) as usize;
        }
        for n in 0..NODES {
            self.faults.push((0, Fault::Skew(n, rng.range(0..SKEW_MS_MAX) as i64)));
        }
        for n in NODES..NODES + self.joiners {
            self.faults.push((rng.range(500..FAULT_START_MS_MAX), Fault::Start(n, false)));
        }
        for _ in 0..rng.range(1..3) {
            self.change_membership(rng);
        }
        if rng.chance(60) {
            self.leaves(rng);
        }
        if rng.chance(40) {
            let n = rng.range(0..NODES as u64) as usize;
            self.faults.push((rng.range(500..FAULT_START_MS_MAX), Fault::Reweigh(n, rng.pick(&[1, 2, 3]))));
        }
        for _ in 0..rng.range(2..6) {
            self.add_fault(rng);
        }
        self.cancel_leaves(&mut SimRng::new(seed, "stays"));
        self.change_copies(&mut SimRng::new(seed, "copies"));
        self.add_gateway(&mut SimRng::new(seed, "gateways"));
        self.suspend(&mut SimRng::new(seed, "suspends"));
        self.forget_soon(&mut SimRng::new(seed, "forgets"));
        let last = self.faults.iter().map(|(at, _)| *at).max().unwrap_or_default();
        self.load_ms = last.max(FAULT_START_MS_MAX) + 2_000;
        self.faults.push((self.load_ms - 1_000, Fault::Recover));
    }

    /// One or two nodes leave gracefully at about the same time. Some crash while leaving, and some rejoin.
    pub(super) fn leaves(&mut self, rng: &mut SimRng) {
        let at = rng.range(500..FAULT_START_MS_MAX);
        for n in rng.permutation(NODES).into_iter().take(rng.range(1..3) as usize) {
            let at = at + rng.range(0..2_000);
            self.faults.push((at, Fault::Leave(n)));
            if rng.chance(25) {
                self.faults.push((at + rng.range(100..4_000), Fault::CrashIfHealthy(n)));
            }
            if rng.chance(40) {
                self.faults.push((at + rng.range(4_000..12_000), Fault::Start(n, rng.chance(30))));
            }
        }
    }

    /// Cancels a third of the leaves.
    fn cancel_leaves(&mut self, rng: &mut SimRng) {
        let leaves = self.faults.iter().filter_map(|(at, fault)| match fault {
            Fault::Leave(n) => Some((*at, *n)),
            _ => None,
        });
        let leaves: Vec<(u64, usize)> = leaves.collect();
        for (at, n) in leaves {
            if rng.chance(33) {
                self.faults.push((at + rng.range(200..5_000), Fault::Stay(n)));
            }
        }
    }

    /// In a fifth of the runs a machine is suspended, and its clock with it.
    fn suspend(&mut self, rng: &mut SimRng) {
        if rng.chance(20) {
            let (n, at) = (rng.range(0..NODES as u64) as usize, rng.range(500..FAULT_START_MS_MAX));
            self.faults.extend([(at, Fault::Suspend(n)), (at + rng.range(FAULT_DURATION_MS), Fault::Thaw(n))]);
            // The resumed node computes expiry times from its stale clock until it hears from a peer.
            self.clocks_agree = false;
        }
    }

    /// In a sixth of the runs, sets `forget_after` to a few seconds and isolates a live node for longer than that.
    fn forget_soon(&mut self, rng: &mut SimRng) {
        if rng.chance(16) {
            self.forget_after = Some(Duration::from_millis(rng.range(5_500..9_000)));
            // Periodic repair is needed: some replicas accept the isolated node's writes at `one`, while others reject
            // them as older than their GC watermark.
            self.periodic_repair = true;
            let (n, at) = (rng.range(0..NODES as u64) as usize, rng.range(500..FAULT_START_MS_MAX));
            let links =
                (0..NODES + self.joiners).filter(|other| *other != n).flat_map(|other| [(n, other), (other, n)]);
            let links: Vec<_> = links.collect();
            self.faults
                .extend([(at, Fault::Cut(links.clone())), (at + rng.range(10_000..20_000), Fault::Uncut(links))]);
        }
    }

    /// A node crashes and restarts with a new weight or a new ID. The old ID may be forgotten soon afterwards.
    fn change_membership(&mut self, rng: &mut SimRng) {
        let n = rng.range(0..NODES as u64) as usize;
        let at = rng.range(500..FAULT_START_MS_MAX);
        let back = at + rng.range(200..8_000);
        self.faults.push((at, Fault::CrashIfHealthy(n)));
        match rng.range(0..3) {
            0 => {
                // At least four members keep a nonzero weight, so that three replicas fit on live nodes.
                self.faults.push((at, Fault::Weigh(n, rng.pick(&[1, 2, 3]))));
                self.faults.push((back, Fault::Start(n, false)));
            }
            1 => {
                self.faults.push((back, Fault::Start(n, true)));
                self.faults.push((back + rng.range(0..6_000), Fault::Forget));
            }
            _ => self.faults.push((back, Fault::Start(n, true))),
        }
    }

    fn add_fault(&mut self, rng: &mut SimRng) {
        let n = rng.range(0..NODES as u64) as usize;
        let others = rng.permutation(NODES + self.joiners);
        let others: Vec<usize> = others.into_iter().filter(|other| *other != n).collect();
        let at = rng.range(500..FAULT_START_MS_MAX);
        let end = at + rng.range(FAULT_DURATION_MS);
        let faults = &mut self.faults;
        match rng.range(0..9) {
            0 => faults.extend([(at, Fault::CrashIfHealthy(n)), (end, Fault::Start(n, false))]),
            1 => {
                let end = if rng.chance(5) { at + rng.range(FAULT_DURATION_MS.end..PAUSE_MS_MAX) } else { end };
                faults.extend([(at, Fault::Freeze(n)), (end, Fault::Thaw(n))]);
            }
            2 => {
                let away = if rng.chance(50) { vec![n] } else { vec![n, others[0]] };
                let rest = others.iter().filter(|other| !away.contains(other));
                let links: Vec<_> = rest.flat_map(|to| away.iter().flat_map(|a| [(*a, *to), (*to, *a)])).collect();
                faults.extend([(at, Fault::Cut(links.clone())), (end, Fault::Uncut(links))]);
            }
            3 => {
                let towards = rng.chance(50);
                let ends = &others[..rng.range(1..4) as usize];
                let links: Vec<_> = ends.iter().map(|o| if towards { (*o, n) } else { (n, *o) }).collect();
                faults.extend([(at, Fault::Cut(links.clone())), (end, Fault::Uncut(links))]);
            }
            4 => {
                let links = vec![(n, others[0]), (others[0], n), (n, others[1]), (others[1], n)];
                let mut at = at;
                for _ in 0..rng.range(3..10) {
                    faults.push((at, Fault::Cut(links.clone())));
                    at += rng.range(100..1_500);
                    faults.push((at, Fault::Uncut(links.clone())));
                    at += rng.range(100..1_500);
                }
            }
            5 => faults.extend([(at, Fault::LoseDatagrams(rng.range(20..300))), (end, Fault::LoseDatagrams(0))]),
            6 => faults.extend([(at, Fault::Break(rng.range(2..20))), (end, Fault::Break(0))]),
            7 => faults.extend([(at, Fault::Latency(rng.range(5..80))), (end, Fault::Latency(3))]),
            _ => faults.extend([(at, Fault::Slow(n, rng.range(20..400))), (end, Fault::Slow(n, 1))]),
        }
    }

    /// A node restarts with its clock an hour ahead or behind, then again with the correct time. Other nodes join and
    /// leave meanwhile.
    pub(super) fn clocks(&mut self, rng: &mut SimRng) {
        let n = rng.range(0..NODES as u64) as usize;
        let jump = if rng.chance(50) { JUMP_MS } else { -JUMP_MS };
        let fresh = rng.chance(50);
        self.tick_ms = rng.pick(&[2, 5]);
        self.faults.extend([
            (2_000, Fault::CrashIfHealthy(n)),
            (2_500, Fault::Skew(n, jump)),
            (4_000, Fault::Start(n, fresh)),
            (20_000, Fault::CrashIfHealthy(n)),
            (20_000, Fault::Skew(n, 0)),
            (22_000, Fault::Start(n, rng.chance(50))),
        ]);
        self.joiners = rng.range(0..2) as usize;
        for n in NODES..NODES + self.joiners {
            self.faults.push((rng.range(500..FAULT_START_MS_MAX), Fault::Start(n, false)));
        }
        if rng.chance(50) {
            self.leaves(rng);
        }
        let last = self.faults.iter().map(|(at, _)| *at).max().unwrap_or_default();
        self.load_ms = last + 4_000;
        self.faults.push((last + 2_000, Fault::Recover));
        self.clocks_agree = false;
    }
}
