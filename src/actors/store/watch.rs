//! Answers long polls of this node's watch logs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::StoreActor;
use super::invalidations::Invalidations;
use super::shards::{Gone, Local};
use crate::actors::runtime::task::try_join_all;
use crate::protocol::watch::{Gap, INVALIDATIONS, Page, Poll};
use crate::storage::strong::events::Listeners;

/// Longest delay of an empty answer. Meanwhile, pings keep the sender's link from stalling.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum waiting polls, which occupy peer links. Further ones are answered at once.
const WAITERS_MAX: usize = 128;
/// The pause after a poll was woken by a change under another prefix.
const REREAD_DELAY: Duration = Duration::from_millis(10);

/// The polls that wait for a log to grow beyond `end`.
#[derive(Default)]
struct Polls {
    polls: Vec<Weak<Notify>>,
    end: u64,
}

impl Polls {
    #[inline]
    fn wake(&mut self, end: u64) {
        if self.end == end {
            return;
        }

        self.end = end;
        for poll in self.polls.drain(..) {
            if let Some(wake) = poll.upgrade() {
                wake.notify_one();
            }
        }
    }
}

/// The readers of this store's logs: key watches, and `CLIENT TRACKING`.
#[derive(Default)]
pub(super) struct Waiters {
    watching: Polls,
    tracking: Polls,
    pub(super) invalidations: Invalidations,
    /// Present once a Raft group has started on this arbiter.
    pub(super) listeners: Option<Arc<ArcSwap<Listeners>>>,
}

/// Returns a page, and whether `wake` will be notified when the log grows.
#[derive(Message)]
#[rtype(result = "(Page, bool)")]
struct ReadLog {
    prefix: Bytes,
    from: Option<u64>,
    wake: Weak<Notify>,
}

impl StoreActor {
    #[inline]
    pub(super) fn wake_watchers(&mut self) {
        self.update_listeners();
        self.watchers.watching.wake(self.core.watch_log().end());
        if self.watchers.invalidations.log.is_active() {
            self.log_invalidations();
            self.watchers.tracking.wake(self.watchers.invalidations.log.end());
        }
    }
}

handlers!(
    fn handle(self: &mut StoreActor, ReadLog { prefix, from, wake }: ReadLog) -> MessageResult<ReadLog> {
        let is_tracking = prefix == INVALIDATIONS;
        let now = self.clock.unix_ms();
        let page = if is_tracking {
            self.log_invalidations();
            self.watchers.invalidations.log.read(self.core.origin(), &Bytes::new(), from, now)
        } else {
            self.core.read_watch_log(&prefix, from, now)
        };

        let waiting = if is_tracking { &mut self.watchers.tracking } else { &mut self.watchers.watching };
        waiting.polls.retain(|wake| wake.strong_count() > 0);
        let waits = page.is_empty() && waiting.polls.len() < WAITERS_MAX;
        if waits {
            waiting.wake(page.end);
            waiting.polls.push(wake);
        }

        self.wake_watchers();
        MessageResult((page, waits))
    }
);

impl Local {
    /// Answers a poll with a page per store.
    pub(crate) async fn poll_watch(&self, Poll { prefix, from, waits }: &Poll) -> Result<Vec<Page>, Gone> {
        let Some(from) = from else {
            let (pages, _) = self.read_logs(prefix, &[]).await?;
            return Ok(pages);
        };

        let (mut pages, mut wake) = self.read_logs(prefix, &from.next).await?;
        let has_restarted = pages[0].origin != from.origin || pages.len() != from.next.len();
        if has_restarted {
            (pages, _) = self.read_logs(prefix, &[]).await?;
            wake = None;
            pages[0].gap = Some(Gap::MemberRestarted);
        }

        let wait = async {
            while *waits && let Some(grown) = wake.take() {
                grown.notified().await;
                let next: Vec<u64> = pages.iter().map(|page| page.end).collect();
                (pages, wake) = self.read_logs(prefix, &next).await?;
                if wake.is_some() {
                    sleep(REREAD_DELAY).await;
                }
            }
            Ok::<_, Gone>(())
        };
        timeout(WAIT_MAX, wait).await.unwrap_or(Ok(()))?;
        Ok(pages)
    }

    /// Returns a page per store and, if all are empty and the caller may wait, a signal that a log has grown.
    async fn read_logs(&self, prefix: &Bytes, next: &[u64]) -> Result<(Vec<Page>, Option<Arc<Notify>>), Gone> {
        let wake = Arc::new(Notify::new());
        let read = |shard: usize| {
            let prefix = prefix.clone();
            let from = next.get(shard).copied();
            let wake = Arc::downgrade(&wake);
            self.stores[shard].send(ReadLog { prefix, from, wake })
        };

        let (pages, waits): (_, Vec<bool>) = try_join_all((0..self.stores.len()).map(read)).await?.into_iter().unzip();
        let may_wait = !waits.contains(&false);
        Ok((pages, may_wait.then_some(wake)))
    }
}
