//! The `mode` command: shows the mode of the cluster, or converts it to strong mode.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::future::select;
use serde_json::{Value as Json, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use trellis::client::scheduler::target;

use super::keyspace;
use crate::connection::admin::parse;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::show;
use crate::output::terminal::{confirm, line, report};
use crate::scan::main_shard::NAME;

const PROGRESS_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct ModeCommand {
    /// The new mode; the way back from strong is a backup
    #[arg(value_parser = ["strong"], requires = "convert")]
    mode: Option<String>,
    /// Convert the keys of all databases, while applications go on using them
    #[arg(long, requires = "mode")]
    convert: bool,
    /// Do not ask for confirmation
    #[arg(long, requires = "convert")]
    yes: bool,
}

pub(crate) async fn run(cluster: &Cluster, command: ModeCommand) -> Result<(), Failure> {
    // Older releases have only one mode.
    let mut mode = cluster.admin_ok(b"v1/status").await?["mode"].as_str().unwrap_or("lww").to_owned();
    if let Some(new) = command.mode.filter(|new| *new != mode) {
        convert_to_strong(cluster, command.yes).await?;
        mode = new;
    }
    line(&if cluster.json { json!({ "mode": mode }).to_string() } else { mode })
}

async fn convert_to_strong(cluster: &Cluster, is_confirmed: bool) -> Result<(), Failure> {
    let rule = target(&["keyspaces", NAME], &Json::Null);
    let dry_run = json!({ "mode": "strong", "convert": true, "dry_run": true }).to_string();
    let plan: Json = parse(&cluster.request("PUT", &rule, &dry_run).await?)?;
    for change in &changes(&plan) {
        report(change);
    }
    if !is_confirmed {
        confirm("type `strong` to continue", "strong")?;
    }

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let progress = Progress::of("copied", None, false);
    let body = json!({ "mode": "strong", "convert": true });
    let is_cancelled = Cell::new(false);
    let cancel = async {
        select(pin!(interrupt.recv()), pin!(terminate.recv())).await;
        is_cancelled.set(true);
        progress.print("cancelling; unless it is too late, the cluster stays in lww mode with all its keys");
        // The rule may not exist yet. The conversion's own reply tells the outcome.
        loop {
            let _ = cluster.request("DELETE", &rule, "").await;
            sleep(PROGRESS_EVERY / 10).await;
        }
    };

    let response = tokio::select! {
        biased;
        response = keyspace::convert(cluster, NAME, &body, || ()) => response,
        never = show_progress(cluster, &rule, &plan["keys"], &progress) => never,
        never = cancel => never,
    };
    progress.finish();

    match response {
        Err(Failure::Request(_)) if is_cancelled.get() => Err(Failure::Request("the conversion was cancelled".into())),
        response => parse::<Json>(&response?).map(drop),
    }
}

async fn show_progress(cluster: &Cluster, rule: &str, total: &Json, progress: &Progress) -> ! {
    progress.status(format!("copying about {total} keys"));
    loop {
        sleep(PROGRESS_EVERY).await;
        let page = cluster.request("GET", rule, "").await.and_then(|body| parse::<Json>(&body));
        if let Some(copied) = page.ok().and_then(|page| page["copied_keys"].as_u64()) {
            progress.status(format!("copied {copied} of about {total} keys"));
        }
    }
}

/// What the conversion will change.
fn changes(plan: &Json) -> Vec<String> {
    let mebibytes = plan["bytes"].as_u64().unwrap_or(0).div_ceil(1 << 20);
    let eviction = if plan["evicts"] == true {
        "eviction: the leader evicts, by the policy that the nodes name"
    } else {
        "eviction: a full cluster answers OOM, unless every node names a policy with --eviction"
    };
    let keyspaces = Vec::from_iter(show::list(&plan["keyspaces"]).iter().map(show::text)).join(", ");
    let keyspaces = (!keyspaces.is_empty()).then(|| {
        format!("keyspaces: the keys of {keyspaces} can no longer share a writing transaction or script with the rest")
    });

    let all = [
        Some(format!("about {} keys ({mebibytes} MiB) will be converted; both copies fit on every node", plan["keys"])),
        Some("capacity: the cluster will hold what one node holds, and needs a majority to answer".into()),
        Some(eviction.into()),
        Some(
            "CLUSTER: Redis Cluster clients will need --cluster-commands on, and the leader will have all slots".into(),
        ),
        Some("local reads: the leader answers all reads, whatever --read-from and the consistency level say".into()),
        keyspaces,
        Some("there is no conversion back: to return to lww, restore a backup into a new cluster".into()),
    ];
    all.into_iter().flatten().collect()
}
