//! `CLIENT TRACKING`, `MONITOR` and command statistics.

use crate::commands::blocking::cluster;
use crate::running::{Client, Node, until};

const ALL: &str = "[invalidate _]";

pub(crate) fn tracker(node: &Node, options: &str) -> Client {
    let mut client = Client::of(&node.main);
    client.ask("HELLO 3");
    assert_eq!(client.ask(&format!("CLIENT TRACKING ON {options}")), "+OK");
    client
}

/// Runs a command and skips the invalidations that precede its reply.
pub(crate) fn read(client: &mut Client, command: &str) -> String {
    client.send(&[command]);
    std::iter::repeat_with(|| client.reply()).find(|reply| !reply.starts_with("[invalidate")).expect("a reply")
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_change_through_any_node_invalidates() {
    let nodes = cluster();
    let mut client = tracker(&nodes[0], "");
    let script = "EVAL \"redis.call('set', KEYS[1], 1)\" 1 #";
    let writes = ["SET # 1", "INCR #", "HSET # f v", "RPUSH # x", "MSET other 1 # 1", "SETBIT # 9 1", script];
    for (n, level) in ["one", "quorum", "all"].into_iter().enumerate() {
        let (mut writer, select) = (Client::at(&nodes[n].main, level), format!("SELECT {n}"));
        assert_eq!([writer.ask(&select), read(&mut client, &select)], ["+OK"; 2]);
        for (k, write) in writes.iter().enumerate() {
            let key = format!("k{n}{k}");
            for write in [write, "EXPIRE # 1000", "DEL #"] {
                read(&mut client, &format!("TYPE {key}"));
                assert!(!writer.ask(&write.replace('#', &key)).starts_with('-'), "{write}");
                // A busy machine can cause a failover.
                assert!([&format!("[invalidate [{key}]]"), ALL].contains(&client.reply().as_str()), "{write}");
            }
        }
        for (write, removal) in [("SET k 1 PX 200", "PING"), ("SET k 1", "FLUSHDB"), ("SET k 1", "FLUSHALL")] {
            writer.ask(write);
            while read(&mut client, "GET k") == "1" {
                writer.ask(removal);
                assert!(client.reply().starts_with("[invalidate"));
            }
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_cache_reaches_the_last_value_and_is_cleared_by_a_failure() {
    let nodes = cluster();
    let mut client = tracker(&nodes[0], "");
    for key in ["a", "b", "c", "d"] {
        let mut writer = Client::of(&nodes[1].main);
        let writes = std::thread::spawn(move || {
            for n in 1..=200 {
                writer.ask(&format!("SET {key} {n}"));
            }
        });
        while read(&mut client, &format!("GET {key}")) != "200" {
            assert!(client.reply().starts_with("[invalidate"));
        }
        writes.join().unwrap();
    }
    nodes[2].signal("KILL");
    while client.reply() != ALL {}
    let mut writer = Client::of(&nodes[1].main);
    for key in ["a", "b", "c", "d"] {
        until("single keys are invalidated again", || {
            read(&mut client, &format!("GET {key}"));
            (writer.ask(&format!("SET {key} 0")) == "+OK" && client.reply() == format!("[invalidate [{key}]]"))
                .then_some(())
        });
    }
}

#[test]
fn modes_select_the_keys() {
    let node = Node::start(&["0", "--threads", "1"]);
    let mut writer = Client::of(&node.main);
    writer.ask("GET a");
    for (options, commands) in [
        ("", &["GET b"][..]),
        ("OPTIN", &["CLIENT CACHING YES", "GET b", "GET a"]),
        ("OPTIN", &["CLIENT CACHING YES", "MULTI", "GET c", "GET b", "EXEC", "GET a"]),
        ("OPTOUT", &["CLIENT CACHING NO", "GET a", "GET b"]),
        ("BCAST PREFIX b PREFIX c", &["GET a"]),
        ("NOLOOP", &["MGET b c", "SET c 1", "SET b 2 NX GET", "SETNX b 3"]),
        ("BCAST NOLOOP PREFIX b", &["SET b1 1", "HSET b2 f v", "HSET b2 f v"]),
    ] {
        let mut client = tracker(&node, options);
        assert!(client.pipeline(commands).iter().all(|reply| !reply.starts_with('-')), "{options}");
        writer.pipeline(&["SET a 1", "SET b 1"]);
        assert_eq!([client.reply(), client.ask("PING")], ["[invalidate [b]]", "+PONG"], "{options}");
        assert_eq!(client.pipeline(&["RESET", "CLIENT GETREDIR"])[1], ":-1");
    }
    let mut client = tracker(&node, "");
    assert_eq!([client.ask("GET b"), client.ask("SET b 2"), client.ask("GET b")], ["1", "+OK", "[invalidate [b]]"]);
    assert_eq!(client.reply(), "2");
    assert_eq!(writer.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), "+OK");
    assert_eq!(client.reply(), "[invalidate [b]]");
}

#[test]
fn redirects_reach_a_resp2_subscriber() {
    let node = Node::start(&["0", "--threads", "2"]);
    let (mut target, mut writer) = (Client::of(&node.main), Client::of(&node.main));
    let id = target.pipeline(&["CLIENT ID", "GET k", "SUBSCRIBE __redis__:invalidate"])[0][1..].to_owned();
    for options in ["REDIRECT 999", "PREFIX a", "BCAST OPTIN", "OPTIN OPTOUT", "BCAST PREFIX a PREFIX ab"] {
        assert!(writer.ask(&format!("CLIENT TRACKING ON {options}")).starts_with("-ERR"), "{options}");
    }
    let mut client = tracker(&node, &format!("BCAST PREFIX k REDIRECT {id}"));
    assert_eq!(client.ask("CLIENT TRACKINGINFO"), format!("[flags [on bcast] redirect :{id} prefixes [k]]"));
    writer.ask("SET k 1");
    assert_eq!(target.reply(), "[message __redis__:invalidate [k]]");
    drop(target);
    until("the redirect breaks", || client.ask("CLIENT TRACKINGINFO").contains("broken_redirect").then_some(()));
    writer.ask("SET k 2");
    assert_eq!(client.reply(), format!("[tracking-redir-broken :{id}]"));
}

#[test]
fn commands_are_monitored_and_counted() {
    let node = Node::start(&["0", "--threads", "2"]);
    let (mut monitor, mut client) = (Client::of(&node.main), Client::of(&node.main));
    assert_eq!(monitor.ask("MONITOR"), "+OK");
    client.pipeline(&["AUTH secret", "CONFIG RESETSTAT", r#"SET k "a\r\n'""#, "INCR k", "INCR", "LLEN k"]);
    for end in [r#"] "AUTH" "(redacted)""#, r#"] "SET" "k" "a\r\n'""#, r#"] "INCR" "k""#] {
        assert!(monitor.reply().ends_with(end), "{end}");
    }
    assert_eq!(
        client.ask("INFO errorstats"),
        "# Errorstats\r\nerrorstat_ERR:count=2\r\nerrorstat_WRONGTYPE:count=1\r\n"
    );
    let stats = client.ask("INFO commandstats");
    let incr = stats.lines().find(|line| line.starts_with("cmdstat_incr:calls=1,")).expect(&stats);
    assert!(incr.ends_with(",rejected_calls=1,failed_calls=1"), "{incr}");
    assert_eq!(client.ask("ROLE"), "[master :0 []]");
    assert!(client.ask("LASTSAVE")[1..].parse::<u64>().unwrap() > 1_700_000_000);
}
