//! `CONFIG SET`, and the requests that list and reset the settings of all members.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::parts::{OVERRIDDEN, RESET, RESTORING, SETTINGS, WANTS_STRONG, ask_members, parsed};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::error;
use crate::actors::runtime::catalog::NoChange;
use crate::actors::runtime::overrides::{MEMORY, is_cluster_wide};
use crate::actors::runtime::wait::wait_until;
use crate::base::error::{ErrorText, OwnedError};
use crate::base::feature::Feature;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::commands::session::settings::mutable_names;
use crate::protocol::catalog::{Change, Section};
use crate::protocol::keyspace::Mode;

/// For so long after its start, a node that has no cluster yet delays a change. Applications make one when they start.
const FORMING_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Handles {
    /// Executes a valid `CONFIG SET`. A setting that cannot be changed for the cluster is changed for this node.
    pub(crate) async fn config_set(&self, mut values: Vec<(&'static str, String)>) {
        let view = self.view.load_full();
        let shares_limit = view.expected_mode(self.live.mode) == Mode::Strong
            && (view.bootstrap().is_none() || view.supports(Feature::LargeValues));
        let is_shared = |name: &str| is_cluster_wide(name, shares_limit);
        let shared: Vec<_> = values.iter().filter(|(name, _)| is_shared(name)).cloned().collect();

        if !shared.is_empty() {
            let is_over = || self.view.load().bootstrap().is_some() || self.clock.uptime() >= FORMING_MAX;
            wait_until(POLL_INTERVAL, &is_over).await;
            let changes = shared.iter().map(|(name, value)| change(name, Some(value.clone().into()))).collect();
            match store(self, changes).await {
                Ok(()) => {
                    ask(self, RESET, &Vec::from_iter(shared.iter().map(|(name, _)| *name)).join(",")).await;
                    values.retain(|value| !shared.contains(value));
                }
                Err(error) => tracing::warn!(%error, "CONFIG SET changes only this node"),
            }
        }

        if !values.is_empty() {
            let applied = self.change_settings(&|setting| {
                let Some((_, value)) = values.iter().find(|(name, _)| *name == setting.name) else { return false };
                setting.node = Some(value.clone());
                true
            });
            let _ = timeout(REQUEST_TIMEOUT, applied).await;
        }
    }
}

/// `/v1/settings`.
pub(crate) async fn list_settings(handles: &Handles) -> Value {
    ask(handles, SETTINGS, "").await
}

/// `/v1/settings/{name}/reset`: returns all members to their own value.
pub(crate) async fn reset_setting(handles: &Handles, name: &str) -> (u16, Value) {
    let Some(name) = mutable_names().find(|known| known.eq_ignore_ascii_case(name)) else {
        let known = Vec::from_iter(mutable_names()).join(", ");
        return (404, error("not_found", &format!("no such setting; CONFIG SET can change {known}")));
    };
    let has_limit = handles.live.catalog.load().get(Section::Cluster, MEMORY).is_some();
    let stored = if is_cluster_wide(name, has_limit) { store(handles, vec![change(name, None)]).await } else { Ok(()) };
    let page = ask(handles, RESET, name).await;
    stored.map_or_else(|failure| (503, error("unavailable", failure.get().message)), |()| (200, page))
}

/// Gives every member the margin of memory for a restore, or takes it back.
pub(crate) async fn set_restoring(handles: &Handles, is_running: bool) {
    ask(handles, RESTORING, &is_running.to_string()).await;
}

/// A warning for each member whose own memory limit is overridden.
pub(crate) async fn overridden_limits(handles: &Handles) -> Vec<String> {
    if handles.live.catalog.load().get(Section::Cluster, MEMORY).is_none() {
        return Vec::new();
    }
    let view = handles.view.load_full();
    let answers = ask_members(handles, &view, OVERRIDDEN, "").await.into_iter();
    answers.flat_map(|(_, answer)| parsed::<Vec<String>>(answer).unwrap_or_default()).collect()
}

/// The problem of a node without `--mode` whose cluster is `lww`, although another member expects it to be strong.
pub(crate) async fn missing_mode(handles: &Handles) -> Option<String> {
    let view = handles.view.load_full();
    // Strong mode needs a data directory, so other nodes are spared the question.
    if handles.live.mode.is_some() || handles.disk.is_none() || view.rules.has_built_in() || !view.has_formed() {
        return None;
    }
    let answers = ask_members(handles, &view, WANTS_STRONG, "").await;
    let (node, _) = answers.into_iter().find(|(_, answer)| *answer == Ok(json!(true)))?;
    Some(format!(
        "`{node}` has --mode strong, but this node has no --mode and the cluster is lww; `trellis-cli mode strong \
         --convert` converts it"
    ))
}

fn change(name: &str, value: Option<Bytes>) -> Change {
    Change { section: Section::Cluster, name: name.to_owned(), value }
}

async fn store(handles: &Handles, changes: Vec<Change>) -> Result<(), OwnedError> {
    if changes.iter().any(|change| change.value.is_some()) {
        let has_limit = changes.iter().any(|change| change.name == MEMORY);
        handles
            .view
            .load()
            .require(if has_limit { Feature::LargeValues } else { Feature::Settings })
            .map_err(|error| ErrorText::from(error.to_string()))?;
    }
    handles.change_catalog(NoChange::Fails, &|_| Ok(changes.clone())).await
}

/// Lists the settings with which the members answer.
async fn ask(handles: &Handles, question: &str, names: &str) -> Value {
    let view = handles.view.load_full();
    let mut members = Vec::new();
    for (id, part) in ask_members(handles, &view, question, names).await {
        let error = part.as_ref().err().map(|absence| absence.text());
        members.push(json!({ "id": id.as_str(), "error": error, "settings": part.ok() }));
    }
    json!({ "members": members })
}
