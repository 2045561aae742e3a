//! A copy of a disk, or a second process with one ID, does not replace the running node.

use super::{Machines, STRONG};
use crate::running::{Node, command, refused, until};

fn assert_refused(args: &[&str], reason: &str) {
    let output = refused(args);
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && output.stdout.is_empty() && log.contains(reason), "{output:?}");
}

#[test]
fn a_copy_stays_refused_until_the_operator_allows_it() {
    for options in [&STRONG[..], &[]] {
        let mut machines = Machines::new(options);
        machines.grow(&["a"]);
        machines.write("a", "order", 3);
        machines.copy_disk("a", "copy");
        let copy = machines.path("copy");
        let allowed = ["0", "--data-dir", &copy, "--allow-copied-data-dir"];
        assert_refused(&allowed[..3], &format!("at {}, and it started first", machines.addresses["a"]));
        assert_refused(&allowed, "it is a copy");
        assert_eq!(machines.ask("a", "DBSIZE"), ":3");

        machines.kill(&["a"]);
        assert_refused(&allowed[..3], "--allow-copied-data-dir");
        assert_eq!(command(&Node::start(&allowed), "DBSIZE"), ":3");
        assert_eq!(command(&Node::start(&allowed[..3]), "DBSIZE"), ":3");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_node_moves_once_its_process_is_gone_and_members_then_vouch_for_it() {
    let mut machines = Machines::strong(&["a", "b", "c"], &[]);
    machines.write("a", "order", 3);
    machines.copy_disk("c", "copy");
    machines.kill(&["c"]);
    machines.addresses.remove("c");
    machines.start("c", &[]);
    machines.await_whole();
    assert_refused(&["0", "--data-dir", &machines.path("copy")], &machines.addresses["c"]);
    assert_refused(&["0", &machines.addresses["a"], "--node-id", "c"], "another process uses this node's id");
    machines.await_whole();
    assert_eq!(machines.ask("c", "DBSIZE"), ":3");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_copy_yields_when_the_paused_original_resumes() {
    let mut machines = Machines::strong(&["a", "b", "c"], &[]);
    // The node restarts with its arguments, so they must name its port.
    machines.stop("c");
    machines.start("c", &[]);
    machines.await_whole();
    machines.write("a", "order", 3);
    machines.copy_disk("c", "copy");
    machines.nodes["c"].signal("STOP");
    let mut copy = Node::start(&["0", "--data-dir", &machines.path("copy")]);
    let address_of_c = || {
        let members = machines.status("a")["members"].as_array().cloned().unwrap_or_default();
        members
            .into_iter()
            .find(|member| member["id"] == "c" && member["state"] == "alive")
            .map(|it| it["address"].clone())
    };
    until("the copy to take over", || address_of_c().filter(|address| *address == copy.main));
    machines.nodes["c"].expect_restart();
    machines.nodes["c"].signal("CONT");
    assert_eq!(copy.wait().0, Some(1));
    assert!(copy.log().contains("it is a copy"));
    until("the original to return", || address_of_c().filter(|address| *address == machines.addresses["c"]));
    until("three voters", || (machines.status("a")["safe_to_stop"] == true).then_some(()));
    assert_eq!(machines.ask("c", "DBSIZE"), ":3");
}
