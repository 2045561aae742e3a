//! Tests of administrative, cluster and unsupported commands. Expected errors come from `redis-server` 7.0.15.

use super::*;
use crate::base::slot::Slot;
use crate::commands::session::control::{KillFilter, Pause, Replies};
use crate::commands::session::slowlog::SlowLogCommand;
use crate::commands::session::topology::ClusterQuery;

#[test]
fn parses_cluster_queries() {
    for (line, ask) in [
        ("CLUSTER SLOTS", ClusterQuery::Slots),
        ("cluster shards", ClusterQuery::Shards),
        ("CLUSTER NODES", ClusterQuery::Nodes),
        ("CLUSTER INFO", ClusterQuery::Info),
        ("CLUSTER MYID", ClusterQuery::MyId),
        ("CLUSTER MYSHARDID", ClusterQuery::MyShardId),
        ("CLUSTER LINKS", ClusterQuery::Links),
        ("CLUSTER REPLICAS x", ClusterQuery::Replicas("x".into())),
        ("CLUSTER SLAVES x", ClusterQuery::Replicas("x".into())),
        ("CLUSTER COUNT-FAILURE-REPORTS x", ClusterQuery::FailureReports("x".into())),
    ] {
        assert_eq!(session(line), SessionCommand::Cluster(ask), "{line}");
    }
    assert_eq!(answer("CLUSTER KEYSLOT {foo}bar", Wire::Resp2), ":12182\r\n");
    for line in ["READONLY", "READWRITE", "ASKING"] {
        assert_eq!(answer(line, Wire::Resp3), "+OK\r\n");
    }
    assert_eq!(request("CLUSTER COUNTKEYSINSLOT 16383"), Request::Cluster(ClusterOp::CountInSlot(Slot(16383))));
    let keys = ClusterOp::KeysInSlot { slot: Slot(0), count: 7 };
    assert_eq!(request("CLUSTER GETKEYSINSLOT 0 7"), Request::Cluster(keys));
}

#[test]
fn errors_about_the_cluster_are_those_of_redis() {
    let by_hand = |name: &str| {
        format!("ERR CLUSTER {name} is not supported: members join by naming a seed and slots follow them")
    };
    expect_errors(&[
        ("CLUSTER", "ERR wrong number of arguments for 'cluster' command"),
        ("CLUSTER FOO", "ERR unknown subcommand 'FOO'. Try CLUSTER HELP."),
        ("CLUSTER SLOTS x", "ERR wrong number of arguments for 'cluster|slots' command"),
        ("CLUSTER KEYSLOT", "ERR wrong number of arguments for 'cluster|keyslot' command"),
        ("CLUSTER COUNTKEYSINSLOT 16384", "ERR Invalid slot"),
        ("CLUSTER COUNTKEYSINSLOT -1", "ERR Invalid slot"),
        ("CLUSTER COUNTKEYSINSLOT x", INTEGER),
        ("CLUSTER GETKEYSINSLOT 5 -1", "ERR Invalid slot or number of keys"),
        ("CLUSTER GETKEYSINSLOT 16384 1", "ERR Invalid slot or number of keys"),
        ("CLUSTER GETKEYSINSLOT x x", INTEGER),
        ("CLUSTER SETSLOT 1", "ERR wrong number of arguments for 'cluster|setslot' command"),
        ("cluster addslots 1", &by_hand("ADDSLOTS")),
        ("CLUSTER RESET", &by_hand("RESET")),
        ("CLUSTER FORGET x", &by_hand("FORGET")),
    ]);
}

#[test]
fn clients_are_killed_paused_and_muted_by_the_arguments_of_redis() {
    let filter = KillFilter { skip_me: true, ..KillFilter::default() };
    for (line, expected) in [
        (
            "CLIENT KILL 1.2.3.4:5",
            KillFilter { addr: Some("1.2.3.4:5".into()), by_address: true, ..KillFilter::default() },
        ),
        ("CLIENT KILL ID 7 SKIPME no", KillFilter { id: Some(7), skip_me: false, ..filter.clone() }),
        (
            "CLIENT KILL ADDR x laddr y",
            KillFilter { addr: Some("x".into()), laddr: Some("y".into()), ..filter.clone() },
        ),
        (
            "CLIENT KILL TYPE normal USER ada",
            KillFilter { kind: Some(ClientKind::Normal), user: Some("ada".into()), ..filter.clone() },
        ),
        ("CLIENT KILL TYPE pubsub", KillFilter { kind: Some(ClientKind::PubSub), ..filter.clone() }),
        ("CLIENT KILL SKIPME yes", filter.clone()),
    ] {
        assert_eq!(session(line), SessionCommand::ClientKill(expected), "{line}");
    }
    for (line, timeout_ms, writes_only) in
        [("CLIENT PAUSE 5", 5, false), ("CLIENT PAUSE 0 write", 0, true), ("CLIENT PAUSE 1 ALL", 1, false)]
    {
        assert_eq!(session(line), SessionCommand::ClientPause(Pause { timeout_ms, writes_only }), "{line}");
    }
    assert_eq!(session("CLIENT UNPAUSE"), SessionCommand::ClientUnpause);
    for (line, replies) in
        [("CLIENT REPLY on", Replies::On), ("CLIENT REPLY OFF", Replies::Off), ("CLIENT REPLY skip", Replies::SkipNext)]
    {
        assert_eq!(session(line), SessionCommand::ClientReply(replies), "{line}");
    }
    for (line, reply) in
        [("CLIENT NO-EVICT on", "+OK\r\n"), ("CLIENT UNBLOCK 1", ":0\r\n"), ("CLIENT UNBLOCK 1 error", ":0\r\n")]
    {
        assert_eq!(answer(line, Wire::Resp3), reply, "{line}");
    }
}

#[test]
fn errors_about_clients_are_those_of_redis() {
    let unfit =
        |name: &str| format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLIENT HELP.");
    expect_errors(&[
        ("CLIENT KILL", "ERR wrong number of arguments for 'client|kill' command"),
        ("CLIENT KILL ID x", "ERR client-id should be greater than 0"),
        ("CLIENT KILL ID 0", "ERR client-id should be greater than 0"),
        ("CLIENT KILL ID -1", "ERR client-id should be greater than 0"),
        ("CLIENT KILL TYPE foo", "ERR Unknown client type 'foo'"),
        ("CLIENT KILL SKIPME maybe", SYNTAX),
        ("CLIENT KILL FOO x", SYNTAX),
        ("CLIENT KILL ID 1 FOO", SYNTAX),
        ("CLIENT PAUSE", "ERR wrong number of arguments for 'client|pause' command"),
        ("CLIENT PAUSE x", "ERR timeout is not an integer or out of range"),
        ("CLIENT PAUSE -1", "ERR timeout is negative"),
        ("CLIENT PAUSE 1 FOO", "ERR CLIENT PAUSE mode must be WRITE or ALL"),
        ("CLIENT PAUSE 1 ALL x", &unfit("PAUSE")),
        ("CLIENT UNPAUSE x", "ERR wrong number of arguments for 'client|unpause' command"),
        ("CLIENT REPLY foo", SYNTAX),
        ("CLIENT NO-EVICT x", SYNTAX),
        ("CLIENT TRACKING x", SYNTAX),
        ("CLIENT TRACKING on foo", SYNTAX),
        ("CLIENT TRACKING off FOO", SYNTAX),
        ("CLIENT TRACKING on REDIRECT x", INTEGER),
        ("CLIENT UNBLOCK x", INTEGER),
        ("CLIENT UNBLOCK 1 FOO", "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        ("CLIENT UNBLOCK 1 ERROR x", &unfit("UNBLOCK")),
        ("CLIENT NO-TOUCH maybe", "ERR syntax error"),
    ]);
}

#[test]
fn no_command_tells_clients_to_add_up_the_answers_of_all_nodes() {
    for line in ["dbsize", "keys", "scan", "randomkey", "flushall"] {
        let info = answer(&format!("COMMAND INFO {line}"), Wire::Resp2);
        assert!(!info.contains("_policy"), "{info}");
    }
    assert!(answer("COMMAND INFO del", Wire::Resp2).contains("request_policy:multi_shard"));
}

#[test]
fn getkeysandflags_reports_flags() {
    let flags = |line: &str| answer(&format!("COMMAND GETKEYSANDFLAGS {line}"), Wire::Resp2);
    assert_eq!(flags("set a b"), "*1\r\n*2\r\n$1\r\na\r\n*2\r\n+OW\r\n+update\r\n");
    assert_eq!(flags("set a b get"), "*1\r\n*2\r\n$1\r\na\r\n*3\r\n+RW\r\n+access\r\n+update\r\n");
    let two = "*2\r\n*2\r\n$1\r\na\r\n*2\r\n+OW\r\n+update\r\n*2\r\n$1\r\nc\r\n*2\r\n+OW\r\n+update\r\n";
    assert_eq!(flags("mset a b c d"), two);
    let one = |flags: &str| format!("*1\r\n*2\r\n$1\r\na\r\n{flags}");
    assert_eq!(flags("bitfield a get u8 0"), one("*2\r\n+RO\r\n+access\r\n"));
    assert_eq!(flags("bitfield a overflow sat incrby u8 0 1"), one("*3\r\n+RW\r\n+access\r\n+update\r\n"));
    expect_errors(&[
        ("COMMAND GETKEYSANDFLAGS foo x", "ERR Invalid command specified"),
        ("COMMAND GETKEYSANDFLAGS ping x", "ERR The command has no key arguments"),
        ("COMMAND GETKEYSANDFLAGS get a b", "ERR Invalid number of arguments specified for command"),
        ("COMMAND GETKEYSANDFLAGS get", "ERR wrong number of arguments for 'command|getkeysandflags' command"),
        ("COMMAND LIST FILTERBY FOO x", SYNTAX),
        ("COMMAND LIST x y z", SYNTAX),
    ]);
}

#[test]
fn parses_monitoring_commands() {
    for (line, ask) in [
        ("SLOWLOG GET", SlowLogCommand::Entries(10)),
        ("SLOWLOG GET -1", SlowLogCommand::Entries(usize::MAX)),
        ("slowlog get 3", SlowLogCommand::Entries(3)),
        ("SLOWLOG LEN", SlowLogCommand::Len),
        ("SLOWLOG RESET", SlowLogCommand::Reset),
    ] {
        assert_eq!(session(line), SessionCommand::SlowLog(ask), "{line}");
    }
    assert_eq!(session("LATENCY HISTOGRAM get set"), SessionCommand::Histograms(vec!["get".into(), "set".into()]));
    let pairs = vec![("a".into(), "b".into()), ("c".into(), "d".into())];
    assert_eq!(session("CONFIG SET a b c d"), SessionCommand::ConfigSet(pairs));
    assert_eq!(session("CONFIG RESETSTAT"), SessionCommand::ResetStatistics);
    for (line, reply) in [
        ("LATENCY LATEST", "*0\r\n"),
        ("LATENCY HISTORY x", "*0\r\n"),
        ("LATENCY RESET a b", ":0\r\n"),
        ("SWAPDB 0 0", "+OK\r\n"),
    ] {
        assert_eq!(answer(line, Wire::Resp2), reply, "{line}");
    }
}

#[test]
fn monitoring_and_database_errors_match_redis() {
    let no_debug = "ERR DEBUG command not allowed. Use OBJECT, MEMORY USAGE, INFO or CLIENT PAUSE instead.";
    let count = "ERR count should be greater than or equal to -1";
    let range = "ERR DB index is out of range";
    expect_errors(&[
        ("SLOWLOG", "ERR wrong number of arguments for 'slowlog' command"),
        ("SLOWLOG GET x", count),
        ("SLOWLOG GET -2", count),
        ("SLOWLOG GET 99999999999999999999", count),
        ("SLOWLOG GET 1 2", "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP."),
        ("SLOWLOG LEN x", "ERR wrong number of arguments for 'slowlog|len' command"),
        ("LATENCY", "ERR wrong number of arguments for 'latency' command"),
        ("LATENCY GRAPH", "ERR wrong number of arguments for 'latency|graph' command"),
        ("LATENCY GRAPH foo", "ERR No samples available for event 'foo'"),
        ("CONFIG SET a", "ERR wrong number of arguments for 'config|set' command"),
        ("CONFIG SET a b c", SYNTAX),
        ("CONFIG REWRITE", "ERR The server is running without a config file"),
        ("DEBUG", "ERR wrong number of arguments for 'debug' command"),
        ("DEBUG SLEEP 0", no_debug),
        ("DEBUG HELP", no_debug),
        ("SELECT 16", range),
        ("SWAPDB 0 16", range),
        ("SWAPDB 0 -1", range),
        ("SWAPDB x 0", "ERR invalid first DB index"),
        ("SWAPDB 0 99999999999", "ERR invalid second DB index"),
        ("MOVE k 16", range),
        ("MOVE k x", INTEGER),
        ("MOVE k 99999999999", "ERR value is out of range, value must between -2147483648 and 2147483647"),
    ]);
}

#[test]
fn acl_subcommands_are_parsed() {
    assert_eq!(session("ACL WHOAMI"), SessionCommand::WhoAmI);
    assert_eq!(session("acl list"), SessionCommand::Users { names: false });
    assert_eq!(session("ACL USERS"), SessionCommand::Users { names: true });
    expect_errors(&[
        ("ACL", "ERR wrong number of arguments for 'acl' command"),
        ("ACL WHOAMI x", "ERR wrong number of arguments for 'acl|whoami' command"),
        ("ACL CAT nope", "ERR Unknown category 'nope'"),
        ("ACL cat x y", "ERR unknown subcommand or wrong number of arguments for 'cat'. Try ACL HELP."),
        ("ACL FOO", "ERR unknown subcommand 'FOO'. Try ACL HELP."),
        ("ACL GENPASS 1 2", "ERR unknown subcommand or wrong number of arguments for 'GENPASS'. Try ACL HELP."),
    ]);
    assert!(answer("ACL CAT", Wire::Resp2).contains("$9\r\ndangerous\r\n"));
    assert!(answer("ACL CAT transaction", Wire::Resp2).contains("$7\r\nunwatch\r\n"));
}

/// Unsupported Redis 7 commands.
const ABSENT: &str = "failover migrate pfdebug pfselftest psync replicaof restore-asking shutdown slaveof";

#[test]
fn unsupported_commands_are_unknown() {
    for name in ABSENT.split_whitespace() {
        for name in [name.to_owned(), name.to_uppercase()] {
            let error = |args: &str| match crate::commands::unsupported::alternative(name.as_bytes()) {
                Some(advice) => format!("ERR unknown command '{name}': {advice}"),
                None => format!("ERR unknown command '{name}', with args beginning with: {args}"),
            };
            expect_errors(&[(&name, &error("")), (&format!("{name} k v"), &error("'k' 'v' "))]);
        }
    }
}
