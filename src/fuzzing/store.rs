//! A store with one key, on which the targets run what they have parsed.

use bytes::{Bytes, BytesMut};

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{Hlc, UnixMs};
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::base::slot::{PARTITIONS, Partition};
use crate::commands::request::Request;
use crate::commands::{self, Context, Parsed};
use crate::protocol::journal::Change;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::read::ReplyReader;
use crate::protocol::resp::value::Value;
use crate::storage::{Store, StoreConfig};
use crate::types::collection::CollectionRef;

pub(super) const NOW: UnixMs = 1_700_000_000_000;
pub(super) const CONTEXT: Context = Context { now: NOW, value_bytes_max: 1 << 20 };
const KEY: &[u8] = b"k";

pub(super) struct OneKey(pub(super) Store);

impl OneKey {
    /// The store has only the key's partition, because it is created for each input.
    pub(super) fn new() -> Self {
        let config = StoreConfig::unlimited(CONTEXT.value_bytes_max, 1);
        Self(Store::new(StoreConfig { shard: Partition::of(KEY).0, shards: PARTITIONS, ..config }, Hlc::new(1, 500)))
    }

    /// Runs an operation on the store's key instead of its own. Returns true if it has changed the key.
    pub(super) fn execute(&mut self, op: &Op, replies: &mut ReplyBuf) -> bool {
        let mut is_changed = false;
        self.0.execute(&Op { key: KEY.into(), ..op.clone() }, NOW, replies, &mut |_, _| is_changed = true);
        is_changed
    }

    /// Runs a command whose key is `k`, with `last` after its words. It must give exactly one valid reply,
    /// and leave a value that `RESTORE` would accept.
    pub(super) fn call(&mut self, words: &str, last: &[&[u8]]) -> Value {
        let args = words.split(' ').map(str::as_bytes).chain(last.iter().copied());
        let op = match commands::parse(&mut args.map(Bytes::copy_from_slice).collect(), &CONTEXT) {
            Ok((_, Parsed::Request(Request::One(op)))) => op,
            Ok(_) => unreachable!("{words} is one operation"),
            Err(error) => return error.reply(),
        };
        let mut replies = ReplyBuf::new(Wire::Resp3);
        let mut encoded = BytesMut::new();
        if self.execute(&op, &mut replies) && !words.starts_with("RESTORE") {
            assert!(changes(&snapshot(&self.0)).all(|change| is_valid(&change)), "{words} made the value invalid");
        }
        for slice in replies.slices(0..replies.replies()) {
            encoded.extend_from_slice(slice);
        }
        let reply = ReplyReader::new(usize::MAX).next(&mut encoded);
        assert!(encoded.is_empty(), "{words} has bytes after its reply {reply:?}");
        reply.expect("the reply is valid").expect("the reply is complete")
    }
}

/// Returns false for a collection that violates the layout of its type.
pub(super) fn is_valid(change: &Change<'_>) -> bool {
    let Change::Entry { entry: EntryRef { body: BodyRef::Live { value, marks, .. }, .. }, .. } = *change else {
        return true;
    };
    let Encoding::Collection(kind) = marks.encoding() else { return true };
    CollectionRef::decode(kind, value).is_some_and(|it| crate::types::is_valid(it.to_collection().view()))
}

pub(super) fn snapshot(store: &Store) -> Vec<u8> {
    let mut all = Vec::new();
    let mut next = Some(store.snapshot_start());
    while let Some(from) = next {
        let mut page = Vec::new();
        next = store.snapshot_page(from, &mut page);
        all.append(&mut page);
    }
    all
}

/// The changes up to the first invalid one.
pub(super) fn changes(mut bytes: &[u8]) -> impl Iterator<Item = Change<'_>> {
    std::iter::from_fn(move || Change::take(&mut bytes))
}
