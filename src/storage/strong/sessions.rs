//! The replies to each router's unfinished calls, so that a retry is answered and not executed again.
//!
//! A router reports which of its calls are finished, so the deduplication does not depend on any clock.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::id::RequestId;
use crate::protocol::strong::call::{EncodedReplies, GroupResponse};
use crate::protocol::strong::log::FinishedCall;

/// Each data thread of each node incarnation has a session. The least recently used one is dropped first.
const SESSIONS_MAX: usize = 16 * 1024;
/// The number of sweeps after which an unused session frees its replies.
const SWEEPS_MAX: u8 = 60;
const REPLY_FREED: &str = "TIMEOUT the reply to the first attempt is no longer available, applied: yes";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    by_router: BTreeMap<u64, Session>,
    /// The number of recorded calls, which orders the sessions by their last use.
    calls: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Session {
    finished_below: u64,
    /// By sequence number. `None` once a sweep has freed the replies.
    replies: BTreeMap<u64, Option<EncodedReplies>>,
    last_call: u64,
    #[serde(skip)]
    sweeps: u8,
}

impl Sessions {
    /// The response to a call that must not be executed.
    pub(super) fn recall(&self, id: RequestId) -> Option<GroupResponse> {
        let session = self.by_router.get(&id.router)?;
        if injected_bug!(RepeatedCall) {
            return None;
        }
        if id.sequence < session.finished_below {
            return Some(GroupResponse::Unknown);
        }

        let replies = session.replies.get(&id.sequence)?.clone();
        Some(replies.map_or_else(|| GroupResponse::Failed(REPLY_FREED.into()), GroupResponse::Replies))
    }

    pub(super) fn record(&mut self, call: FinishedCall) {
        self.calls += 1;
        let session = self.by_router.entry(call.id.router).or_default();
        session.last_call = self.calls;
        session.sweeps = 0;

        session.finished_below = session.finished_below.max(call.finished_below);
        session.replies.insert(call.id.sequence, Some(call.replies));
        while let Some(oldest) = session.replies.first_entry().filter(|oldest| *oldest.key() < session.finished_below) {
            oldest.remove();
        }

        if self.by_router.len() > SESSIONS_MAX {
            let oldest = self.by_router.values().map(|session| session.last_call).min();
            self.by_router.retain(|_, session| Some(session.last_call) != oldest);
        }
    }

    /// Forgets the replies to a call that was undone.
    pub(super) fn forget(&mut self, id: RequestId) {
        if let Some(session) = self.by_router.get_mut(&id.router) {
            session.replies.remove(&id.sequence);
        }
    }

    pub(super) fn sweep(&mut self) {
        for session in self.by_router.values_mut() {
            session.sweeps = session.sweeps.saturating_add(1);
            if session.sweeps == SWEEPS_MAX {
                for replies in session.replies.values_mut() {
                    *replies = None;
                }
            }
        }
    }
}
