//! Caches recent replies, so that a retried request is not executed twice.
//!
//! All replies have the same lifetime, so the cache is a FIFO queue with an index by request ID. The queue is
//! preallocated to avoid resize pauses. Once it has wrapped around, all of its 7 MB stay resident.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;

use super::fifo_map::FifoMap;
use crate::base::arena::Arena;
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::limits::{RECENT_REPLIES_BYTES_MAX, RECENT_REQUEST_TTL, RECENT_REQUESTS_MAX};
use crate::base::outcome::Outcome;
use crate::base::reply::ReplyKind;

/// Maximum replies purged per insert, which bounds latency after an idle period.
const PURGED_PER_INSERT: usize = 4;
/// Maximum replies purged per tick, in about 100 microseconds.
const PURGED_PER_TICK: usize = 1_000;

struct CachedReply {
    id: RequestId,
    at: UnixMs,
    outcome: Outcome,
}

/// Replies by request ID, retained for [`RECENT_REQUEST_TTL`] within the limits [`RECENT_REQUESTS_MAX`] and
/// [`RECENT_REPLIES_BYTES_MAX`].
pub struct RecentRequests {
    queue: FifoMap<CachedReply>,
    replies: Arena,
    /// Bytes of all replies in the queue.
    bytes: usize,
    /// The newest version among removed replies.
    forgotten: Version,
}

impl Default for RecentRequests {
    fn default() -> Self {
        Self {
            queue: FifoMap::new(2 * RECENT_REQUESTS_MAX, RECENT_REQUESTS_MAX),
            replies: Arena::default(),
            bytes: 0,
            forgotten: Version::ZERO,
        }
    }
}

impl RecentRequests {
    /// Returns the outcome of `id`, unless it has expired.
    pub fn recall(&self, id: RequestId, now: UnixMs) -> Option<&Outcome> {
        let position = self.queue.find(hash(id), |cached| cached.id == id)?;
        self.queue.get(position).filter(|cached| !is_expired(cached, now)).map(|cached| &cached.outcome)
    }

    /// Creates an outcome for [`Self::remember`], usually without allocating.
    pub(crate) fn outcome(&mut self, kind: ReplyKind, reply: &[&[u8]], version: Version) -> Outcome {
        Outcome::copied_with(kind, reply, version, |reply| self.replies.copy(reply))
    }

    /// Stores the outcome of `id`, evicting the oldest replies if full.
    pub fn remember(&mut self, id: RequestId, outcome: Outcome, now: UnixMs) {
        self.purge(PURGED_PER_INSERT, now);
        while self.queue.len() >= RECENT_REQUESTS_MAX || self.bytes + outcome.reply.len() > RECENT_REPLIES_BYTES_MAX {
            self.forget_oldest();
        }
        self.bytes += outcome.reply.len();
        self.queue.push(hash(id), CachedReply { id, at: now, outcome });
    }

    /// Purges a batch of expired replies.
    pub fn tick(&mut self, now: UnixMs) {
        self.purge(PURGED_PER_TICK, now);
    }

    /// Total size of the cached replies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The newest version among removed replies. All recorded requests with newer versions are still cached.
    pub fn forgotten(&self) -> Version {
        self.forgotten
    }

    fn purge(&mut self, count_max: usize, now: UnixMs) {
        for _ in 0..count_max {
            if !self.queue.get(0).is_some_and(|oldest| is_expired(oldest, now)) {
                break;
            }
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let Some(oldest) = self.queue.pop() else { return };
        self.bytes -= oldest.outcome.reply.len();
        self.forgotten = self.forgotten.max(oldest.outcome.version);
    }
}

/// Consecutive requests of a router get consecutive buckets, which share cache lines.
fn hash(id: RequestId) -> u64 {
    FixedState::default().hash_one((id.router, id.sequence >> 16)).wrapping_add(id.sequence)
}

fn is_expired(cached: &CachedReply, now: UnixMs) -> bool {
    u128::from(now.saturating_sub(cached.at)) >= RECENT_REQUEST_TTL.as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::RECENT_REPLY_BYTES_MAX;
    use bytes::Bytes;

    const LIFETIME_MS: u64 = RECENT_REQUEST_TTL.as_millis() as u64;

    fn id(sequence: u64) -> RequestId {
        RequestId { router: 1, sequence }
    }

    fn one(n: i64) -> Outcome {
        Outcome { kind: ReplyKind::Int(n), reply: Bytes::from(format!(":{n}\r\n")), version: Version::ZERO }
    }

    #[test]
    fn an_answer_is_recalled_until_its_lifetime_is_over() {
        let mut recent = RecentRequests::default();
        recent.remember(id(1), one(1), 1_000);
        assert_eq!(recent.recall(id(1), 1_000 + LIFETIME_MS - 1), Some(&one(1)));
        assert_eq!(recent.recall(id(1), 1_000 + LIFETIME_MS), None);
        assert_eq!(recent.recall(id(2), 1_000), None);
    }

    #[test]
    fn expired_replies_are_purged_and_count_is_bounded() {
        let mut recent = RecentRequests::default();
        for sequence in 0..10 {
            recent.remember(id(sequence), one(0), 0);
        }
        for sequence in 10..13 {
            recent.remember(id(sequence), one(0), LIFETIME_MS);
        }
        assert_eq!(recent.queue.len(), 3);
        for sequence in 0..RECENT_REQUESTS_MAX as u64 + 10 {
            recent.remember(id(100 + sequence), one(0), LIFETIME_MS);
        }
        assert_eq!(recent.queue.len(), RECENT_REQUESTS_MAX);
        assert_eq!(recent.recall(id(12), LIFETIME_MS), None);
    }

    #[test]
    fn byte_limit_evicts_and_tracks_version() {
        let mut recent = RecentRequests::default();
        let reply = vec![b'x'; RECENT_REPLY_BYTES_MAX];
        let fit = (RECENT_REPLIES_BYTES_MAX / RECENT_REPLY_BYTES_MAX) as u64;
        let version = |time| Version { time, origin: 1 };
        for n in 1..=fit {
            recent.remember(id(n), Outcome::new(ReplyKind::Value, &[&reply], version(n)), 0);
        }
        assert_eq!((recent.bytes(), recent.forgotten()), (RECENT_REPLIES_BYTES_MAX, Version::ZERO));
        recent.remember(id(fit + 1), one(1), 0);
        assert_eq!((recent.recall(id(1), 0), recent.forgotten()), (None, version(1)));
        assert!(recent.recall(id(2), 0).is_some());
        // A second reply survives removal of the first.
        recent.remember(id(2), one(2), 0);
        recent.forget_oldest();
        assert_eq!(recent.recall(id(2), 0), Some(&one(2)));
        assert_eq!(recent.bytes(), RECENT_REPLIES_BYTES_MAX - 2 * RECENT_REPLY_BYTES_MAX + 2 * one(1).reply.len());
        recent.tick(LIFETIME_MS);
        assert_eq!((recent.bytes(), recent.queue.len()), (0, 0));
    }

    #[test]
    fn oversized_reply_is_cached_as_applied_error() {
        let version = Version { time: 5, origin: 1 };
        let half = vec![b'x'; RECENT_REPLY_BYTES_MAX / 2 + 1];
        let outcome = Outcome::new(ReplyKind::Value, &[&half, &half], version);
        assert_eq!((outcome.kind, outcome.version), (ReplyKind::Error, version));
        assert!(outcome.reply.ends_with(b"applied: yes\r\n"));
    }
}
