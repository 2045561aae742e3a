//! The interface between commands and the store: a transaction on one key, and the typed reply.

use bytes::Bytes;
use rand::rngs::SmallRng;

use super::ErrorText;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::notify::Classes;
use crate::base::op::ExpiryTime;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::wall::WallOffset;
use crate::protocol::patch::Splice;
use crate::types::collection::{Collection, CollectionRef, CollectionType, Editor};

pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot; use a common {hash tag} or upgrade every member, \
    nothing was done";

pub(super) fn is_wrong_type(error: &ErrorText) -> bool {
    error.0 == WRONG_TYPE
}

/// Exclusive access to one key for the duration of a command.
///
/// The store records each write and event as an effect for replication, the log and subscribers. There is no rollback,
/// so a command must finish its checks before it writes.
pub(crate) trait Transaction {
    /// The coordinator's time, which is constant during the command.
    fn now(&self) -> UnixMs;
    /// Converts the times that clients give or see. All stored times are cluster times, like [`Self::now`].
    fn wall(&self) -> WallOffset;
    /// The cluster time at which an expiry time is reached.
    fn deadline(&self, time: ExpiryTime) -> UnixMs {
        self.wall().deadline(time, self.now())
    }
    /// The maximum length of a value. A command that grows a value must check it.
    fn value_bytes_max(&self) -> usize;
    /// The key's logarithmic access counter, if the eviction policy is LFU.
    fn frequency(&self) -> Option<u8>;
    /// Returns the value, unless the key is absent or expired.
    fn get(&mut self, access: Access) -> Option<Stored<'_>>;
    /// The bytes of memory accounted to the key, or 0 if it is absent.
    fn memory_bytes(&mut self) -> usize;
    /// Stores a value. An expiry time in the past deletes the key. Fails without a change if memory is full.
    fn put(&mut self, value: NewValue<'_>, metadata: Metadata) -> Result<(), ErrorText>;
    /// Changes a string in place, and keeps its metadata. An absent key counts as empty. Returns the new length. Fails
    /// without a change if memory is full.
    fn patch(&mut self, patch: &[Splice<'_>]) -> Result<usize, ErrorText>;

    /// Deletes the key.
    fn delete(&mut self);
    /// Changes the expiry time of an existing key. A time in the past deletes it.
    fn set_expiry(&mut self, expires_at: Option<UnixMs>);
    /// Emits a keyspace event. The store adds `keymiss` and `new` itself.
    fn notify(&mut self, class: Classes, event: &'static str);

    /// A random number generator for this command.
    fn rng(&mut self) -> SmallRng;

    /// Returns the collection, which is empty if the key is absent. Fails if the key has another type.
    fn read(&mut self, kind: CollectionType, access: Access) -> Result<CollectionRef<'_>, ErrorText>;

    /// Replaces a value of any type. An empty collection deletes the key. Emits no event but `new`.
    fn put_collection(&mut self, collection: &Collection, expires_at: Option<UnixMs>) -> Result<(), ErrorText>;

    /// Fails if the value may not grow by this much. For a command that adds far more than the size of its arguments.
    fn check_growth(&mut self, _bytes: usize) -> Result<(), ErrorText> {
        Ok(())
    }

    /// The memory that the command may use while it runs.
    fn spare_bytes(&self) -> usize {
        usize::MAX
    }

    /// Returns true if the store has this version of a stored key, which may be in any partition.
    fn has_version(&self, _key: &[u8], _version: Version) -> bool {
        false
    }

    /// Replaces the value with such a version, including its expiry time. Emits no event but `new`.
    fn put_version(&mut self, _key: &[u8], _version: Version) -> Result<(), ErrorText> {
        Err(CROSS_SLOT.into())
    }

    /// The type of the collection that is being restored in parts, if there is one. [`Self::read`] refuses it.
    fn incomplete_type(&mut self) -> Option<CollectionType> {
        None
    }

    /// Like [`Self::update_with`], for such a collection.
    fn update_incomplete(
        &mut self,
        kind: CollectionType,
        edit: &mut dyn FnMut(&mut Editor<'_>),
    ) -> Result<(), ErrorText> {
        self.update_with(kind, edit)
    }

    /// The object-safe form of `update`.
    fn update_with(&mut self, kind: CollectionType, edit: &mut dyn FnMut(&mut Editor<'_>)) -> Result<(), ErrorText>;

    /// The object-safe form of `on`.
    fn on_with(&mut self, key: &[u8], run: &mut dyn FnMut(&mut dyn Transaction)) -> Result<(), ErrorText>;
}

impl dyn Transaction + '_ {
    /// Edits the collection, starting from an empty one if the key is absent, and deletes it if it ends up empty. Fails if
    /// the key has another type. The edits stay even if `edit` fails.
    #[inline]
    pub(crate) fn update<R>(
        &mut self,
        kind: CollectionType,
        edit: impl FnOnce(&mut Editor<'_>) -> Result<R, ErrorText>,
    ) -> Result<R, ErrorText> {
        let mut edit = Some(edit);
        let mut result = None;
        self.update_with(kind, &mut |editor| result = edit.take().map(|edit| edit(editor)))?;
        result.expect("the store calls the closure once")
    }

    /// Runs part of a command on another key of the same database and store.
    pub(crate) fn on<R>(
        &mut self,
        key: &[u8],
        run: impl FnOnce(&mut dyn Transaction) -> Result<R, ErrorText>,
    ) -> Result<R, ErrorText> {
        let mut run = Some(run);
        let mut result = None;
        self.on_with(key, &mut |tx| result = run.take().map(|run| run(tx)))?;
        result.expect("the store calls the closure once")
    }

    /// Like `get`, but fails if the value is not a string.
    pub(crate) fn string(&mut self, access: Access) -> Result<Option<Stored<'_>>, ErrorText> {
        self.get(access)
            .map(|stored| if stored.kind.is_none() { Ok(stored) } else { Err(WRONG_TYPE.into()) })
            .transpose()
    }
}

/// How a lookup affects statistics and eviction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Counts a hit or miss, and marks the key as recently used.
    Read,
    /// Counts a hit or miss only.
    Inspect,
    /// Does neither. Used before a write.
    Update,
}

/// The attributes that a command preserves when it modifies a value.
#[derive(Clone, Copy, Default)]
pub(crate) struct Metadata {
    pub(crate) expires_at: Option<UnixMs>,
    /// Memcached client flags.
    pub(crate) flags: u32,
}

/// A value borrowed from the store.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    /// Not meaningful for operations that leave an offloaded value on disk (see `storage::memory::cold`).
    pub(crate) value: &'a [u8],
    /// The same bytes, if they are large enough to be reference-counted.
    pub(crate) shared: Option<&'a Bytes>,
    /// The length of the value, even if it is on disk.
    pub(crate) len: usize,
    /// The type of a collection, or `None` for a string.
    pub(crate) kind: Option<CollectionType>,
    pub(crate) version: Version,
    pub(crate) metadata: Metadata,
}

impl Stored<'_> {
    /// Returns the value as a reply, without copying it if it is large.
    pub(super) fn to_reply(self) -> Reply {
        Reply::Bulk(self.shared.map_or_else(|| Bytes::copy_from_slice(self.value), Bytes::clone))
    }
}

/// A value to store.
#[derive(Clone, Copy)]
pub(crate) enum NewValue<'a> {
    /// Always copied. Use this for a part of a larger buffer, such as an argument of a generic command.
    Copied(&'a [u8]),
    /// Retained without a copy if it is large.
    Owned(&'a Bytes),
}

/// A command's reply, independent of the client protocol.
pub(crate) enum Reply {
    Ok,
    Null,
    Int(i64),
    Bulk(Bytes),
    /// An array of integers and nulls.
    Ints(Vec<Option<i64>>),
    Status(&'static str),
}

/// The result of a command. An error means that the command changed nothing.
pub(crate) type CommandResult = Result<Reply, ErrorText>;

/// Passes a result to the encoder.
pub(crate) fn send(result: &CommandResult, sink: &mut impl ReplySink) {
    sink.reply(match result {
        Ok(Reply::Ok) => ReplyRef::Ok,
        Ok(Reply::Null) => ReplyRef::Null,
        Ok(Reply::Int(number)) => ReplyRef::Int(*number),
        Ok(Reply::Bulk(bytes)) if bytes.len() >= LARGE_VALUE_BYTES => ReplyRef::Shared(bytes),
        Ok(Reply::Bulk(bytes)) => ReplyRef::Bulk(bytes),
        Ok(Reply::Ints(numbers)) => ReplyRef::Ints(numbers),
        Ok(Reply::Status(text)) => ReplyRef::Simple((*text).into()),
        // An error may quote an argument, which must not end the line.
        Err(text) => ReplyRef::Error(String::from_utf8_lossy(&text.0).replace(['\r', '\n'], " ").into()),
    });
}
