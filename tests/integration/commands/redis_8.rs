//! The commands of Redis 8. The expected replies are those of Redis 8.8.

use crate::running::{Client, Node, check_replies, until};

#[test]
fn hash_fields_are_read_and_set_with_their_expiry_times() {
    check_replies(
        3,
        &[
            ("HSETEX h FXX FIELDS 1 a 1", ":0"),
            ("HSETEX h FNX EXAT 9000000000 FIELDS 3 a 1 b 2 c 3", ":1"),
            ("HSETEX h FNX FIELDS 2 d 4 a 0", ":0"),
            ("HSETEX h FIELDS 1 a 5 KEEPTTL", ":1"),
            ("HSETEX h FIELDS 1 b 6", ":1"),
            ("HEXPIRETIME h FIELDS 4 a b c d", "[:9000000000 :-1 :9000000000 :-2]"),
            ("HGETEX h PERSIST FIELDS 2 a d", "[5 $-1]"),
            ("HGETEX h PXAT 8000000000000 FIELDS 1 b", "[6]"),
            ("HEXPIRETIME h FIELDS 2 a b", "[:-1 :8000000000]"),
            ("HGETEX h EX 0 FIELDS 2 a a", "[5 $-1]"),
            ("HGETEX h EX -1 FIELDS 1 b", "-ERR invalid expire time, must be >= 0"),
            ("HSETEX h PXAT 1 FIELDS 1 c 7", ":1"),
            ("HGETDEL h FIELDS 2 b c", "[6 $-1]"),
            ("EXISTS h", ":0"),
        ],
    );
}

#[test]
fn an_expired_field_counts_as_absent() {
    let node = Node::start(&["0", "--threads", "1"]);
    let mut client = Client::of(&node.main);
    assert_eq!(client.pipeline(&["HSET h kept 1", "HSETEX h PX 1 FIELDS 2 a 1 b 2"]), [":1", ":1"]);
    until("the fields expire", || (client.ask("HLEN h") == ":1").then_some(()));
    let commands = ["HSETEX h FNX KEEPTTL FIELDS 1 a 3", "HTTL h FIELDS 1 a", "HGETEX h PERSIST FIELDS 2 a b"];
    assert_eq!(client.pipeline(&commands), [":1", "[:-1]", "[3 $-1]"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn msetex_sets_all_keys_or_none() {
    for nodes in [1, 3] {
        check_replies(
            nodes,
            &[
                ("HSET c field value", ":1"),
                ("MSETEX 3 a 1 b 2 c 3 NX", ":0"),
                ("MSETEX 3 a 1 b 2 c 3 XX", ":0"),
                ("MSETEX 2 a 1 b 2 EX 0", "-ERR invalid expire time in 'msetex' command"),
                ("MSETEX 3 a 1 b 2", "-ERR wrong number of key-value pairs"),
                ("EXISTS a b", ":0"),
                ("MSETEX 3 a 0 b 2 a 1 NX EXAT 9000000000", ":1"),
                ("MSETEX 2 b 3 c 4 KEEPTTL XX", ":1"),
                ("MGET a b c", "[1 3 4]"),
                ("EXPIRETIME b", ":9000000000"),
                ("EXPIRETIME c", ":-1"),
                ("MSETEX 2 a 1 b 2 PXAT 1", ":1"),
                ("EXISTS a b c", ":1"),
            ],
        );
    }
}

#[test]
fn msetex_changes_nothing_if_only_some_keys_fit_in_memory() {
    let node = Node::start(&["0", "--threads", "1", "--max-memory", "1mb", "--eviction", "none"]);
    let mut client = Client::of(&node.main);
    // The keys take more memory than the arguments, so the last command passes the check that precedes it.
    for round in 0.. {
        let pairs: Vec<_> = (0..2_000).map(|n| format!("{round}:{n} v")).collect();
        let reply = client.ask(&format!("MSETEX 2000 {} EX 900", pairs.join(" ")));
        if reply != ":1" {
            assert!(reply.starts_with("-OOM") && round > 0, "{reply}");
            assert_eq!(client.ask("DBSIZE"), format!(":{}", 2_000 * round));
            break;
        }
    }
}

#[test]
fn stream_deletions_respect_consumer_groups() {
    check_replies(
        1,
        &[
            ("EVAL \"for n = 1, 6 do redis.call('xadd', 's', n, 'f', 'v') end\" 0", "$-1"),
            ("XGROUP CREATE s fast 0", "+OK"),
            ("XGROUP CREATE s slow 0", "+OK"),
            ("XDELEX s ACKED IDS 1 1", "[:2]"),
            ("EVAL \"redis.call('xreadgroup', 'group', 'fast', 'c', 'streams', 's', '>')\" 0", "$-1"),
            ("EVAL \"redis.call('xreadgroup', 'group', 'slow', 'c', 'count', 4, 'streams', 's', '>')\" 0", "$-1"),
            ("XACKDEL s fast ACKED IDS 3 1 1 5", "[:2 :-1 :2]"),
            ("XACKDEL s slow ACKED IDS 1 1", "[:1]"),
            ("XDELEX s IDS 2 2 x", "-ERR Invalid stream ID specified as stream command argument"),
            ("XDELEX s KEEPREF IDS 2 2 9", "[:1 :-1]"),
            ("XPENDING s slow", "[:3 2-0 4-0 [[c 3]]]"),
            ("XDELEX s DELREF IDS 1 2", "[:-1]"),
            ("XPENDING s slow", "[:2 3-0 4-0 [[c 2]]]"),
            ("XACK s fast 4", ":1"),
            ("XACK s slow 4", ":1"),
            ("XTRIM s MAXLEN 0 ACKED", ":1"),
            ("XADD s DELREF MAXLEN 2 7 f v", "7-0"),
            ("XPENDING s fast", "[:1 6-0 6-0 [[c 1]]]"),
            ("XRANGE s - +", "[[6-0 [f v]] [7-0 [f v]]]"),
        ],
    );
}

#[test]
fn numbers_bits_and_scores_take_the_new_options() {
    check_replies(
        3,
        &[
            ("INCREX n BYINT 5 UBOUND 3", "[:0 :0]"),
            ("INCREX n BYINT 5 UBOUND 3 SATURATE EXAT 9000000000", "[:3 :3]"),
            ("INCREX n BYFLOAT 0.5 EX 10 ENX", "[3.5 0.5]"),
            ("EXPIRETIME n", ":9000000000"),
            ("MSET a 7 b 1 c 3", "+OK"),
            ("BITOP ONE d a b c", ":1"),
            ("BITCOUNT d", ":1"),
            ("BITOP ANDOR d a b c", ":1"),
            ("GET d", "3"),
            ("BITOP DIFF d absent missing", ":0"),
            ("EXISTS d", ":0"),
            ("ZADD z 5 m", ":1"),
            ("ZUNION 2 z z WEIGHTS 1 2 AGGREGATE COUNT WITHSCORES", "[m 3]"),
        ],
    );
}

#[test]
fn released_and_idle_entries_are_claimed() {
    let node = Node::start(&["0", "--threads", "1"]);
    let mut client = Client::of(&node.main);
    client.pipeline(&["XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >"]);
    let claimed = client.ask("XREADGROUP GROUP g b CLAIM 150 BLOCK 0 STREAMS s >");
    assert!(claimed.starts_with("[[s [[1-0 [f v] :") && claimed.ends_with(" :1]]]]"), "{claimed}");
    let commands =
        ["XNACK s g SILENT IDS 2 1 2", "XPENDING s g - + 9", "XCLAIM s g a 9000000 1 JUSTID", "XPENDING s g"];
    assert_eq!(client.pipeline(&commands), [":1", "[[1-0  :-1 :1]]", "[1-0]", "[:1 1-0 1-0 [[a 1]]]"]);
}

#[test]
fn an_idempotent_message_is_added_once_while_it_is_remembered() {
    let node = Node::start(&["0", "--threads", "1"]);
    let mut client = Client::of(&node.main);
    let first = client.ask("XADD s IDMPAUTO p * a 1 b 2");
    assert_eq!(client.pipeline(&["COPY s t", "XADD t IDMPAUTO p * b 2 a 1"]), [":1", &first]);
    assert_eq!(client.ask(r#"EVAL "return redis.call('restore', 'u', 0, redis.call('dump', 's'))" 0"#), "+OK");
    assert_eq!(client.ask("XADD u IDMPAUTO p * a 1 b 2"), first);
    assert_eq!(client.ask("XCFGSET s IDMP-MAXSIZE 1"), "+OK");
    let ids = client.pipeline(&["XADD s IDMP p 1 * f v", "XADD s IDMP p 1 * f w", "XADD s IDMP p 2 * f v"]);
    assert_eq!(ids[0], ids[1]);
    assert_ne!(client.ask("XADD s IDMP p 1 * f v"), ids[0]);
}
