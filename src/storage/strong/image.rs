//! Rebuilds a shard from the pages of a copy, and converts it to the blocks of a backup. Runs in `trellis-cli`.
//!
//! A *copy* is the leader's stream of a shard's entries as of one moment (`copies.rs`). [`ShardImage::add`] replays its
//! pages into a local store, the *image*, and [`ShardImage::blocks`] encodes that store. To bound its memory, a caller
//! can take data out before the copy ends:
//!
//! - [`ShardImage::take_part`] returns the whole keys received so far, as an image of their own.
//! - [`ShardImage::take_collection_part`] returns some elements of one large collection (`image_parts.rs`). Everywhere
//!   else in this file, a *part* means this.

use bytes::Bytes;
use serde_json::Value as Json;

use super::StateMachine;
use super::backup::is_history;
use super::image_parts::CollectionStream;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::system_key::is_system;
use crate::base::wall::WallOffset;
use crate::jobs::job;
use crate::protocol::backup::{Section, ShardPage};
use crate::protocol::dump::CollectionPart;
use crate::protocol::journal::Change;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::decode_payload;
use crate::protocol::{base64, dump, export, shared};
use crate::storage::store::Store;
use crate::storage::table::{PackedRef, collection_of};

/// A block ends once it has this many bytes or entries.
const BLOCK_BYTES: usize = 1 << 20;
const BLOCK_ENTRIES: usize = 1_000;
/// The size from which [`ShardImage::take_part`] returns the keys so far.
const PARTIAL_IMAGE_BYTES: usize = 8 << 20;

/// One shard of a strong keyspace at one point in time.
pub struct ShardImage {
    pub(crate) store: Store,
    /// Received bytes that cannot be replayed yet, because they end in the middle of an entry.
    pending_bytes: Vec<u8>,
    /// The writes during the copy, which only releases before 0.4.0 send. They are replayed after the last page.
    legacy_changes: Vec<u8>,
    /// Present if large collections bypass `store`.
    collection_stream: Option<CollectionStream>,
}

/// Encoded entries of one kind.
pub enum ImageBlock {
    /// Users' keys or hook events, in the form in which a backup holds all others, and their number.
    Entries(Vec<u8>, usize),
    /// The value of a record in [`Section::Shards`].
    Verbatim(Vec<u8>),
}

/// How entries are encoded in a block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockFormat {
    /// Converted by [`prepared_for_restore`], for [`ImageBlock::Entries`].
    Entries,
    /// With their values as stored, for [`ImageBlock::Verbatim`]. Keyspaces with history use this.
    Verbatim,
}

pub(super) type Block = Result<ImageBlock, &'static str>;

impl ShardImage {
    /// `hash_seed` must be random.
    pub fn new(hash_seed: u64) -> Self {
        Self::of(StateMachine::new(GroupId { keyspace: 0, shard: 0 }, VALUE_BYTES_MAX, hash_seed, 0).store)
    }

    /// The image of a store that was read from a data directory.
    pub(crate) fn of(store: Store) -> Self {
        Self { store, pending_bytes: Vec::new(), legacy_changes: Vec::new(), collection_stream: None }
    }

    /// Makes the image return large collections only through [`Self::take_collection_part`].
    #[doc(hidden)]
    #[must_use]
    pub fn passing_parts(self) -> Self {
        Self { collection_stream: Some(CollectionStream::default()), ..self }
    }

    /// Takes the next part of a large collection. Until its last one, [`Self::take_part`] returns nothing.
    #[doc(hidden)]
    pub fn take_collection_part(&mut self) -> Option<CollectionPart> {
        self.collection_stream.as_mut()?.take()
    }

    /// Adds the reply to a read. Returns whether the image is complete, or `None` if the reply is malformed.
    pub fn add(&mut self, reply: &Json) -> Option<bool> {
        let encoded = base64::decode(reply["page"].as_str()?.as_bytes())?;
        let page: ShardPage = decode_payload(&encoded).ok()?;
        drop(encoded);

        self.store.wall = WallOffset(reply["wall_offset_ms"].as_i64().unwrap_or(0));
        self.pending_bytes.extend_from_slice(&page.snapshot);
        self.legacy_changes.extend_from_slice(&page.changes);

        // An aligned page ends with a whole entry.
        if page.is_aligned {
            let mut changes = std::mem::take(&mut self.pending_bytes);
            if let Some(collection_stream) = &mut self.collection_stream {
                changes = collection_stream.extract(&changes, self.store.wall)?;
            }
            let changes = Bytes::from(changes);
            shared::within(&changes, || self.store.replay_committed(&changes))?;
        }
        if !page.is_last {
            return Some(false);
        }

        self.store.replay_committed(&std::mem::take(&mut self.legacy_changes))?;
        // The replay could not rebuild some keys, so the backup would be incomplete.
        if self.store.lost_keys() > 0 {
            return None;
        }
        Some(true)
    }

    /// Takes the keys so far, once there are many, or any if the image `is_complete`. Only for the main shard: in a
    /// copy from an older release, later pages may change the keys of earlier ones.
    #[doc(hidden)]
    pub fn take_part(&mut self, is_complete: bool, hash_seed: u64) -> Option<Self> {
        let has_entries = self.store.partitions().any(|partition| self.store.is_filled(partition));
        let is_due = is_complete || self.store.live_bytes() >= PARTIAL_IMAGE_BYTES;
        // The rest of a half-received collection must reach the same store, and other keys must not come between the
        // parts that the caller takes.
        let is_within_collection = self.store.awaits_parts()
            || self.collection_stream.as_ref().is_some_and(|collection_stream| collection_stream.is_within_collection);
        if !has_entries || !is_due || is_within_collection {
            return None;
        }

        let mut partial_image = Self::new(hash_seed);
        std::mem::swap(&mut partial_image.store, &mut self.store);
        Some(partial_image)
    }

    /// The selected users' keys, with their entries as a backup has them.
    #[doc(hidden)]
    pub fn values(&self, selects: &dyn Fn(&[u8]) -> bool) -> Vec<(Bytes, Result<Entry, &'static str>)> {
        let segments = self.store.data.tables.iter().flat_map(|table| table.segments());
        let selected = segments.flat_map(|segment| segment.iter()).filter(|stored| selects(stored.key()));

        let mut values = Vec::new();
        for stored in selected {
            let Some(entry) = self.entry(stored.key()) else { continue };
            let prepared = self.payload(stored).map(|payload| prepared_for_restore(entry, payload));
            values.push((Bytes::copy_from_slice(stored.key()), prepared));
        }
        values
    }

    /// The number of users' keys.
    pub fn key_count(&self) -> usize {
        self.store.len()
    }

    /// Converts a complete image: first the waiting hook events, then the keys' histories, and then the keys.
    ///
    /// A restore follows this order. A key may expire as soon as it is restored, which appends to its history, so that
    /// history must be there already.
    pub fn blocks(&self, has_history: bool) -> impl Iterator<Item = Result<ImageBlock, &'static str>> {
        let events = self.blocks_of(|key| Section::of(key) == Some(Section::Jobs), BlockFormat::Entries);
        let histories = self.blocks_of(is_history, BlockFormat::Verbatim);
        let key_format = if has_history { BlockFormat::Verbatim } else { BlockFormat::Entries };
        let keys = self.blocks_of(|key| !is_system(key), key_format);
        events.chain(histories).chain(keys)
    }

    /// A key's entry, with its times converted from the cluster's clock to the wall clock.
    fn entry(&self, key: &[u8]) -> Option<Entry> {
        let mut entry = self.store.whole_entry(key)?;
        let wall = self.store.wall;
        if let Body::Live { value, deadline, .. } = &mut entry.body {
            *deadline = deadline.map(|at| wall.to_wall(at));
            if let Some(shifted) = job::shift_record(key, value, wall.0) {
                *value = Bytes::from(shifted);
            }
        }
        Some(entry)
    }

    /// A collection in the form that `RESTORE` takes, or `None` if the value is not a collection.
    fn payload(&self, stored: PackedRef<'_>) -> Result<Option<Bytes>, &'static str> {
        collection_of(stored).map(|collection| dump::pack_for_client(collection, self.store.wall)).transpose()
    }

    fn blocks_of(&self, selects: fn(&[u8]) -> bool, format: BlockFormat) -> impl Iterator<Item = Block> {
        let segments = self.store.data.tables.iter().flat_map(|table| table.segments());
        let entries = segments.flat_map(|segment| segment.iter_all()).map(|(entry, _)| entry);
        self.encode(Box::new(entries.filter(move |entry| selects(entry.key()))), format)
    }

    pub(super) fn encode<'a>(
        &'a self,
        entries: Box<dyn Iterator<Item = PackedRef<'a>> + 'a>,
        format: BlockFormat,
    ) -> impl Iterator<Item = Block> {
        let mut encoder = BlockEncoder { image: self, entries, format, split: None };
        std::iter::from_fn(move || encoder.next_block().transpose())
    }
}

/// Divides entries of an image into blocks.
struct BlockEncoder<'a> {
    image: &'a ShardImage,
    entries: Box<dyn Iterator<Item = PackedRef<'a>> + 'a>,
    format: BlockFormat,
    split: Option<SplitCollection<'a>>,
}

/// A collection that is too large for one payload, and its remaining parts.
struct SplitCollection<'a> {
    stored: PackedRef<'a>,
    payloads: Box<dyn Iterator<Item = Bytes> + 'a>,
}

impl BlockEncoder<'_> {
    fn next_block(&mut self) -> Result<Option<ImageBlock>, &'static str> {
        let wall = self.image.store.wall;
        let mut block = Vec::new();
        let mut count = 0;

        while block.len() < BLOCK_BYTES && count < BLOCK_ENTRIES {
            if let Some(SplitCollection { stored, payloads }) = &mut self.split {
                // Each part is a block of its own, so first return the entries before it.
                if count > 0 {
                    break;
                }
                if let Some(payload) = payloads.next() {
                    let expires_at = stored.deadline().map(|at| wall.to_wall(at));
                    encode_part(stored.key(), stored.version(), expires_at, &payload, &mut block);
                    count = 1;
                    break;
                }
                self.split = None;
            }

            let Some(stored) = self.entries.next() else { break };
            if let Some(collection) = stored.large_collection()
                && collection.memory() > dump::WHOLE_BYTES_MAX
            {
                let payloads = Box::new(dump::pack_parts(collection.view(), wall));
                self.split = Some(SplitCollection { stored, payloads });
            } else if let Some(mut entry) = self.image.entry(stored.key()) {
                if self.format == BlockFormat::Entries {
                    entry = prepared_for_restore(entry, self.image.payload(stored)?);
                }
                Change::Entry { key: stored.key(), entry: entry.as_ref() }.encode(&mut block);
                count += 1;
            }
        }

        let block = match self.format {
            BlockFormat::Entries => ImageBlock::Entries(block, count),
            BlockFormat::Verbatim => ImageBlock::Verbatim(block),
        };
        Ok((count > 0).then_some(block))
    }
}

impl CollectionPart {
    /// The part as a block of a backup.
    pub fn to_block(&self) -> Vec<u8> {
        let mut block = Vec::new();
        encode_part(&self.key, self.version, self.expires_at, &self.payload, &mut block);
        block
    }
}

fn encode_part(key: &[u8], version: Version, deadline: Option<UnixMs>, payload: &[u8], block: &mut Vec<u8>) {
    let body = BodyRef::Live { value: payload, deadline, marks: export::metadata(payload) };
    Change::Entry { key, entry: EntryRef { version, body } }.encode(block);
}

/// A backup holds a collection as its Trellis payload, and a string without its CAS unique.
fn prepared_for_restore(mut entry: Entry, payload: Option<Bytes>) -> Entry {
    if let Body::Live { value, marks, .. } = &mut entry.body {
        match payload {
            Some(payload) => *value = payload,
            None => marks.cas = None,
        }
    }
    entry
}
