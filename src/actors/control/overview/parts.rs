//! Asks the members for their parts of a page, and gives this node's part.
//!
//! The questions travel in `Ask::Admin`, which an older node answers with status 404.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::lists::{ENTRIES_MAX, own_clients, own_slow_log};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::error;
use crate::actors::control::membership::forward;
use crate::actors::runtime::overrides::Setting;
use crate::actors::runtime::samples::Sample;
use crate::actors::runtime::task::join_all;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::cluster::reach;
use crate::cluster::view::{Peer, PeerIx, View};
use crate::protocol::keyspace::Mode;
use crate::protocol::native::PeerRequest;

pub(super) const CLUSTER: &str = "cluster";
pub(super) const JOBS: &str = "jobs";
pub(super) const SETTINGS: &str = "settings";
/// Like `SETTINGS`, after the member has dropped the values that only it was given for these comma-separated names.
pub(super) const RESET: &str = "reset";
/// Whether a restore is running: `true` or `false`.
pub(super) const RESTORING: &str = "restoring";
/// The member's own settings that the cluster's override.
pub(super) const OVERRIDDEN: &str = "overridden";
/// Whether the member was started with `--mode strong`.
pub(super) const WANTS_STRONG: &str = "wants-strong";
pub(crate) const CLIENTS: &str = "clients";
pub(crate) const SLOW_LOG: &str = "slowlog";
/// A member may itself wait for a second for another member that hangs.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);

/// Why a member's part is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Down,
    Silent,
    Older,
}

impl Absence {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Silent => "does not answer",
            Self::Older => "runs an older release",
        }
    }
}

/// What one member reports. New fields need a default.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) not_ready: Option<String>,
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) under_replicated: usize,
    pub(super) keys: usize,
    pub(super) memory_max_bytes: u64,
    pub(super) samples: Vec<Sample>,
}

impl Handles {
    /// Returns this node's part of a page, with an HTTP status. `request` has no prefix.
    pub(crate) async fn answer_overview(&self, request: &[u8]) -> (u16, Value) {
        match str::from_utf8(request).ok().and_then(|text| text.split_once('/')) {
            Some((CLUSTER, since)) => (200, json!(own_part(self, since.parse().unwrap_or(0)).await)),
            Some((JOBS, name)) => match self.local.count_jobs(Some(name).filter(|name| !name.is_empty())).await {
                Ok(counts) => (200, json!(counts)),
                Err(_) => (503, error("shutdown", "the node is stopping")),
            },
            Some((SETTINGS, _)) => (200, self.describe_settings()),
            Some((RESET, names)) => {
                let reset = |setting: &mut Setting| {
                    let is_named = names.split(',').any(|name| name == setting.name);
                    setting.node.take_if(|_| is_named);
                    is_named
                };
                self.change_settings(&reset).await;
                (200, self.describe_settings())
            }
            Some((RESTORING, is_running)) => {
                self.set_restoring(is_running == "true").await;
                (200, json!({}))
            }
            Some((OVERRIDDEN, _)) => (200, json!(self.setting_warnings())),
            Some((WANTS_STRONG, _)) => (200, json!(self.live.mode == Some(Mode::Strong))),
            Some((CLIENTS, argument)) => {
                let (share, filter) = share_and_filter(argument);
                (200, own_clients(self, share, filter).await)
            }
            Some((SLOW_LOG, argument)) => (200, own_slow_log(self, share_and_filter(argument).0).await),
            _ => (404, error("not_found", "no such page")),
        }
    }
}

async fn own_part(handles: &Handles, since: UnixMs) -> Part {
    let report = handles.report().await;
    let health = handles.check_health(&report).await.health;
    Part {
        under_replicated: health.under_replicated(),
        not_ready: health.not_ready,
        problems: health.problems,
        warnings: [reach::warnings(&report.view), handles.setting_warnings()].concat(),
        keys: report.store.keys,
        memory_max_bytes: handles.live.memory_bytes_max(),
        samples: handles.services().samples.after(since),
    }
}

/// Asks every member for a list. `question` is `CLIENTS` or `SLOW_LOG`, and only the former uses `filter`.
pub(crate) async fn member_lists(handles: &Handles, question: &str, filter: &str) -> Vec<Value> {
    let view = handles.view.load_full();
    let share = ENTRIES_MAX / members(&view).count().max(1);
    let mut lists = Vec::new();
    for (id, answer) in ask_members(handles, &view, question, &format!("{share}/{filter}")).await {
        let error = answer.as_ref().err().map(|absence| absence.text());
        let mut member =
            answer.ok().filter(Value::is_object).unwrap_or_else(|| json!({ "total": null, "entries": [] }));
        member["id"] = id.as_str().into();
        member["error"] = json!(error);
        lists.push(member);
    }
    lists
}

/// Splits the argument of a question into the number of entries and the filter.
fn share_and_filter(argument: &str) -> (usize, &str) {
    let (share, filter) = argument.split_once('/').unwrap_or_default();
    (share.parse().unwrap_or(0).min(ENTRIES_MAX), filter)
}

/// Parses a member's part. A member whose part is invalid counts as silent.
pub(super) fn parsed<T: DeserializeOwned>(answer: Result<Value, Absence>) -> Result<T, Absence> {
    serde_json::from_value(answer?).map_err(|_| Absence::Silent)
}

/// Asks all members at once, including this node.
pub(super) async fn ask_members<'a>(
    handles: &Handles,
    view: &'a View,
    question: &str,
    argument: &str,
) -> Vec<(&'a NodeId, Result<Value, Absence>)> {
    let body = format!("{question}/{argument}").into_bytes();
    let request = PeerRequest::Overview(&body);
    let ask = async |ix: PeerIx| {
        let response = async {
            if ix == view.me { handles.answer_overview(&body).await } else { forward(handles, ix, request).await }
        };
        match timeout(handles.clock.allow(ANSWER_MAX, 2), response).await {
            Ok((200, part)) => Ok(part),
            Ok((404, _)) => Err(Absence::Older),
            _ => Err(Absence::Silent),
        }
    };
    let part = async |(ix, peer): (PeerIx, &'a Peer)| {
        (&peer.member.id, if view.may_answer(ix) { ask(ix).await } else { Err(Absence::Down) })
    };
    join_all(members(view).map(&part)).await
}

/// The members that have not left.
fn members(view: &View) -> impl Iterator<Item = (PeerIx, &Peer)> {
    view.current_members().filter(|(_, peer)| !peer.member.is_tombstone())
}
