//! Failure detection latency and false positives.

use super::super::*;
use super::network::{Network, address, config, name, seeds, sorted_times};

/// Time from the crash of one of `n` until every other lists it as down, sorted.
fn detection_ms(n: usize, usual: u32, loss_percent: u32, hint: bool) -> Vec<u64> {
    sorted_times(usual, |seed| {
        let mut network = Network::formed(seed, n);
        network.loss_percent = loss_percent;
        network.run(seed * 37 % 1000);
        network.crash(&name(1));
        if hint {
            network.with(&name(0), |gossip, now| gossip.suspect_hint(now, &name(1)));
        }
        let start = network.now_ms;
        let others: Vec<_> = (0..n).filter(|&i| i != 1).collect();
        while !others.iter().all(|&i| network.gossip(i).member(&name(1)).unwrap().state == MemberState::Down) {
            network.run(10);
            assert!(network.now_ms - start <= 5_000, "seed {seed}");
        }
        network.now_ms - start
    })
}

fn line(what: &str, times: &[u64]) -> String {
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    format!("{what}: median {} ms, p99 {} ms, max {} ms of {} runs", at(50), at(99), at(100), times.len())
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn large_cluster_is_introduced_within_a_second() {
    const MEMBERS: usize = 80;
    let times = sorted_times(5, |seed| {
        let mut network = Network::new(seed);
        let incarnation_of = |n: usize| config(n, &[0]).incarnation + n as u64;
        for n in 0..MEMBERS {
            network.start(GossipConfig { incarnation: incarnation_of(n), ..config(n, &[0]) });
            let members = (0..n).map(|other| (name(other), incarnation_of(other), address(other))).collect();
            network.with(&name(n), |gossip, now| gossip.introduce(now, members));
            network.run(20);
        }
        network.run_until_agreed(&(0..MEMBERS).collect::<Vec<_>>(), 1_000)
    });
    println!("{}", line("80 nodes", &times));
}

#[test]
fn a_crashed_member_is_down_everywhere_within_three_seconds() {
    for n in [2, 3, 5, 10] {
        let times = detection_ms(n, 50, 0, false);
        println!("{}", line(&format!("{n} nodes"), &times));
        assert!(*times.last().unwrap() <= 3_000);
    }
}

#[test]
fn a_crashed_member_is_down_everywhere_before_the_timeout_under_loss() {
    let times = detection_ms(5, 50, 10, false);
    println!("{}", line("5 nodes, 10% loss", &times));
}

#[test]
fn broken_link_speeds_up_detection() {
    let times = detection_ms(3, 50, 0, true);
    println!("{}", line("3 nodes, hinted", &times));
    assert!(*times.last().unwrap() <= 2_300);
}

#[test]
fn after_a_broken_link_the_dead_are_suspect_everywhere_within_600_ms() {
    let times = sorted_times(50, |seed| {
        let mut network = Network::formed(seed, 5);
        network.crash(&name(1));
        network.with(&name(0), |gossip, now| gossip.suspect_hint(now, &name(1)));
        network.run_until_agreed(&[0, 2, 3, 4], 2_000)
    });
    println!("{}", line("5 nodes, hinted, until suspect everywhere", &times));
    assert!(*times.last().unwrap() <= 600);
}

#[test]
fn broken_link_to_live_member_is_harmless() {
    for seed in 0..seeds(50) {
        let mut network = Network::formed(seed, 5);
        network.reports.clear();
        network.with(&name(0), |gossip, now| gossip.suspect_hint(now, &name(1)));
        network.run(3_000);
        assert!(network.reports.is_empty(), "{:?}", network.reports);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn no_false_failures_under_loss() {
    for seed in 0..seeds(5) {
        let mut network = Network::formed(seed, 5);
        network.loss_percent = 10;
        network.delay_ms = 0..=40;
        network.reports.clear();
        network.run(600_000);
        for n in 0..5 {
            assert_eq!(network.reported(MemberState::Down, &name(n)), 0, "seed {seed}");
        }
        let suspicions: usize = (0..5).map(|n| network.reported(MemberState::Suspect, &name(n))).sum();
        println!("seed {seed}: {suspicions} suspicions seen, none fatal");
    }
}

#[test]
fn isolation_is_detected_before_the_timeout() {
    for (n, few) in [(5, 2), (10, 1), (10, 2), (20, 1)] {
        let times = sorted_times(20, |seed| {
            let mut network = Network::formed(seed, n);
            let (these, those): (Vec<_>, Vec<_>) = (0..n).partition(|&i| i < few);
            network.cut_between(&these, &those);
            network.run_until_agreed(&these, 30_000);
            network.run_until_agreed(&those, 30_000);
            network.now_ms - network.cut_at_ms
        });
        assert!(*times.last().unwrap() <= 5_000);
        println!("{}", line(&format!("{few} of {n} cut off"), &times));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn idle_traffic_is_low() {
    for n in [5, 50] {
        let mut network = Network::formed(1, n);
        println!("{n} nodes, started within {} ms, agreed after {} ms", n * 500, network.now_ms - 2_000);
        network.run(10_000);
        network.bytes_sent = 0;
        network.run(60_000);
        let bytes_per_s = network.bytes_sent / 60 / n as u64;
        println!("{n} nodes: {bytes_per_s} bytes sent a second by each");
        assert!(bytes_per_s < 2_000);
    }
}
