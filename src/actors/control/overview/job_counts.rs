//! `/v1/job-counts`: the cluster's jobs by state. Each member counts the jobs that it coordinates.

use serde_json::{Value, json};

use super::parts::{Absence, JOBS, ask_members, parsed};
use crate::actors::connection::handles::Handles;
use crate::base::id::NodeId;
use crate::base::slot::Partition;
use crate::cluster::view::View;

/// Counts the jobs of one collection, or of all. The caller must have checked the name and the user's permission.
pub(crate) async fn job_counts(handles: &Handles, collection: Option<&str>) -> Value {
    let view = handles.view.load_full();
    let mut total = [0; 4];
    let mut missing = Vec::new();
    for (id, answer) in ask_members(handles, &view, JOBS, collection.unwrap_or_default()).await {
        match parsed::<[u64; 4]>(answer) {
            Ok(counts) => {
                for (total, count) in total.iter_mut().zip(counts) {
                    *total += count;
                }
            }
            Err(Absence::Down) if is_served_by_others(&view, id) => {}
            Err(_) => missing.push(id.as_str()),
        }
    }
    let [scheduled, running, done, dead] = total;
    json!({ "scheduled": scheduled, "running": running, "done": done, "dead": dead, "missing": missing })
}

/// Returns true if other members serve all the partitions of a member that is down.
fn is_served_by_others(view: &View, id: &NodeId) -> bool {
    let mut routes = Partition::all().map(|partition| view.route(partition));
    view.find(id).is_none_or(|(ix, _)| routes.all(|route| !route.owners.contains(&ix) || !route.serving.is_empty()))
}
