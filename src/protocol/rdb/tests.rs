//! Decodes files that real servers wrote, and damaged copies of them.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::protocol::export;

const FILES: [&[u8]; 4] = [
    include_bytes!("../../../tests/data/rdb/redis-6.2.rdb"),
    include_bytes!("../../../tests/data/rdb/redis-7.4.rdb"),
    include_bytes!("../../../tests/data/rdb/redis-8.8.rdb"),
    include_bytes!("../../../tests/data/rdb/valkey-9.1.rdb"),
];

fn read_all(file: &[u8]) -> Result<BTreeMap<(u64, Bytes), Key>> {
    let mut reader = Reader::new(file)?;
    let mut keys = BTreeMap::new();
    while let Some(record) = reader.read()? {
        if let Record::Key(key) = record {
            keys.insert((key.database, key.name.clone()), key);
        }
    }
    Ok(keys)
}

fn json_of(value: &Value) -> Json {
    let Value::Collection(payload, None) = value else { panic!("{value:?}") };
    serde_json::from_str(export::to_json(payload).unwrap().get()).unwrap()
}

fn dump(body: &[u8]) -> Vec<u8> {
    let checked = [body, &[12, 0]].concat();
    [&checked[..], &CHECKSUM.checksum(&checked).to_le_bytes()].concat()
}

#[test]
fn every_server_gives_the_same_values() {
    for file in FILES {
        let keys = read_all(file).unwrap();
        let get = |database, name: &'static str| &keys[&(database, name.into())];
        assert_eq!(get(0, "string:0").expires_at, Some(4_102_444_800_000));
        assert_eq!((&get(15, "string:0").value, get(15, "string:0").expires_at), (&Value::String("db15".into()), None));
        assert_eq!(get(0, "string:24").value, Value::String("x".repeat(17_000).into()));
        let list = "0 12 13 127 128 -1 -4096 4095 4096 -32768 32768 -8388608 8388608 -2147483648 2147483648 \
                    -9223372036854775808 a";
        assert_eq!(json_of(&get(0, "list:small").value), list.split(' ').collect::<Json>());
        assert_eq!(json_of(&get(0, "set:int32").value), json!(["-2147483648", "0", "7"]));
        assert_eq!(json_of(&get(0, "hash:large").value)["e599"], "e599");
        let scores = json_of(&get(0, "zset:small").value);
        assert_eq!([&scores["0"], &scores["127"], &scores["128"]], [&json!("-inf"), &json!(-1.5), &json!(1e100)]);
    }
}

#[test]
fn templates_supply_the_field_names_of_hashes() {
    let listpack = b"\x0c\x0c\0\0\0\x02\0\x07\x01\x81v\x02\xff";
    let records =
        [b"\xf2\x07\x01\x01f", &b"\x20\x01a\x07\x01v"[..], b"\x1e\x01b", listpack, b"\x1f\x01c\x01\x01\x01f\x01v"];
    let keys = read_all(&[b"REDIS0015", &records.concat()[..], b"\xff\0\0\0\0\0\0\0\0"].concat()).unwrap();
    assert_eq!(keys.values().map(|key| json_of(&key.value)).collect::<Vec<_>>(), vec![json!({ "f": "v" }); 3]);
}

#[test]
fn zipmaps_may_have_unused_bytes_after_a_value() {
    let zipmap = b"\x02\x01a\x01\x02v??\x01b\x00\x00\xff";
    let decode = |zipmap: &[u8]| decode_dump(&dump(&[&[9, zipmap.len() as u8], zipmap].concat()), 100).unwrap();
    assert_eq!(json_of(&decode(zipmap).unwrap()), json!({ "a": "v", "b": "" }));
    assert!(matches!(decode(&zipmap[..7]), Err(Error::Damaged(_))));
}

#[test]
fn only_the_mark_of_a_diskless_transfer_may_follow_a_file() {
    for (trailer, is_valid) in [("a1".repeat(20), true), ("a1".repeat(21), false), ("*1".repeat(20), false)] {
        assert_eq!(read_all(&[FILES[1], trailer.as_bytes()].concat()).is_ok(), is_valid, "{trailer}");
    }
}

#[test]
fn a_payload_must_be_whole_consistent_and_within_the_limit() {
    let decode = |body: &[u8], limit| decode_dump(&dump(body), limit).unwrap();
    // One literal byte, then nine copies of it.
    let compressed = b"\0\xc3\x05\x0a\0a\xe0\0\0";
    assert_eq!(decode(compressed, 10).unwrap(), Value::String("aaaaaaaaaa".into()));
    assert!(matches!(decode(compressed, 9), Err(Error::TooLarge)));
    assert!(matches!(decode(b"\x3f", 0), Err(Error::UnknownType(63))));
    let repeated_member = [&b"\x05\x02\x01a"[..], &1f64.to_le_bytes(), b"\x01a", &2f64.to_le_bytes()].concat();
    for damaged in [&b"\0\x01ab"[..], b"\0\x02a", b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff", &repeated_member] {
        assert!(matches!(decode(damaged, 0), Err(Error::Damaged(_))), "{damaged:?}");
    }
    assert!(decode_dump(&crate::protocol::dump::pack(b"v", 0), 0).is_none());
}

proptest! {
    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn a_changed_or_truncated_file_is_refused(file in 0..FILES.len(), at: prop::sample::Index, change in 1u8..) {
        let mut file = FILES[file].to_vec();
        // A changed version could be one without a checksum.
        let at = 9 + at.index(file.len() - 9);
        prop_assert!(read_all(&file[..at]).is_err());
        file[at] ^= change;
        prop_assert!(read_all(&file).is_err());
    }

    #[test]
    fn any_payload_is_decoded_or_refused(kind in 0u8..34, body in prop::collection::vec(prop_oneof![0u8..8, any::<u8>()], 0..60)) {
        prop_assert!(decode_dump(&dump(&[&[kind], &body[..]].concat()), 1 << 20).is_some());
    }
}
