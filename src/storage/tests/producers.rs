//! Streams keep their idempotent producers in the section that also marks a collection as incomplete.

use super::*;
use crate::commands::{generic, restore};
use crate::protocol::dump;
use crate::storage::table::collection_of;
use crate::types::collection::{INCOMPLETE, PACKED_BYTES_MAX};

fn add(store: &mut Store, message: &[u8]) -> String {
    let args: [&[u8]; 8] = [b"XADD", b"k", b"IDMP", b"p", message, b"*", b"f", &[b'v'; PACKED_BYTES_MAX]];
    run(store, &generic::build(0, true, &[b"k"], &args), T0).0
}

fn restore(store: &mut Store, payload: &[u8]) -> String {
    let options = (Expiry::Clear, When::Always, SetReply::Restored);
    let mut replies = Replies::default();
    store.execute(&restore::op("k".into(), options, payload), T0, &mut replies, &mut |_, _| {});
    replies.0.remove(0)
}

#[test]
fn a_large_stream_with_producers_is_usable_and_can_be_restored_in_parts() {
    let mut source = store_of(1, 0, false);
    let mut target = store_of(2, 0, false);
    let ids = [b"1", b"2"].map(|message| add(&mut source, message));
    assert!(ids.iter().all(|id| id.contains(&T0.to_string())), "{ids:?}");
    for part in dump::pack_parts(source.stored(b"k").and_then(collection_of).unwrap(), Default::default()) {
        assert!(restore(&mut target, &part).contains("+OK"));
    }
    assert_eq!([b"1", b"2"].map(|message| add(&mut target, message)), ids);
}

#[test]
fn a_payload_with_the_mark_of_an_incomplete_collection_is_refused() {
    let mut source = store_of(1, 0, false);
    add(&mut source, b"1");
    let mut stream = source.stored(b"k").and_then(collection_of).unwrap().to_collection();
    stream.edit(None).insert(INCOMPLETE, 0, b"", b"");
    assert!(restore(&mut source, &dump::pack_collection(stream.view()).unwrap()).contains("ERR Bad data format"));
}
