//! Creates the keyspaces of the configuration file, once per start of the node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::change;
use super::definition::{self, check_update, to_json};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Result;
use crate::actors::runtime::wait::wait_until_async;
use crate::protocol::keyspace::Keyspace;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long writes wait for a missing keyspace, whose range they would otherwise fill with leaderless keys.
const WRITES_WAIT_MAX: Duration = Duration::from_secs(10);

/// Checks the names and JSON definitions. The error has the index of the keyspace, and names it.
pub(crate) fn check(declared: &[(String, String)]) -> std::result::Result<(), (usize, String)> {
    let mut rules: Vec<Keyspace> = Vec::new();
    for (index, (name, body)) in declared.iter().enumerate() {
        let named = |reason: String| (index, format!("keyspace `{}`: {reason}", name.escape_debug()));
        let rule = definition::parse(name, body.as_bytes()).map_err(|error| named(error.to_string()))?;
        if let Some(other) =
            rules.iter().find(|other| other.name == rule.name || other.covers(&rule) && rule.covers(other))
        {
            return Err(named(format!("has the same name, or the same database and prefix, as `{}`", other.name)));
        }
        rules.push(rule);
    }
    Ok(())
}

/// Returns the task that creates the missing keyspaces. The node is not ready until it ends.
pub(crate) fn start(handles: Handles) -> impl Future<Output = ()> {
    let declared = handles.live.declared_keyspaces.iter();
    let mut rules: Vec<_> = declared.filter_map(|(name, body)| definition::parse(name, body.as_bytes()).ok()).collect();
    // A keyspace cannot be created inside one with history. Conversions need no pause, and come last.
    rules.sort_by_key(|rule| (rule.is_converting, std::cmp::Reverse(rule.prefix.len())));

    let must_start_empty = |rule: &Keyspace| !rule.is_converting && active(&handles, rule).is_none();
    let mut pause =
        if rules.iter().any(must_start_empty) { Some(handles.pause_clients(WRITES_WAIT_MAX, true)) } else { None };
    report_missing(&handles, rules.first().map(|rule| (rule, "is not active yet".into())));

    async move {
        while !rules.is_empty() {
            wait_until_async(POLL_INTERVAL, &|| Box::pin(async { handles.report().await.not_ready().is_none() })).await;
            let mut failures = Vec::new();
            for rule in rules {
                if let Some(until) = pause.take_if(|_| rule.is_converting) {
                    handles.resume_clients(until);
                }
                failures.extend(ensure(&handles, &rule).await.err().map(|error| (rule, error)));
            }

            // Waiting does not resolve a conflict.
            if let Some(until) = pause.take_if(|_| failures.iter().all(|(_, error)| error.status == 409)) {
                handles.resume_clients(until);
            }

            report_missing(
                &handles,
                failures.first().map(|(rule, error)| (rule, format!("cannot be created: {error}"))),
            );
            rules = failures.into_iter().map(|(rule, _)| rule).collect();
            if !rules.is_empty() {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

fn active(handles: &Handles, rule: &Keyspace) -> Option<Arc<Keyspace>> {
    handles.view.load().keyspaces.named(&rule.name).filter(|existing| existing.is_active).cloned()
}

/// Creates the keyspace, or compares it with the existing one. Its options stay, because the files of other nodes may
/// differ during a rolling change.
async fn ensure(handles: &Handles, rule: &Keyspace) -> Result<()> {
    let existing = match active(handles, rule) {
        Some(existing) => existing,
        None => match change::create_unless_present(handles, rule).await? {
            Some(existing) => existing,
            None => return Ok(()),
        },
    };
    check_update(&existing, rule)?;
    if to_json(&existing) != to_json(&Keyspace { is_active: true, ..rule.clone() }) {
        let difference = format!("the options of keyspace `{}` differ from the configuration file", rule.name);
        tracing::warn!("{difference}; run `keyspace create` to change them");
        handles.live.keyspaces.lock().differences.push(difference);
    }
    Ok(())
}

fn report_missing(handles: &Handles, missing: Option<(&Keyspace, String)>) {
    let missing = missing.map(|(rule, reason)| format!("keyspace `{}` of the configuration file {reason}", rule.name));
    let previous = std::mem::replace(&mut handles.live.keyspaces.lock().missing, missing.clone());
    if let Some(missing) = missing.filter(|missing| previous.is_some_and(|previous| previous != *missing)) {
        tracing::warn!("{missing}");
    }
}
