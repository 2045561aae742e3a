//! Collections in the features that apply to any key: copies, dumps, the other protocols, backups and exports.

use bytes::Bytes;
use trellis::protocol::rdb::{Value, decode_dump};
use xxhash_rust::xxh3::xxh3_64;

use crate::clients::watch::Watch;
use crate::running::cli::{cli, cli_with};
use crate::running::{Client, Node, Reply, send_inline, until};

/// Per type: the command that adds element `#` to key `@`, those that add further state, and those that read it all.
const TYPES: [(&str, &str, &str); 6] = [
    ("HSET @ f# #", "TOUCH @", "HGETALL @"),
    ("HSET @ f# #", "HEXPIREAT @ 9000000000 FIELDS 1 f1", "HGETALL @|HEXPIRETIME @ FIELDS 2 f1 f2"),
    ("RPUSH @ element#", "RPUSH @ é\"\n", "LRANGE @ 0 -1"),
    ("SADD @ m#", "TOUCH @", "SMEMBERS @"),
    ("ZADD @ #.1 m#", "ZADD @ -inf a 0.30000000000000004 b 1e300 c", "ZRANGE @ 0 -1 WITHSCORES"),
    ("XADD @ #-1 f #", "XGROUP CREATE @ g 0|XREADGROUP GROUP g c COUNT 2 STREAMS @ >", "XINFO STREAM @ FULL COUNT 0"),
];

fn connect(node: &Node) -> Client {
    let mut client = Client::of(&node.main);
    until("collections to be enabled", || (client.ask("HLEN absent") == ":0").then_some(()));
    client
}

/// Pipelines commands that are separated by `|`, with `key` in the place of `@`.
fn on(client: &mut Client, key: &str, commands: &str) -> Vec<Reply> {
    client.call(&commands.replace('@', key).split('|').map(words).collect::<Vec<_>>())
}

fn restore(client: &mut Client, key: &str, payload: &[u8], options: &str) -> Reply {
    let args = [words(&format!("RESTORE {key} 0")), vec![payload.to_vec().into()], words(options)].concat();
    client.call(&[args]).remove(0)
}

/// Creates a small and a large key of each type. Returns each with the commands that read it and their replies.
fn fill(client: &mut Client) -> Vec<(String, &'static str, Vec<Reply>)> {
    let mut keys = Vec::new();
    for (add, finish, read) in TYPES {
        for len in [3, 400] {
            let key = format!("{{k{}}}", keys.len());
            let adds: String = (1..=len).map(|n| add.replace('#', &n.to_string()) + "|").collect();
            let replies = on(client, &key, &format!("{adds}{finish}|EXPIREAT @ 9000000001|{read}"));
            assert!(!replies.iter().any(|reply| is_error(reply, "")), "{replies:?}");
            keys.push((key.clone(), read, on(client, &key, read)));
        }
    }
    keys
}

fn words(command: &str) -> Vec<Bytes> {
    command.split_terminator(' ').map(|word| word.to_owned().into()).collect()
}

fn is_error(reply: &Reply, prefix: &str) -> bool {
    matches!(reply, Reply::Line(line) if line.starts_with(&format!("-{prefix}")))
}

#[test]
fn copies_keep_their_content_and_expiry_on_every_replica() {
    let mut nodes = Node::cluster_with(2, &["--threads", "1"]);
    let client = &mut connect(&nodes[0]);
    let keys = fill(client);
    client.ask("TRELLIS CONSISTENCY all");
    for (key, ..) in &keys {
        let copies = "COPY @ @a|COPY @ @a|RENAMENX @a @b|COPY @b x|RENAMENX @b x|COPY @b x REPLACE|RENAMENX x @c";
        assert_eq!(on(client, key, copies), [1, 0, 1, 1, 0, 1, 1].map(Reply::Int), "{key}");
        assert_eq!(on(client, key, "MOVE @c 3|EXISTS @a @c x"), [1, 0].map(Reply::Int), "{key}");
    }
    nodes[0].signal("TERM");
    nodes[0].wait();
    let client = &mut connect(&nodes[1]);
    client.ask("SELECT 3");
    for (key, read, content) in keys {
        assert_eq!(on(client, &format!("{key}c"), read), content, "{key}");
        assert_eq!(on(client, &key, "EXPIRETIME @c"), [Reply::Int(9_000_000_001)]);
    }
}

#[test]
fn fields_still_expire_after_a_rename() {
    let node = Node::start(&["0"]);
    let client = &mut connect(&node);
    on(client, "{h}", "HSET @ f v|HPEXPIRE @ 300 FIELDS 1 f|COPY @ @copy|RENAME @ other");
    until("the hashes to be removed", || (client.ask("DBSIZE") == ":0").then_some(()));
}

#[test]
fn a_mutated_dump_is_refused_or_usable() {
    const WRITES: &str = "HSET @ f1 x|HDEL @ f2|LPOP @|SPOP @|ZINCRBY @ 1 m1|ZPOPMIN @|XADD @ * f v|XDEL @ 2-1|\
        XREADGROUP GROUP g c STREAMS @ >|XAUTOCLAIM @ g d 0 0|XACK @ g 1-1|XTRIM @ MAXLEN 1|OBJECT ENCODING @";
    let node = Node::start(&["0"]);
    let client = &mut connect(&node);
    let (mut accepted, mut refused) = (0, 0);
    let [ok, null] = ["+OK", "$-1"].map(|line| Reply::Line(line.into()));
    for (key, read, content) in fill(client) {
        let Reply::Bulk(payload) = on(client, &key, "DUMP @").remove(0) else { panic!("no dump of {key}") };
        assert!(is_error(&restore(client, &key, &payload, ""), "BUSYKEY"));
        assert_eq!(restore(client, "copy", &payload, "REPLACE"), ok);
        assert_eq!(on(client, "copy", read), content, "{key}");
        assert!(is_error(&restore(client, "cut", &payload[..payload.len() - 1], ""), "ERR DUMP"));
        // Backups and earlier releases have Trellis's own payload, which describes the layout in more detail.
        let Some(Ok(Value::Collection(payload, None))) = decode_dump(&payload, 0) else { panic!("{key}") };
        assert_eq!(restore(client, "copy", &payload, "REPLACE"), ok);
        assert_eq!(on(client, "copy", read), content, "{key}");
        for round in 0..if payload.len() < 1000 { 300 } else { 20 } {
            let (mut body, random) =
                (payload[..payload.len() - 8].to_vec(), xxh3_64(format!("{key}{round}").as_bytes()));
            let at = 1 + (random >> 16) as usize % (body.len() - 1);
            body[at] = [0, 0xff, random as u8, body[at] ^ 1, body[at] ^ 2][round % 5];
            body.extend(xxh3_64(&body).to_le_bytes());
            if restore(client, "copy", &body, "REPLACE") != ok {
                refused += 1;
                continue;
            }
            accepted += 1;
            match on(client, "copy", &format!("{read}|{WRITES}|DUMP @")).pop().unwrap() {
                Reply::Bulk(edited) => assert_eq!(restore(client, "copy", &edited, "REPLACE"), ok, "{key} {round}"),
                other => assert_eq!(other, null, "{key} {round}"),
            }
        }
    }
    assert!(accepted > 100 && refused > 100, "{accepted} accepted, {refused} refused");
}

#[test]
fn string_operations_leave_a_collection_unchanged() {
    let node = Node::start(&["0", "--memcached-port", "0"]);
    let client = &mut connect(&node);
    for (key, read, content) in fill(client) {
        on(client, &key, "MSET s 1 @s 1");
        for others in [1, 3000] {
            let expected = [vec![Reply::Line("$-1".into())], vec![Reply::Bulk("1".into()); others]].concat();
            assert_eq!(on(client, &key, &format!("MGET @{}", " s".repeat(others))), [Reply::Array(expected)]);
        }
        assert!(
            on(client, &key, "BITOP AND s @ s|BITOP AND @s @ @none").iter().all(|reply| is_error(reply, "WRONGTYPE"))
        );
        assert!(on(client, &key, "LCS @ s|LCS @s @").iter().all(|reply| is_error(reply, "ERR The specified keys")));
        let commands =
            "get @ s @s|gat 1 @|touch @ 1|incr @ 1|append @ 0 0 1|x|add @ 0 0 1|x|mg @ v N9|md @ I|md @ x|ma @ N9|";
        let replies = "VALUE s 0 1|1|VALUE @s 0 1|1|END|END|NOT_FOUND|NOT_FOUND|NOT_STORED|NOT_STORED|EN|NF|NF|NF|";
        let [commands, replies] = [commands, replies].map(|text| text.replace('@', &key).replace('|', "\r\n"));
        assert_eq!(send_inline(&node.memcached, &commands, replies.lines().count()), replies);
        let path = format!("/v1/kv/{}", key.replace('{', "%7B").replace('}', "%7D"));
        assert!(matches!(node.http("GET", &path), (409, body) if body.contains("wrong_type")));
        assert_eq!(on(client, &key, read), content, "{key}");
        assert_eq!(node.http("DELETE", &path).0, 204);
    }
    client.ask("SADD set a");
    for line in ["get set", "--json get set"] {
        let output = cli(&node.main, line);
        assert!(!output.status.success() && format!("{output:?}").contains("WRONGTYPE"), "{output:?}");
    }
    let forged = format!("ms set 1 E{}\r\nx\r\n", 0xf5c0_11ec_7105_a710_u64);
    assert!(send_inline(&node.memcached, &forged, 1).contains("reserved"));
    assert_eq!(send_inline(&node.memcached, "replace set 0 0 1\r\nx\r\n", 1), "STORED\r\n");
    assert_eq!(client.ask("GET set"), "x");
}

#[test]
fn watch_events_name_the_type() {
    let node = Node::start(&["0"]);
    let mut watch = Watch::open(&node, "k", "");
    on(&mut connect(&node), "k", &format!("SET @1 v|ZADD @2 1 a|RPUSH @3 {}", "x".repeat(5000)));
    let mut found = [(); 3].map(|()| watch.next_event()).map(|event| format!("{} {}", event["type"], event["value"]));
    found.sort();
    assert_eq!(found, [r#""list" null"#, r#""string" "v""#, r#""zset" null"#]);
}

#[test]
fn backups_and_exports_keep_collections_above_the_value_limit() {
    let (node, dir) = (Node::start(&["0", "--max-value-size", "65536"]), tempfile::tempdir().unwrap());
    let client = &mut connect(&node);
    client.ask("SELECT 2");
    let mut keys = fill(client);
    client.call(&[[words("RPUSH binary"), vec![vec![0xff; 40_000].into(); 5]].concat()]);
    client.ask("EXPIRE binary 9000");
    keys.push(("binary".into(), "LRANGE @ 0 -1", on(client, "binary", "LRANGE @ 0 -1")));
    let formats = [("backup", "restore"), ("export --format json", "import"), ("export --format resp", "import")];
    for (n, (save, load)) in formats.into_iter().enumerate() {
        let run = |command| {
            let output = cli(&node.main, &format!("{command} {}/{n}", dir.path().display()));
            assert!(output.status.success(), "{output:?}");
        };
        run(save);
        client.ask("FLUSHALL");
        // Loading twice must not repeat elements.
        run(load);
        run(load);
        for (key, read, content) in &keys {
            assert_eq!(&on(client, key, read), content, "{save} {key}");
            assert!(matches!(on(client, key, "TTL @")[..], [Reply::Int(1..)]), "{save} {key}");
        }
    }
    assert_eq!(std::fs::read(dir.path().join("0/manifest")).unwrap()[8], 4, "the backup format");
    assert!(std::fs::read_to_string(dir.path().join("1")).unwrap().contains(r#""value":{"f1":"1","f2":"2","f3":"3"}"#));
}

#[test]
fn imports_check_collections_and_order_commands_with_several_keys() {
    let node = Node::start(&["0"]);
    let client = &mut connect(&node);
    let import = |text: &str| cli_with(&node.main, &[b"import", b"-"], text.as_bytes());
    for (fields, error) in [
        (r#""type":"tree","value":[1]"#, "`type` must be"),
        (r#""type":"list","value":[]"#, "cannot be empty"),
        (r#""type":"hash","value":{"a":[]}"#, "must be an object"),
        (r#""type":"zset","value":{"a":"nan"}"#, "not a number"),
        (r#""type":"set","dump_base64":"AAAA""#, "not a `DUMP` payload"),
    ] {
        let output = import(&format!(r#"{{"key":"k",{fields}}}"#));
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }
    assert_eq!(client.ask("DBSIZE"), ":0");
    let Some(Reply::Bulk(payload)) = on(client, "k", "SADD @ m|DUMP @").pop() else { panic!("no dump") };
    let encoded = trellis::protocol::base64::encode(&payload);
    assert!(import(&format!(r#"{{"key":"dumped","type":"set","dump_base64":"{encoded}"}}"#)).status.success());
    assert_eq!(on(client, "dumped", "SISMEMBER @ m|DEL @ k"), [1, 2].map(Reply::Int));
    let adds: String = (0..50).map(|n| format!("ZADD a 1 a{n}\nZADD b 1 b{n}\n")).collect();
    assert!(import(&(adds + "ZUNIONSTORE c 2 a b\n")).status.success());
    assert_eq!(client.ask("ZCARD c"), ":100");
}
