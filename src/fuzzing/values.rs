//! Targets for the formats of values: RDB files, `RESTORE` payloads, and JSON with its paths.

use std::io::Read;

use crc::{CRC_64_REDIS, Crc};
use xxhash_rust::xxh3::xxh3_64;

use super::store::OneKey;
use crate::base::wall::WallOffset;
use crate::commands::restore;
use crate::commands::restore_part::IS_INCOMPLETE;
use crate::protocol::rdb::{self, Reader, Record, functions};
use crate::protocol::resp::value::Value;
use crate::protocol::{dump, export};
use crate::types::collection::PACKED_BYTES_MAX;
use crate::types::json::document::{self, Document};
use crate::types::json::number::Precision;
use crate::types::json::parse::parse;
use crate::types::json::select::Selector;
use crate::types::json::{edit, path};

/// Reads and writes for a restored value, by the reply of `TYPE`. The names are those in [`EXAMPLES`].
const COMMANDS: &[(&str, &str)] = &[
    ("string", "STRLEN k;APPEND k a"),
    ("hash", "HGETALL k;HPTTL k FIELDS 1 a;HSET k a 1;HPEXPIRE k 9 FIELDS 1 a;HPERSIST k FIELDS 1 a;HDEL k a b"),
    ("list", "LRANGE k 0 -1;LPOS k a;LPUSH k a;LREM k 0 a;RPOP k 2"),
    ("set", "SMEMBERS k;SSCAN k 0;SADD k a 1;SREM k a b;SPOP k"),
    ("zset", "ZRANGE k 0 -1 WITHSCORES;ZRANK k a;ZCOUNT k 0 9;ZINCRBY k 1 a;ZREM k b;ZPOPMIN k 2"),
    (
        "stream",
        "XINFO STREAM k FULL;XINFO GROUPS k;XINFO CONSUMERS k g;XREVRANGE k + -;XPENDING k g;XPENDING k g - + 9;\
         XADD k * a 1;XADD k IDMP p m * a 1;XGROUP CREATE k new 0;XREADGROUP GROUP g c STREAMS k >;\
         XREADGROUP GROUP g c STREAMS k 0;XAUTOCLAIM k g d 0 0;XACK k g 1-1;XDEL k 1-1;XTRIM k MAXLEN 1;\
         XINFO GROUPS k;XGROUP DELCONSUMER k g c;XGROUP DESTROY k g",
    ),
    ("array", "ARLEN k;ARCOUNT k;ARINFO k;ARGETRANGE k 0 9;ARNEXT k;ARINSERT k a;ARSET k 1 a;ARDEL k 0;ARRING k 3 a"),
    ("ReJSON-RL", "JSON.GET k $..*;JSON.SET k $.a [1];JSON.ARRAPPEND k $..* 1;JSON.NUMINCRBY k $..* 1;JSON.DEL k $..a"),
    ("MBbloom--", "BF.INFO k;BF.CARD k;BF.EXISTS k a;BF.MADD k a b c;BF.SCANDUMP k 0;BF.INFO k"),
];

/// Commands that create a value of each type.
const EXAMPLES: [&str; 10] = [
    "SET k value",
    "HSET k a 1 b 2;HPEXPIRE k 5000 FIELDS 1 b",
    "RPUSH k a b 1",
    "SADD k a b 1",
    "ZADD k 1 a 2.5 b",
    "XADD k 1-1 a 1;XADD k 2-1 b 2;XGROUP CREATE k g 0;XREADGROUP GROUP g c COUNT 1 STREAMS k >",
    "XADD k IDMP p m * a 1",
    "ARSET k 3 a b;ARINSERT k c",
    r#"JSON.SET k $ {"a":[1.5],"b":"c"};JSON.SET k $.b {"c":null}"#,
    "BF.RESERVE k 0.1 2;BF.MADD k a d e f",
];

/// Inputs for `restore`: each example in Redis's format and in our own, whole and as a part.
pub fn restore_seeds() -> Vec<Vec<u8>> {
    let mut payloads = Vec::new();
    // A collection of this size is stored as trees.
    let large = format!("XADD k IDMP p m * a {}", "x".repeat(PACKED_BYTES_MAX));
    for example in EXAMPLES.into_iter().chain([&*large]) {
        let mut store = OneKey::new();
        for command in example.split(';') {
            assert!(!matches!(store.call(command, &[]), Value::Error(_)), "{command}");
        }
        let Value::Bulk(dumped) = store.call("DUMP k", &[]) else { panic!("{example} cannot be dumped") };
        let own = restore::convert(&dumped, usize::MAX).ok().flatten().unwrap_or(dumped.clone());
        payloads.extend(dump::unpack_collection(&own).into_iter().flat_map(|it| dump::pack_parts(it, WallOffset(1))));
        payloads.extend([dumped, own]);
    }
    payloads.push(functions::encode(&[b"#!lua name=l"]));
    payloads.iter().map(|payload| payload[..payload.len() - size_of::<u64>()].to_vec()).collect()
}

/// If `RESTORE` accepts the payload, the value must survive `DUMP`, and stay valid under the commands of its type.
fn check_payload(payload: &[u8]) -> bool {
    let mut store = OneKey::new();
    let mut copy = OneKey::new();
    if store.call("RESTORE k 0", &[payload]) != Value::OK {
        return false;
    }
    let dumped = store.call("DUMP k", &[]);
    assert_eq!(dumped == Value::error(IS_INCOMPLETE), dump::is_last_part(payload) == Some(false));
    if let Value::Bulk(dumped) = dumped {
        assert_eq!(copy.call("RESTORE k 0", &[&dumped]), Value::OK);
        assert_eq!(copy.call("TYPE k", &[]), store.call("TYPE k", &[]));
    }
    let kind = store.call("TYPE k", &[]);
    let commands = COMMANDS.iter().filter(|(name, _)| kind == Value::simple(name));
    for command in commands.flat_map(|(_, commands)| commands.split(';')) {
        store.call(command, &[]);
    }
    true
}

/// The input is a payload without its checksum, for `RESTORE` or `FUNCTION RESTORE`.
pub(super) fn restore(input: &[u8]) {
    const CRC: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
    let [redis, own] = [CRC.checksum(input), xxh3_64(input)].map(|sum| [input, &sum.to_le_bytes()].concat());
    check_payload(&redis);
    if check_payload(&own) {
        export::to_json(&own);
    }
    if let Ok(sources) = functions::decode(&redis) {
        let encoded = functions::encode(&Vec::from_iter(sources.iter().map(|source| &source[..])));
        assert_eq!(functions::decode(&encoded), Ok(sources));
    }
}

/// The records up to the end or the first error.
fn records(file: &mut dyn Read) -> Vec<Record> {
    let Ok(mut reader) = Reader::new(file) else { return Vec::new() };
    std::iter::from_fn(|| reader.read().ok().flatten()).collect()
}

/// A short read must not change the records, and a node must accept every collection that the reader converts.
pub(super) fn rdb_file(input: &[u8]) {
    let whole = records(&mut &*input);
    let (first, second) = input.split_at(input.len() / 2);
    assert_eq!(records(&mut first.chain(second)), whole);
    for record in whole {
        if let Record::Key(rdb::Key { value: rdb::Value::Collection(payload, _), .. }) = record {
            assert_eq!(OneKey::new().call("RESTORE k 0", &[&payload]), Value::OK);
        }
    }
}

/// A path that needs more work than this is not run again by the commands, whose budget would take too long here.
const PATH_WORK_MAX: usize = 1 << 16;

/// The input has a path, a value and a document, each on its own line.
pub(super) fn json(input: &[u8]) {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let [path, value, text] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let steps = path::parse(path);

    let parsed = parse(text, None);
    let reference = serde_json::from_slice::<serde_json::Value>(text);
    assert!(parsed.is_ok() || reference.is_err(), "valid JSON was refused");
    let Ok(parsed) = parsed else { return };
    // The reference has a lower limit on depth.
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&parsed.text).ok(), reference.ok());

    let rounded = parse(text, Some(Precision::Half)).into_iter();
    for canonical in rounded.map(|rounded| rounded.text).chain([parsed.text.clone()]) {
        assert_eq!(parse(&canonical, None).map(|again| again.text), Ok(canonical));
    }

    let collection = edit::build(&parsed.text);
    let built = Document(collection.view());
    assert!(document::is_valid(collection.view()) && built.text(built.root()) == parsed.text);

    let mut selector = Selector::new(built);
    selector.work_left = PATH_WORK_MAX;
    if !steps.is_ok_and(|steps| selector.locations(&steps).is_ok()) {
        return;
    }

    let writes: [(&str, &[&[u8]]); 10] = [
        ("JSON.SET k", &[path, value]),
        ("JSON.MERGE k", &[path, value]),
        ("JSON.ARRINSERT k", &[path, b"-1", value]),
        ("JSON.STRAPPEND k", &[path, value]),
        ("JSON.NUMMULTBY k", &[path, value]),
        ("JSON.ARRTRIM k", &[path, b"1", b"-2"]),
        ("JSON.ARRPOP k", &[path]),
        ("JSON.TOGGLE k", &[path]),
        ("JSON.CLEAR k", &[path]),
        ("JSON.DEL k", &[path]),
    ];

    let mut store = OneKey::new();
    let (write, args) = writes[input.len() % writes.len()];
    assert_eq!(store.call("JSON.SET k $", &[text]), Value::OK);
    if let Value::Bulk(found) = store.call("JSON.GET k INDENT \t NEWLINE \n", &[path]) {
        assert!(serde_json::from_slice::<serde::de::IgnoredAny>(&found).is_ok(), "the reply is not JSON");
    }
    if let Value::Error(_) = store.call(write, args) {
        assert_eq!(store.call("JSON.GET k", &[]), Value::Bulk(parsed.text.into()), "{write} failed halfway");
    }
}
