//! Status says how many failures the voters tolerate, and no automatic step lowers that.

use serde_json::{Value as Json, json};

use super::Machines;
use crate::running::cli::cli;
use crate::running::until;

fn roles(status: &Json) -> Vec<&str> {
    let mut roles = Vec::from_iter(status["members"].as_array().unwrap().iter().filter_map(|it| it["role"].as_str()));
    roles.sort_unstable();
    roles
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_voter_that_nothing_replaces_is_not_forgotten() {
    let mut machines = Machines::strong(&["a", "b", "c"], &["--failure-timeout", "2s", "--forget-after", "3s"]);
    machines.write("a", "order", 1);
    assert_eq!(machines.status("a")["failures_tolerated"], 1);
    machines.kill(&["c"]);
    let uptime_ms = || machines.status("a")["uptime_ms"].as_u64().unwrap();
    let forgotten_by_ms = uptime_ms() + 9_000;
    until("--forget-after to pass", || (uptime_ms() > forgotten_by_ms).then_some(()));
    let status = machines.status("a");
    assert_eq!((roles(&status), &status["failures_tolerated"]), (vec!["leader", "voter", "voter"], &json!(0)));

    machines.kill(&["b"]);
    machines.start("c", &[]);
    machines.await_reply("a", "GET order:0", "order-value");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn one_of_two_voters_is_not_safe_to_stop() {
    let mut machines = Machines::strong(&["a", "b", "c"], &[]);
    machines.kill(&["c"]);
    until("forget", || cli(&machines.nodes["a"].main, "forget c").status.success().then_some(()));
    assert!(machines.await_text("b", "not_safe_to_stop", "only two voters").contains("add a third"));
    assert_eq!(machines.status("b")["safe_to_stop"], false);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn five_members_with_three_voters_are_told_that_more_could_vote() {
    let machines = Machines::strong(&["a", "b", "c", "d", "e"], &[]);
    for id in ["a", "e"] {
        machines.await_text(id, "warnings", "--replication-factor 5 on every node would raise it to 2");
        let status = machines.status(id);
        assert_eq!(roles(&status), ["leader", "spare", "spare", "voter", "voter"]);
        assert_eq!(status["failures_tolerated"], 1);
    }
}
