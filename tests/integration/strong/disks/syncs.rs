//! `--fsync`, `SAVE` and the disk status of Raft logs, with syncs that fail or hang.

use std::process::Command;

use super::{Machines, STRONG};
use crate::running::until;

fn with_faulty_syncs(fsync: &'static str) -> Machines {
    let mut machines = Machines::new(&[STRONG, ["--fsync", fsync]].concat());
    let library = machines.path("syncs.so");
    let compile = ["-shared", "-fPIC", "tests/integration/strong/disks/syncs.c", "-o", &library];
    assert!(Command::new("cc").args(compile).status().expect("a C compiler").success());
    machines.env = vec![("LD_PRELOAD", library), ("SYNCS", machines.path(""))];
    machines.grow(&["a"]);
    machines
}

#[test]
fn a_log_whose_sync_has_failed_is_replaced() {
    let mut machines = with_faulty_syncs("always");
    machines.write("a", "early", 2);
    let log = machines.last_log("a");
    std::fs::write(machines.path("fail"), "").unwrap();
    machines.await_reply("a", "SET again 1", "+OK");
    // The failed pages would read as zeros after a restart of the machine.
    assert!(!log.exists());
    assert!(machines.nodes["a"].http("GET", "/metrics").1.contains("\ntrellis_disk_errors_total 1\n"));
    machines.write("a", "late", 2);
    machines.kill(&["a"]);
    machines.start("a", &[]);
    assert_eq!(machines.ask("a", "DBSIZE"), ":5");
}

#[test]
fn the_status_counts_unsynced_bytes_and_save_syncs_them() {
    let machines = with_faulty_syncs("os");
    assert_eq!(machines.ask("a", &format!("SET large {}", "x".repeat(50_000))), "+OK");
    let unsynced = || machines.status("a")["disk"]["unsynced_bytes"].as_u64().unwrap();
    assert!(unsynced() > 50_000);
    assert_eq!(machines.ask("a", "SAVE"), "+OK");
    assert!(unsynced() < 1_000);

    for (request, failure) in [("SAVE", "-ERR cannot sync"), ("WAITAOF 1 0 0", "[:0 :0]")] {
        machines.await_reply("a", "SET small 1", "+OK");
        machines.write("a", "more", 1);
        std::fs::write(machines.path("fail"), "").unwrap();
        assert!(machines.ask("a", request).starts_with(failure), "{request}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn writes_stop_while_syncs_hang() {
    let machines = with_faulty_syncs("everysec");
    std::fs::write(machines.path("hang"), "").unwrap();
    until("a refused write", || machines.ask("a", "INCR count").starts_with("-NOQUORUM").then_some(()));
    machines.await_text("a", "not_ready", "the disk is not responding");
    assert!(machines.status("a")["disk"]["lag_ms"].as_u64() > Some(2_000));
    std::fs::remove_file(machines.path("hang")).unwrap();
    machines.await_reply("a", "SET count 0", "+OK");
    assert!(machines.is_ready("a"));
}
