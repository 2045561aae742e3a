//! Merges the watch logs of all members into one stream, for HTTP, gRPC and the native protocol.
//!
//! The cursor holds all state, so any node can resume a stream. A member is polled again only after the client has
//! taken its earlier events, so a slow client causes a gap rather than a growing queue.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt};
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, sleep_until, timeout};

use super::error::Error;
use crate::actors::connection::handles::Handles;
use crate::base::counters::Counter;
use crate::base::limits::{LINK_RETRY_AFTER, WATCHES_MAX};
use crate::base::user::User;
use crate::base::vec_map::VecMap;
use crate::cluster::view::PeerIx;
use crate::commands::equivalents;
use crate::protocol::watch::{Cursor, Event, Gap, INVALIDATIONS, MemberCursor, PREFIX_BYTES_MAX, Page, Poll, Position};

/// The interval of progress events on an idle stream.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// How often an idle stream checks the membership, its user and whether the node is stopping.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between polls that find nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Retries of a poll before the member is reported as unreachable.
const RETRIES_MAX: usize = 4;
/// How long a native request waits for an event.
const BATCH_WAIT: Duration = Duration::from_secs(1);

/// A member's key in the cursor, and its pages unless it is unreachable.
type Polled = (u32, Option<Vec<Page>>);

/// One client's watch of a prefix.
pub(crate) struct Watcher {
    handles: Arc<Handles>,
    user: Option<Arc<User>>,
    prefix: Bytes,
    cursor: Cursor,
    /// Events for the client, each with the cursor that resumes after it.
    ready: VecDeque<(Event, String)>,
    polls: FuturesUnordered<BoxFuture<'static, Polled>>,
    /// The members in `polls`.
    polling: BTreeSet<u32>,
    _permit: OwnedSemaphorePermit,
}

impl Watcher {
    /// Returns once every member logs the prefix or has caused a gap. An empty cursor starts at the present.
    pub(crate) async fn open(
        handles: Arc<Handles>,
        user: Option<Arc<User>>,
        prefix: &[u8],
        cursor: &[u8],
    ) -> Result<Self, Error> {
        if user.as_ref().is_some_and(|user| equivalents::listing(user, prefix).is_err()) {
            handles.note(Counter::Denied);
            return Err(Error::new(403, "forbidden", "permission denied for this prefix"));
        }
        if prefix.len() > PREFIX_BYTES_MAX {
            return Err(Error::new(400, "bad_request", format!("`prefix` exceeds {PREFIX_BYTES_MAX} bytes")));
        }
        if prefix == INVALIDATIONS {
            return Err(Error::new(400, "bad_request", "`prefix` is reserved for internal use"));
        }

        let is_new = cursor.is_empty();
        let cursor = if is_new { Some(Cursor::default()) } else { Cursor::parse(cursor) };
        let cursor =
            cursor.ok_or_else(|| Error::new(400, "bad_request", "`cursor` must be the ID of a watch event"))?;

        let Ok(_permit) = handles.services().permits.watches.clone().try_acquire_owned() else {
            handles.note(Counter::Busy);
            return Err(Error::new(503, "busy", format!("a node serves at most {WATCHES_MAX} watches")));
        };

        let prefix = Bytes::copy_from_slice(prefix);
        let (ready, polls, polling) = Default::default();
        let mut watcher = Self { handles, user, prefix, cursor, ready, polls, polling, _permit };
        watcher.poll_all(is_new).await;
        Ok(watcher)
    }

    /// The events with their cursors. The stream ends when the node begins to stop or the user loses access.
    pub(crate) fn into_stream(mut self) -> BoxStream<'static, (Event, String)> {
        self.emit(Event::Progress);
        stream::unfold(self, |mut watcher| async move { Some((watcher.next().await?, watcher)) }).fuse().boxed()
    }

    async fn next(&mut self) -> Option<(Event, String)> {
        let keep_alive_at = self.handles.clock.monotonic() + KEEP_ALIVE;
        while self.ready.is_empty() && !self.must_end() {
            for (member, peer) in self.update_members() {
                if self.polling.insert(member) {
                    self.polls.push(self.poll(member, peer, true));
                }
            }
            match timeout(CHECK_INTERVAL, self.polls.next()).await {
                Ok(Some(polled)) => self.accept(polled, false),
                Ok(None) => sleep(CHECK_INTERVAL).await,
                Err(_) => {}
            }
            if self.handles.clock.monotonic() >= keep_alive_at {
                self.emit(Event::Progress);
            }
        }
        self.ready.pop_front().filter(|_| !self.must_end())
    }

    fn must_end(&self) -> bool {
        let has_lost_access = |user: &User| user.is_revoked() || equivalents::listing(user, &self.prefix).is_err();
        self.handles.services().drain.has_begun() || self.user.as_deref().is_some_and(has_lost_access)
    }

    fn emit(&mut self, event: Event) {
        self.ready.push_back((event, self.cursor.to_text()));
    }

    /// Returns the members that can coordinate writes, and removes all others from the cursor.
    fn update_members(&mut self) -> VecMap<u32, PeerIx> {
        let view = self.handles.view.load_full();
        let members: VecMap<_, _> = view
            .current_members()
            .filter(|(_, peer)| peer.member.weight > 0 || !peer.member.held_now().is_empty())
            .map(|(index, peer)| (peer.member.id.origin(0), index))
            .collect();
        if self.cursor.0.extract_if(.., |member, _| !members.contains_key(member)).count() > 0 {
            self.emit(Event::Gap(Gap::MemberLeft));
        }
        members
    }

    /// Polls every member once, without waiting for events.
    async fn poll_all(&mut self, is_new: bool) {
        let polls = join_all(self.update_members().into_iter().map(|(member, peer)| self.poll(member, peer, false)));
        for polled in polls.await {
            self.accept(polled, is_new);
        }
    }

    fn poll(&self, member: u32, peer: PeerIx, waits: bool) -> BoxFuture<'static, Polled> {
        let MemberCursor { position, is_unreachable } = self.cursor.0.get(&member).cloned().unwrap_or_default();
        let handles = self.handles.clone();
        let poll = Poll { prefix: self.prefix.clone(), from: position, waits };
        Box::pin(async move {
            let started = handles.clock.monotonic();
            let mut pages = handles.poll_member(peer, &poll).await;
            for _ in 0..RETRIES_MAX {
                if pages.is_some() || is_unreachable || !handles.view.load().may_answer(peer) {
                    break;
                }
                sleep(LINK_RETRY_AFTER).await;
                pages = handles.poll_member(peer, &poll).await;
            }
            if waits && pages.iter().flatten().all(Page::is_empty) {
                sleep_until(started + POLL_INTERVAL).await;
            }
            (member, pages)
        })
    }

    /// Turns the result of a poll into events. `is_new` is set for the polls that define the start of the watch.
    fn accept(&mut self, (member, pages): Polled, is_new: bool) {
        self.polling.remove(&member);
        let state = self.cursor.0.entry(member).or_default();
        let was_unreachable = std::mem::replace(&mut state.is_unreachable, pages.is_none());
        let Some(pages) = pages else {
            if !was_unreachable {
                self.emit(Event::Gap(Gap::MemberUnreachable));
            }
            return;
        };
        let start = Position { origin: pages[0].origin, next: pages.iter().map(|page| page.start).collect() };
        let has_joined = state.position.replace(start).is_none() && !is_new;
        if let Some(gap) = pages.iter().find_map(|page| page.gap).or(has_joined.then_some(Gap::MemberJoined)) {
            self.emit(Event::Gap(gap));
        }
        for (shard, page) in pages.into_iter().enumerate() {
            for (sequence, change) in page.changes {
                self.cursor.advance(member, shard, sequence + 1);
                self.emit(Event::Change(change));
            }
            self.cursor.advance(member, shard, page.end);
        }
    }
}

impl Handles {
    /// Answers the native `GET v1/watch?{query}` with one batch of events. Waits for events only if given a cursor.
    pub(crate) async fn watch_batch(&self, user: Option<Arc<User>>, query: &[u8]) -> (u16, String) {
        let mut prefix = Vec::new();
        let mut cursor = Vec::new();
        for parameter in String::from_utf8_lossy(query).replace('+', " ").split_terminator('&') {
            match parameter.split_once('=') {
                Some(("prefix", text)) => prefix = percent_decode_str(text).collect(),
                Some(("cursor", text)) => cursor = percent_decode_str(text).collect(),
                _ => {
                    return Error::new(400, "bad_request", "unknown parameter; supported parameters: prefix, cursor")
                        .into_response();
                }
            }
        }

        let deadline = self.clock.monotonic() + BATCH_WAIT;
        let mut watcher = match Watcher::open(Arc::new(self.clone()), user, &prefix, &cursor).await {
            Ok(watcher) => watcher,
            Err(refusal) => return refusal.into_response(),
        };

        // Long polls would outlive this request and accumulate on idle members.
        while !cursor.is_empty() && watcher.ready.is_empty() && self.clock.monotonic() < deadline {
            sleep(POLL_INTERVAL).await;
            watcher.poll_all(false).await;
        }

        let events: Vec<_> = watcher.ready.iter().filter_map(|(event, _)| Some(event.to_json()?.1)).collect();
        (200, json!({ "events": events, "cursor": watcher.cursor.to_text() }).to_string())
    }
}
