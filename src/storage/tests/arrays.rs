//! The store's refusal of arrays during an upgrade.

use super::*;
use crate::base::formats::Formats;
use crate::base::reply::Wire;
use crate::commands::{generic, restore};
use crate::protocol::dump;
use crate::protocol::resp::encode::ReplyBuf;
use crate::types::array;
use crate::types::collection::{Collection, CollectionType};

#[test]
fn no_command_creates_an_array_while_a_member_lacks_the_type() {
    let mut collection = Collection::new(CollectionType::Array);
    array::set(&mut collection.edit(None), 1, b"v");
    let payload = dump::pack_collection(collection.view()).unwrap();
    let arset = generic::build(0, true, &[b"k"], &[b"ARSET", b"k", b"1", b"v"]);
    for op in [arset, restore::op("k".into(), (Expiry::Clear, When::Always, SetReply::Restored), &payload)] {
        let mut store = store_of(1, 0, false);
        for refuses in [true, false] {
            store.policy.allowed_formats = if refuses { Formats::V4 } else { Formats::ALL };
            store.execute(&op, T0, &mut ReplyBuf::new(Wire::Resp2), &mut |_, _| {});
            assert_eq!([store.peek(b"k").is_some(), store.formats().contains(Formats::V6)], [!refuses; 2]);
        }
    }
}
