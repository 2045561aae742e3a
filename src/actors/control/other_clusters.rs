//! Handles a meeting with another cluster of the same name that cannot merge with this one, and serves `form`.
//!
//! A younger cluster on some of the older one's machines is usually a mistake, such as a volume that was not mounted.
//! It stops serving, and its nodes join the older cluster if they have stored nothing.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::OptionFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::duplicates::read_page;
use super::error::error;
use crate::actors::connection::handles::Handles;
use crate::actors::paths::Dialer;
use crate::actors::repair::Discover;
use crate::actors::runtime::ending::Ending;
use crate::actors::runtime::other_cluster::OtherCluster;
use crate::actors::runtime::task::{join_all, spawn_with_result};
use crate::actors::runtime::visit::visit;
use crate::actors::runtime::wait::wait_until;
use crate::base::mutex::lock;
use crate::cluster::rules::Mark;
use crate::disk::small_files::Joining;

pub(super) const SUMMARY_PAGE: &str = "cluster-summary";
const CHECK_EVERY: Duration = Duration::from_millis(200);
const SUMMARY_MAX: Duration = Duration::from_secs(3);
/// Another cluster is listed for this long after the last contact.
const LISTED_FOR: Duration = Duration::from_secs(15);
const FORM_POLL_INTERVAL: Duration = Duration::from_millis(10);
const FORM_MAX: Duration = Duration::from_secs(20);
/// The members that a problem names, and that a joining node takes as seeds.
const NAMED_MAX: usize = 5;

const STOPPED: &str = "this cluster has stopped serving, because it has met an older one of the same name";
const HOW_TO_KEEP: &str = "to keep one of them, stop the nodes of the other, move their data directories away and start \
    them with a seed in the one you keep; `trellis-cli disk backup` reads those directories, and `trellis-cli form` \
    resumes a cluster that has stopped";

/// A cluster as one of its nodes sees it.
#[derive(Serialize, Deserialize)]
struct Summary {
    /// The bootstrap ID, and that of the rule of strong mode.
    id: (u64, Option<u64>),
    /// By the cluster's own clock, which may differ from that of another.
    age_ms: u64,
    keys: usize,
    /// The ID and address of each member.
    members: Vec<(String, String)>,
}

impl Summary {
    fn is_part_of(&self, other: &Self) -> bool {
        let has = |cluster: &Self, (id, address): &(String, String)| {
            cluster.members.iter().any(|member| member.0 == *id || member.1 == *address)
        };
        self.members.iter().all(|member| has(other, member)) && !other.members.iter().all(|member| has(self, member))
    }

    fn addresses(&self) -> impl Iterator<Item = String> {
        self.members.iter().map(|(_, address)| address.escape_debug().to_string()).take(NAMED_MAX)
    }

    fn describe(&self) -> String {
        let age = match self.age_ms / 1_000 {
            seconds @ ..120 => format!("{seconds} seconds"),
            seconds @ ..7_200 => format!("{} minutes", seconds / 60),
            seconds @ ..172_800 => format!("{} hours", seconds / 3_600),
            seconds => format!("{} days", seconds / 86_400),
        };
        format!("is {age} old and has {} keys", self.keys)
    }
}

async fn summary(handles: &Handles) -> Option<Summary> {
    let view = handles.view.load_full();
    let bootstrap = view.bootstrap()?;
    let shard = handles.groups().zip(view.keyspaces.main_shard()).map(|(groups, shard)| groups.statistics(shard));
    let keys = match OptionFuture::from(shard).await.flatten() {
        Some(shard) => shard.databases.iter().map(|size| size.keys).sum(),
        None => 0,
    };
    let members = view.current_members().map(|(_, peer)| (peer.member.id.to_string(), peer.member.address.clone()));
    Some(Summary {
        id: (bootstrap, view.rules.final_built_in()),
        age_ms: handles.clock.unix_ms().saturating_sub(bootstrap),
        keys: handles.report().await.store.keys.max(keys),
        members: members.collect(),
    })
}

/// Serves [`SUMMARY_PAGE`].
pub(super) async fn summary_page(handles: &Handles) -> (u16, Value) {
    summary(handles).await.map_or_else(|| (404, error("not_found", "no cluster has formed")), |it| (200, json!(it)))
}

/// Runs for as long as the node does.
pub(crate) async fn watch_other_clusters(handles: Handles) {
    let dialer = Dialer::direct(handles.identity.clone(), handles.clock.round_trip);
    let ask = async |address: SocketAddr| {
        let ask = async { read_page(&mut dialer.client(address).await.ok()?, SUMMARY_PAGE).await.ok()? };
        let page = timeout(handles.clock.allow(SUMMARY_MAX, 10), ask).await.ok()??;
        serde_json::from_value(page).ok().map(|theirs: Summary| (address, theirs))
    };
    while let Ok(refusing) = visit(&handles.ring, |ring| ring.take_refusals()).await {
        for (address, theirs) in join_all(refusing.into_iter().map(&ask)).await.into_iter().flatten() {
            if let Some(ours) = summary(&handles).await.filter(|ours| ours.id != theirs.id) {
                Box::pin(meet(&handles, &ours, &theirs, address)).await;
            }
        }
        sleep(CHECK_EVERY).await;
    }
}

async fn meet(handles: &Handles, ours: &Summary, theirs: &Summary, address: SocketAddr) {
    let members = Vec::from_iter(theirs.addresses()).join(", ");
    let problem = format!(
        "another cluster is named `{}`: the one at {members} {}, and this one {}; {HOW_TO_KEEP}",
        handles.identity.cluster,
        theirs.describe(),
        ours.describe()
    );
    {
        let mut met = lock(&handles.services().other_clusters);
        let now = handles.clock.uptime();
        met.retain(|other| now < other.met_at + LISTED_FOR);
        if met.extract_if(.., |other| other.id == theirs.id).count() == 0 {
            tracing::error!("{problem}");
        }
        met.push(OtherCluster { id: theirs.id, met_at: now, problem });
    }

    // Clusters in `lww` mode are meant to merge, and only their strong keyspaces keep them apart.
    let is_lww = ours.id.1.or(theirs.id.1).is_none();
    if ours.age_ms >= theirs.age_ms || !(ours.is_part_of(theirs) || is_lww && has_stored_nothing(handles).await) {
        return;
    }

    mark(handles, Mark::Stopped).await;
    // Requests that were admitted before the stop have finished by then.
    sleep(CHECK_EVERY).await;
    if handles.view.load().is_stopped() && has_stored_nothing(handles).await {
        tracing::warn!(%address, "this node has stored no write; restarting to join the older cluster");
        let seeds = [address.to_string()].into_iter().chain(theirs.addresses()).collect();
        handles.end(Ending::Join(Joining { abandoned: ours.id.0, seeds }));
    }
}

async fn has_stored_nothing(handles: &Handles) -> bool {
    let Some(groups) = handles.groups() else { return false };
    let report = handles.report().await;
    let catalog = handles.catalog().load();
    report.silent.is_empty()
        && report.store.keys + report.store.tombstones == 0
        && !catalog.has_user_entries()
        && handles.blobs().state.chunks.is_empty()
        && groups.have_stored_nothing().await
}

/// Does nothing before a cluster has formed.
async fn mark(handles: &Handles, mark: Mark) {
    let Some(bootstrap) = handles.view.load().bootstrap() else { return };
    // This fails only while the node stops.
    let _ = visit(&handles.ring, move |ring| ring.change_rules(|rules| rules.mark(mark, bootstrap))).await;
}

/// Serves `POST /v1/cluster/form`.
pub(super) async fn form(handles: &Handles) -> (u16, Value) {
    let view = handles.view.load_full();
    if view.is_stopped() {
        tracing::warn!("resuming this cluster on request, although an older one has the same name");
        mark(handles, Mark::Deliberate).await;
        return (200, json!({ "formed": true }));
    } else if view.peers().any(|(_, peer)| !peer.member.held.partitions.is_empty()) {
        return (409, error("conflict", "the node already belongs to a cluster"));
    } else if view.owned().is_empty() {
        return (409, error("conflict", "a gateway cannot form a cluster; ask a node that holds data"));
    }

    tracing::warn!(missing = view.missing_seeds.join(", "), "forming a cluster on request");
    handles.sync.do_send(Discover);

    let own = handles.clone();
    // The mark must not depend on the client.
    let formed = spawn_with_result(async move {
        wait_until(FORM_POLL_INTERVAL, &|| !own.view.load().claimed().is_empty() || !own.view.load().is_first()).await;
        if own.view.load().is_first() {
            mark(&own, Mark::Deliberate).await;
        }
        wait_until(FORM_POLL_INTERVAL, &|| own.view.load().has_formed()).await;
    });

    match timeout(FORM_MAX, formed).await {
        Ok(Ok(())) => (200, json!({ "formed": true })),
        _ => (504, error("timeout", "the cluster is still forming; every member that this node knows must answer")),
    }
}

/// Records that a backup is being restored, so that this cluster keeps serving if the one that it replaces returns.
pub(super) async fn note_restore(handles: &Handles) -> (u16, Value) {
    let view = handles.view.load_full();
    if view.keyspaces.has_strong() && !view.is_stopped() {
        mark(handles, Mark::Deliberate).await;
    }
    (200, json!({}))
}

impl Handles {
    /// A line for each cluster of the same name that this node has met lately.
    pub(crate) fn other_clusters(&self) -> Vec<String> {
        let met = lock(&self.services().other_clusters);
        let now = self.clock.uptime();
        met.iter().filter(|other| now < other.met_at + LISTED_FOR).map(|other| other.problem.clone()).collect()
    }

    /// Why the node serves no cluster: it waits to form one, or its cluster has stopped.
    pub(super) fn not_in_cluster(&self) -> Option<String> {
        let view = self.view.load();
        if let Some(Ending::Yield(address)) = self.services().ending.get() {
            return Some(format!("an earlier process at {address} has this node's ID"));
        } else if view.is_stopped() {
            return Some(STOPPED.into());
        } else if view.missing_seeds.is_empty() {
            return None;
        }
        Some(format!(
            "a new cluster forms once all seeds have answered, and these have not: {}; if none of them has data, \
             `trellis-cli form` forms it without them",
            view.missing_seeds.join(", ")
        ))
    }

    pub(super) fn cluster_problems(&self) -> Vec<String> {
        let mut problems = self.other_clusters();
        if self.view.load().is_stopped() && self.services().ending.get().is_none() {
            problems.push(if problems.is_empty() { format!("{STOPPED}; {HOW_TO_KEEP}") } else { STOPPED.into() });
        }
        problems
    }
}
