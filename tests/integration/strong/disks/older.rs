//! Disks that return without their latest writes.

use super::{Machines, STRONG};
use crate::running::cli::{cli, stdout_of};
use crate::running::until;

/// Three stopped nodes with 20 keys. The disk of `a` is from the time when it was the only voter.
fn with_former_sole_voter() -> Machines {
    let mut machines = Machines::new(&STRONG);
    machines.grow(&["a"]);
    machines.copy_disk("a", "early");
    machines.grow(&["b", "c"]);
    machines.write("b", "order", 20);
    assert_eq!(machines.ask("b", "WAIT 2 0"), ":2");
    machines.kill(&["a"]);
    machines.restore_disk("a", "early");
    machines
}

#[test]
fn a_former_sole_voter_gives_way_to_the_later_voters() {
    let mut machines = with_former_sole_voter();
    machines.start("a", &[]);
    let problems = machines.await_text("a", "problems", "set aside");
    assert!(problems.contains("/a/set-aside/") && problems.contains("0 keys of shard 0"), "{problems}");
    machines.await_whole();
    for id in ["a", "b", "c"] {
        assert_eq!(machines.ask(id, "DBSIZE"), ":20");
    }
    machines.erase_disk("a/set-aside");
    until("no problem", || (machines.status("a")["problems"] == serde_json::json!([])).then_some(()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn one_intact_voter_stops_an_outdated_leader_with_a_longer_log() {
    let mut machines = with_former_sole_voter();
    machines.kill(&["b", "c"]);
    machines.start("a", &[]);
    machines.write("a", "stray", 100);
    machines.start("b", &[]);
    machines.await_text("a", "problems", "older than that of `b`");
    machines.await_text("b", "problems", "keyspace recover @default` to continue with the data of `b`");

    machines.start("c", &[]);
    machines.await_whole();
    assert_eq!(machines.ask("a", "DBSIZE"), ":20");
    assert!(machines.has_set_aside("a", "stray-value"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_recovery_prefers_the_intact_voter_to_an_outdated_one() {
    let mut machines = with_former_sole_voter();
    machines.kill(&["b", "c"]);
    machines.erase_disk("c");
    machines.start("a", &[]);
    machines.write("a", "stray", 100);
    machines.start("b", &[]);
    machines.await_text("a", "problems", "older than that of `b`");
    machines.start("c", &["b"]);
    let recover = || cli(&machines.nodes["b"].main, "keyspace recover @default --yes");
    let output = until("the recovery", || Some(recover()).filter(|output| output.status.success()));
    assert!(String::from_utf8_lossy(&output.stdout).contains("from b"), "{output:?}");
    machines.await_whole();
    assert_eq!(machines.ask("a", "DBSIZE"), ":20");
    assert!(machines.has_set_aside("a", "stray-value"));
}

/// Both histories continue from the same position with an election, and the leader's log is compacted beyond the other.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn writes_that_a_restored_majority_lacks_are_served_or_set_aside() {
    let mut machines = Machines::strong(&["a", "b", "c"], &[]);
    machines.kill(&["a", "b", "c"]);
    machines.copy_disk("a", "old-a");
    machines.copy_disk("b", "old-b");
    for id in ["a", "b", "c"] {
        machines.start(id, &[]);
    }
    machines.await_whole();
    machines.write("c", "order", 20);
    assert_eq!(machines.ask("c", "WAIT 2 0"), ":2");
    for id in ["c", "a", "b"] {
        machines.stop(id);
    }
    for (id, copy) in [("a", "old-a"), ("b", "old-b")] {
        machines.restore_disk(id, copy);
        machines.start(id, &[]);
    }
    machines.await_reply("a", "DBSIZE", ":0");
    machines.write("a", "later", 100);
    for id in ["a", "b"] {
        machines.ask(id, "BGREWRITEAOF");
    }
    machines.start("c", &[]);
    machines.await_whole();
    for (prefix, holders) in [("order", &["c"][..]), ("later", &["a", "b"])] {
        let is_served = machines.ask("c", &format!("EXISTS {prefix}:0")) == ":1";
        assert!(
            is_served || holders.iter().any(|id| machines.has_set_aside(id, &format!("{prefix}-value"))),
            "{prefix}"
        );
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_voter_that_synced_more_before_a_power_cut_keeps_its_vote() {
    let mut machines = Machines::strong(&["a", "b", "c"], &[]);
    assert_eq!(machines.ask("a", "WAITAOF 1 2 0"), "[:1 :2]");
    let synced = ["a", "b"].map(|id| (machines.last_log(id), machines.last_log(id).metadata().unwrap().len()));
    machines.write("a", "order", 20);
    assert_eq!(machines.ask("a", "WAIT 2 0"), ":2");
    machines.kill(&["a", "b", "c"]);
    for (log, length) in synced {
        std::fs::File::options().write(true).open(log).unwrap().set_len(length).unwrap();
    }
    for id in ["a", "b"] {
        machines.start(id, &[]);
    }
    machines.await_reply("a", "SET later 1", "+OK");
    machines.kill(&["b"]);
    machines.start("c", &[]);
    machines.await_reply("a", "SET latest 1", "+OK");
    assert_eq!(machines.ask("c", "DBSIZE"), ":2");
    assert!(machines.has_set_aside("c", "order-value"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_former_sole_voter_of_a_keyspace_gives_way_too() {
    let mut machines = Machines::new(&[]);
    machines.grow(&["a"]);
    stdout_of(&cli(&machines.nodes["a"].main, "keyspace create orders --prefix order: --mode strong"));
    machines.copy_disk("a", "early");
    machines.grow(&["b", "c"]);
    machines.write("b", "order", 20);
    machines.kill(&["a"]);
    machines.restore_disk("a", "early");
    machines.start("a", &[]);
    machines.await_text("a", "problems", "of keyspace `orders`");
    machines.await_whole();
    assert_eq!(machines.ask("a", "EXISTS order:0 order:19"), ":2");
}

#[test]
fn logs_without_their_snapshot_are_set_aside() {
    let mut machines = Machines::strong(&["a"], &[]);
    machines.write("a", "order", 1);
    machines.kill(&["a"]);
    let files = std::fs::read_dir(machines.path("a/raft")).unwrap().map(|file| file.unwrap().path());
    for it in files.filter(|path| path.extension() == Some("snapshot".as_ref())) {
        std::fs::remove_file(it).unwrap();
    }
    machines.start("a", &[]);
    machines.await_text("a", "problems", "their snapshot is missing");
    assert!(machines.has_set_aside("a", "order-value"));
}
