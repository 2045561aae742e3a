//! Pages about the whole cluster. The node asks every member for its part, and names those that do not answer.
//!
//! The questions travel in `Ask::Admin`, which an older node answers with status 404.

mod cluster;
mod job_counts;
mod sampler;

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::membership::forward;
use super::pages::error;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::join_all;
use crate::base::id::NodeId;
use crate::base::user::User;
use crate::cluster::view::{Peer, PeerIx, View};

pub(crate) use cluster::cluster;
pub(crate) use job_counts::job_counts;
pub(crate) use sampler::sample_continuously;

/// Precedes a question in `Ask::Admin`. Only members may ask, because the answers are not filtered by user.
const PREFIX: &str = "overview/";
/// A member may itself wait for a second for another member that hangs.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);

/// Why a member's part is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absence {
    Down,
    Silent,
    Older,
}

impl Absence {
    fn text(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Silent => "does not answer",
            Self::Older => "runs an older release",
        }
    }
}

impl Handles {
    /// Like [`Self::admin_as`], but also answers the questions that only members may ask.
    pub(crate) async fn admin_for_member(&self, user: Option<&User>, request: &[u8]) -> (u16, String) {
        if !request.starts_with(PREFIX.as_bytes()) {
            return self.admin_as(user, request).await;
        }
        let (status, part) = Box::pin(answer(self, request)).await;
        (status, part.to_string())
    }
}

/// Returns this node's part of a page, with an HTTP status. `request` starts with [`PREFIX`].
async fn answer(handles: &Handles, request: &[u8]) -> (u16, Value) {
    let question = str::from_utf8(request).ok().and_then(|text| text.strip_prefix(PREFIX)?.split_once('/'));
    match question {
        Some((cluster::QUESTION, since)) => (200, json!(cluster::own_part(handles, since.parse().unwrap_or(0)).await)),
        Some((job_counts::QUESTION, name)) => {
            match handles.local.count_jobs(Some(name).filter(|name| !name.is_empty())).await {
                Ok(counts) => (200, json!(counts)),
                Err(_) => (503, error("shutdown", "the node is stopping")),
            }
        }
        _ => (404, error("not_found", "no such page")),
    }
}

/// Asks all members at once, including this node.
async fn ask_members<'a, T: DeserializeOwned>(
    handles: &Handles,
    view: &'a View,
    question: &str,
    argument: &str,
) -> Vec<(&'a NodeId, Result<T, Absence>)> {
    let request = format!("{PREFIX}{question}/{argument}");
    let ask = async |ix: PeerIx| {
        let response = async {
            if ix == view.me { answer(handles, request.as_bytes()).await } else { forward(handles, ix, &request).await }
        };
        match timeout(handles.clock.allow(ANSWER_MAX, 2), response).await {
            Ok((200, part)) => serde_json::from_value(part).map_err(|_| Absence::Silent),
            Ok((404, _)) => Err(Absence::Older),
            _ => Err(Absence::Silent),
        }
    };
    let part = async |(ix, peer): (PeerIx, &'a Peer)| {
        (&peer.member.id, if view.may_answer(ix) { ask(ix).await } else { Err(Absence::Down) })
    };
    join_all(view.current_members().filter(|(_, peer)| !peer.member.is_tombstone()).map(&part)).await
}
