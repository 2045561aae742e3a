//! Completes or drops the rules of changes whose node has failed.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::change::{CHANGE_MAX, activate};
use super::members::exchange;
use super::requests::change_rules;
use crate::actors::connection::handles::Handles;
use crate::base::vec_map::VecMap;
use crate::cluster::rules::{FORMING, Stage};

const RESOLVE_EVERY: Duration = Duration::from_millis(500);
/// How long a rule may stay inactive.
const ABANDONED_AFTER: Duration = CHANGE_MAX.saturating_add(Duration::from_secs(5));
/// How long a rule may stay inactive after the last heartbeat of its conversion, or after this node restarts. Requests
/// for the range may be waiting, and time out after 5 s.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Runs for as long as the node does.
pub(crate) async fn resolve_abandoned(handles: Handles) {
    let mut deadlines = next_deadlines(&handles, &VecMap::new(), SILENCE_MAX);
    // The disk may be an older copy, and so may those of a majority.
    let stored = Vec::from_iter(deadlines.keys().copied());
    loop {
        sleep(RESOLVE_EVERY).await;
        deadlines = next_deadlines(&handles, &deadlines, ABANDONED_AFTER);
        for (&id, &deadline) in &deadlines {
            // A failed step is repeated in the next round.
            if handles.view.load().rules.stage(id) == Some(Stage::Prepared) {
                let _ = activate(&handles, id).await;
            } else if handles.clock.is_past(deadline) {
                // A node that joined during the change may have missed its later steps, so it consults a majority.
                let results = exchange(&handles).await;
                let needed = if stored.contains(&id) { results.len() } else { results.len() / 2 + 1 };
                if results.iter().flatten().count() >= needed {
                    let _ = change_rules(&handles, move |rules| rules.abort(id)).await;
                }
            }
        }
    }
}

/// Returns when each inactive rule counts as abandoned. A rule that is not in `known` gets `allowed` from now.
fn next_deadlines(handles: &Handles, known: &VecMap<u64, Instant>, allowed: Duration) -> VecMap<u64, Instant> {
    let view = handles.view.load();
    let now = handles.clock.monotonic();
    let heartbeats = std::mem::take(&mut handles.live.keyspaces.lock().heartbeats);
    let deadline = |id| heartbeats.get(&id).map(|at| *at + SILENCE_MAX).or(known.get(&id).copied());
    let inactive = view.keyspaces.all().filter(|rule| !rule.is_active && rule.id != FORMING);
    inactive.map(|rule| (rule.id, deadline(rule.id).unwrap_or(now + allowed))).collect()
}
