//! Membership commands: `form`, `forget`, `leave`, `share` and `plan`.

use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value as Json, json};

use trellis::base::id::{NodeId, Zone};

use super::tables;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::terminal::line;

/// Polling interval during a leave. Each poll queries all members, so it must not be too short.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Polls after which the polled node should have learned of the leave.
const POLLS_UNKNOWN_MAX: u32 = 40;

/// Polls before a blocked leave is reported. Most unavailable members return sooner.
const POLLS_WAITING_MIN: u32 = 8;

/// A membership change to preview.
#[derive(Debug, Subcommand)]
pub(crate) enum PlannedChange {
    /// Preview adding a member
    Join {
        /// Id of the new member, if known
        #[arg(long)]
        id: Option<NodeId>,
        #[command(flatten)]
        share: Share,
    },
    /// Preview a member's graceful leave
    Leave {
        /// Id of the member
        node: NodeId,
    },
    /// Preview removing a dead member
    Forget {
        /// Id of the member
        node: NodeId,
    },
    /// Preview changing a member's weight or zone
    Share {
        /// Id of the member
        node: NodeId,
        #[command(flatten)]
        share: Share,
    },
}

/// A member's share of the ring.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Share {
    /// Weight relative to other members; 0 stores no data
    #[arg(long, value_name = "W")]
    pub(crate) weight: Option<u16>,
    /// Failure domain; replicas are spread across zones. `-` clears it
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true, value_parser = zone)]
    pub(crate) zone: Option<String>,
}

impl Share {
    /// Formats the share as a URL query string.
    pub(crate) fn query(&self) -> String {
        let weight = self.weight.map(|weight| format!("weight={weight}"));
        let zone = self.zone.as_ref().map(|zone| format!("zone={zone}"));
        weight.into_iter().chain(zone).collect::<Vec<_>>().join("&")
    }
}

/// Parses a zone. `-` becomes the empty string, which means no zone.
fn zone(text: &str) -> Result<String, String> {
    match text {
        "-" => Ok(String::new()),
        text => text.parse::<Zone>().map(String::from).map_err(|error| error.to_string()),
    }
}

/// Forms a cluster without the seeds that have not answered.
pub(crate) async fn form(cluster: &Cluster) -> Result<(), Failure> {
    let page = cluster.admin_ok(b"POST v1/cluster/form").await?;
    line(&if cluster.json { page.to_string() } else { "formed".into() })
}

/// Takes a dead member out of the ring.
pub(crate) async fn forget(cluster: &Cluster, id: &NodeId) -> Result<(), Failure> {
    let page = cluster.admin_ok(format!("POST v1/members/{id}/forget").as_bytes()).await?;
    line(&if cluster.json { page.to_string() } else { "forgotten".into() })
}

/// Changes a member's weight or zone.
pub(crate) async fn share(cluster: &Cluster, id: &NodeId, share: &Share) -> Result<(), Failure> {
    let page = cluster.admin_ok(format!("POST v1/members/{id}/share?{}", share.query()).as_bytes()).await?;
    line(&if cluster.json { page.to_string() } else { "changed".into() })
}

/// Shows what a change would move, or what is still moving.
pub(crate) async fn plan(cluster: &Cluster, change: Option<&PlannedChange>) -> Result<(), Failure> {
    let rest = match change {
        None => String::new(),
        Some(PlannedChange::Join { id, share }) => {
            let id = id.iter().map(|id| format!("id={id}"));
            format!("/join?{}", id.chain([share.query()]).collect::<Vec<_>>().join("&"))
        }
        Some(PlannedChange::Leave { node }) => format!("/leave/{node}"),
        Some(PlannedChange::Forget { node }) => format!("/forget/{node}"),
        Some(PlannedChange::Share { node, share }) => format!("/share/{node}?{}", share.query()),
    };
    let page = cluster.admin_ok(format!("v1/plan{rest}").as_bytes()).await?;
    line(&if cluster.json { page.to_string() } else { tables::plan(&page) })
}

/// Starts a leave and waits until the member's data has moved and it has left.
pub(crate) async fn leave(cluster: &Cluster, id: Option<&NodeId>) -> Result<(), Failure> {
    let id = target_id(cluster, id).await?;
    let members = cluster.admin_ok(b"v1/members").await?;
    let others = list(&members).iter().filter(|member| member["id"] != id.as_str() && member["outbound_only"] != true);
    let others = others.filter_map(|member| member["address"].as_str().map(str::to_owned));
    let mut addresses: Vec<String> = std::iter::once(cluster.server.clone()).chain(others).collect();
    let held = held_by(&members, &id);

    cluster.admin_ok(format!("POST v1/members/{id}/leave").as_bytes()).await?;

    let progress = Progress::of("moved", Some(held), false);
    let mut polls = 0;
    let mut is_known = false;
    let mut moved = 0;
    let mut waited = 0;
    let mut reported = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let members = poll_members(cluster, &mut addresses).await?;
        let Some(member) = list(&members).iter().find(|m| m["id"] == id.as_str() && m["state"] != "left") else {
            break;
        };

        let is_leaving = member["leaving"] == true;
        if member["state"] == "down" && is_leaving {
            return Err(Failure::Request(format!("`{id}` went down before all its data had moved")));
        }
        if !is_leaving && (is_known || polls > POLLS_UNKNOWN_MAX) {
            return Err(Failure::Request(format!("`{id}` is still a member: see its log")));
        }
        polls += 1;
        is_known |= is_leaving;

        let waits_for = waits_for(member);
        waited = if waits_for.is_some() { waited + 1 } else { 0 };
        if waited >= POLLS_WAITING_MIN && waits_for != reported {
            progress.print(waits_for.as_deref().unwrap_or_default());
            reported = waits_for;
        }

        let gone = held.saturating_sub(held_by(&members, &id));
        progress.step(gone.saturating_sub(moved));
        moved = moved.max(gone);
    }

    drop(progress);
    line(&if cluster.json { json!({ "left": true }).to_string() } else { "left".into() })
}

/// Cancels a leave.
pub(crate) async fn cancel_leave(cluster: &Cluster, id: Option<&NodeId>) -> Result<(), Failure> {
    let id = target_id(cluster, id).await?;
    let page = cluster.admin_ok(format!("POST v1/members/{id}/stay").as_bytes()).await?;
    line(&if cluster.json { page.to_string() } else { "stays".into() })
}

/// Returns `id`, or by default the ID of the node given on the command line.
async fn target_id(cluster: &Cluster, id: Option<&NodeId>) -> Result<String, Failure> {
    if let Some(id) = id {
        return Ok(id.to_string());
    }
    let status = cluster.admin_ok(b"v1/status").await?;
    let own = status["node_id"].as_str().ok_or_else(|| Failure::Request("the node did not report its id".into()))?;
    Ok(own.to_owned())
}

/// Describes the unavailable members that block a leave, if any.
fn waits_for(member: &Json) -> Option<String> {
    let of = member["waits_for"].as_array()?.iter();
    let of: Vec<String> = of.map(|one| format!("{} ({} partitions)", one["id"], one["partitions"])).collect();
    (!of.is_empty()).then(|| {
        format!("waiting for unavailable members to receive data: {}; use `leave --cancel` to cancel", of.join(", "))
    })
}

/// Fetches the member list from the first reachable address and removes unreachable ones. The node given on the command
/// line may be the one that leaves.
async fn poll_members(cluster: &Cluster, addresses: &mut Vec<String>) -> Result<Json, Failure> {
    loop {
        let Some(address) = addresses.first() else {
            return Err(Failure::Unreachable(format!("{}: no member can be reached any more", cluster.server)));
        };
        match cluster.admin_at(address, b"v1/members").await {
            Ok((200, members)) => return Ok(members),
            Ok((status, _)) => return Err(Failure::Request(format!("{address} answers with status {status}"))),
            Err(Failure::Unreachable(_)) => drop(addresses.remove(0)),
            Err(failure) => return Err(failure),
        }
    }
}

fn list(page: &Json) -> &[Json] {
    page["members"].as_array().map_or(&[], Vec::as_slice)
}

fn held_by(page: &Json, id: &str) -> u64 {
    list(page).iter().find(|member| member["id"] == id).and_then(|member| member["holds"].as_u64()).unwrap_or(0)
}
