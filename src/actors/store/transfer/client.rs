//! The network side of a fetch: finds the replica with the newest version, and copies the value from it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;

use super::{Advance, Ending, Step, StoreActor};
use crate::actors::replication::{Replication, call_peer_within};
use crate::actors::runtime::task::spawn;
use crate::base::encoding::Encoding;
use crate::base::entry::Entry;
use crate::base::hlc::Version;
use crate::base::limits::{LEASE_MAX, LINK_RETRY_AFTER, REQUEST_TIMEOUT};
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::chunk::{Chunk, ChunkRequest, Cursor};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Holding, Key, decode_payload, encode_payload};
use crate::storage::{Assembler, Snapshot};
use crate::types::collection::PACKED_BYTES_MAX;

/// Keys per lookup. Its answers include the values that are smaller than a chunk.
pub(super) const LOOKUP_KEYS_MAX: usize = 64;
/// Concurrent lookups, and concurrent copies in chunks, per store.
const LOOKUPS_MAX: usize = 32;
const COPIES_MAX: usize = 4;
const CHUNK_ATTEMPTS_MAX: usize = 4;
/// Attempts to install a value, spread over two lease periods.
const INSTALL_ATTEMPTS_MAX: u32 = 40;
const INSTALL_WAIT_MAX: Duration = LEASE_MAX.saturating_mul(2);
/// Round trips by which `INSTALL_WAIT_MAX` grows between distant sites.
const INSTALL_ROUND_TRIPS: u64 = 6;

pub(super) struct Permits {
    lookups: Semaphore,
    copies: Semaphore,
}

impl Default for Permits {
    fn default() -> Self {
        Self { lookups: Semaphore::new(LOOKUPS_MAX), copies: Semaphore::new(COPIES_MAX) }
    }
}

pub(super) struct Wanted {
    pub(super) key: Bytes,
    pub(super) id: u64,
    /// `None` asks for the newest version of all replicas.
    pub(super) at_least: Option<Version>,
    /// Entries up to this GC watermark count only from replicas with the complete partition. Another member may have
    /// missed their deletion.
    pub(super) watermark: Version,
}

/// The newest acceptable entry and its source, by the index of the key.
type Found = VecMap<usize, (PeerIx, Entry)>;

#[derive(Clone)]
pub(super) struct Client {
    pub(super) store: Addr<StoreActor>,
    pub(super) replication: Addr<Replication>,
    pub(super) view: Arc<View>,
    pub(super) permits: Rc<Permits>,
}

impl Client {
    /// Looks up the keys, and starts a task for each that completes its fetch.
    pub(super) async fn run(self, wanted: Vec<Wanted>) {
        let _permit = self.permits.lookups.acquire().await;
        let is_replica = |peer, index: usize| {
            self.view.route(Partition::of(&wanted[index].key)).replicas().any(|replica| replica == peer)
        };
        let mut found = self.look_up(&wanted, is_replica).await;

        // The sender of a record may have stopped being a replica.
        let is_lacking = |peer, index: usize| {
            wanted[index].at_least.is_some() && !found.contains_key(&index) && !is_replica(peer, index)
        };
        let elsewhere = self.look_up(&wanted, is_lacking).await;
        found.extend(elsewhere);

        for (index, wanted) in wanted.into_iter().enumerate() {
            let source = found.remove(&index);
            let is_large = source.as_ref().is_some_and(|(_, entry)| entry.as_ref().value_len() > PACKED_BYTES_MAX);
            let client = self.clone();
            spawn(async move {
                let ending = client.complete(&wanted, source).await;
                client.advance(&wanted, Step::End(ending)).await;
            });
            if is_large {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Asks each live member for the keys that `select` accepts.
    async fn look_up(&self, wanted: &[Wanted], select: impl Fn(PeerIx, usize) -> bool) -> Found {
        let peers = self.view.others().map(|(peer, _)| peer).filter(|peer| self.view.may_answer(*peer));
        let selected = |peer| (0..wanted.len()).filter(|index| select(peer, *index)).collect();
        let mut answers: FuturesUnordered<_> = peers.map(|peer| self.entries(peer, wanted, selected(peer))).collect();

        let mut found = Found::new();
        while let Some(entries) = answers.next().await {
            for (index, (peer, entry)) in entries {
                let Wanted { key, at_least, watermark, .. } = &wanted[index];
                let is_trusted =
                    entry.version > *watermark || self.view.route(Partition::of(key)).holders.contains(&peer);
                let is_acceptable = at_least.map_or(is_trusted, |version| entry.version >= version);
                let beats = |best: &Entry| entry.as_ref().merge_order(&best.as_ref()).is_gt();
                if is_acceptable && found.get(&index).is_none_or(|(_, best)| beats(best)) {
                    found.insert(index, (peer, entry));
                }
            }

            // Only a search for the newest version has to wait for every member.
            if found.len() == wanted.len() && wanted.iter().all(|wanted| wanted.at_least.is_some()) {
                break;
            }
        }
        found
    }

    /// Asks `peer` for the keys at `indexes`. After a failure, returns the entries received so far.
    async fn entries(&self, peer: PeerIx, wanted: &[Wanted], mut indexes: Vec<usize>) -> Found {
        let mut found = Found::new();
        while !indexes.is_empty() {
            let keys = indexes.iter().map(|index| (Key(&wanted[*index].key), Version::ZERO)).collect();
            let Some(payload) = self.ask(peer, &Ask::Entries(keys)).await else { break };
            let Some(Answer::Entries(held)) = frame::decode_answer(&payload) else { break };

            // An answer may cover only a prefix of the keys. Removing at least one ensures that the loop ends.
            let answered = held.len().clamp(1, indexes.len());
            for (index, holding) in indexes.drain(..answered).zip(held) {
                if let Holding::Entry(entry) = holding {
                    found.insert(index, (peer, entry.to_entry_with(|value| frame::share(&payload, value))));
                }
            }
        }
        found
    }

    /// Copies the value if the lookup did not include it, installs it and applies the backlog.
    async fn complete(&self, wanted: &Wanted, source: Option<(PeerIx, Entry)>) -> Ending {
        let Some((peer, entry)) = source else { return Ending::NotFound(wanted.at_least) };
        let snapshot = Arc::new(match entry.as_ref().encoding() {
            Some(Encoding::Reference) => match self.copy(peer, wanted).await {
                Ok(snapshot) => snapshot,
                Err(ending) => return ending,
            },
            _ => entry.into(),
        });

        for _ in 0..INSTALL_ATTEMPTS_MAX {
            let is_blocked_by_lease = self.advance(wanted, Step::Install(snapshot.clone())).await;
            if !is_blocked_by_lease {
                // While the snapshot exists, every edit copies the nodes that it changes.
                drop(snapshot);
                while self.advance(wanted, Step::Replay).await {
                    tokio::task::yield_now().await;
                }
                return Ending::Installed;
            }

            tokio::time::sleep(
                self.view.granted_round_trip.allow(INSTALL_WAIT_MAX, INSTALL_ROUND_TRIPS) / INSTALL_ATTEMPTS_MAX,
            )
            .await;
        }
        Ending::Failed
    }

    /// Copies a value from `peer`, one chunk at a time.
    async fn copy(&self, peer: PeerIx, wanted: &Wanted) -> Result<Snapshot, Ending> {
        let _permit = self.permits.copies.acquire().await;
        let mut assembler = Assembler::default();
        let mut next = Some(Cursor::default());
        let mut failures = 0;

        while let Some(cursor) = next {
            if failures == CHUNK_ATTEMPTS_MAX {
                return Err(Ending::Failed);
            }
            let is_still_needed = self.advance(wanted, Step::Copy(assembler.version())).await;
            if !is_still_needed {
                return Err(Ending::Failed);
            }

            let request = encode_payload(&ChunkRequest { key: &wanted.key, cursor });
            let Some(payload) = self.ask(peer, &Ask::Chunk(&request)).await else {
                failures += 1;
                tokio::time::sleep(LINK_RETRY_AFTER).await;
                continue;
            };

            let chunk = frame::decode_reply(&payload).ok_or(Ending::Failed)?;
            let chunk: Chunk<'_> = decode_payload(chunk).map_err(|_| Ending::Corrupt)?;
            assembler.add(&chunk).ok_or(Ending::Corrupt)?;
            next = chunk.next;
            failures = 0;
        }
        assembler.finish().ok_or(Ending::Failed)
    }

    async fn ask(&self, peer: PeerIx, ask: &Ask<'_>) -> Option<Bytes> {
        call_peer_within(&self.replication, peer, Call::ask(ask), REQUEST_TIMEOUT).await.ok()
    }

    async fn advance(&self, wanted: &Wanted, step: Step) -> bool {
        self.store.send(Advance { key: wanted.key.clone(), id: wanted.id, step }).await.unwrap_or(false)
    }
}
