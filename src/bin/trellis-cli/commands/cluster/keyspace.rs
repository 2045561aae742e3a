//! The `keyspace` commands. With `--json` they print the bodies of the HTTP API.

use std::num::NonZeroU64;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use trellis::client::scheduler::{Response, target};

use crate::commands::api::{self, word};
use crate::connection::admin::parse;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal::{confirm, line, report};
use crate::output::{records, show};

const RECOVERY_QUESTION: &str =
    "recovery loses the writes that no surviving replica has; type the name of the keyspace to continue";

#[derive(Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace, or replace the options of an existing one
    ///
    /// --consistency sets the level of requests that name none.
    Create(Definition),
    /// List the keyspaces
    List,
    /// Show a keyspace; exits 1 if it does not exist
    Get {
        /// Name of the keyspace
        name: String,
    },
    /// Drop a keyspace. The keys of a mutable lww keyspace remain
    #[command(alias = "delete")]
    Drop {
        /// Name of the keyspace
        name: String,
        /// Drop a strong, causal or immutable keyspace even if it has keys or history, and delete them
        #[arg(long)]
        force: bool,
    },
    /// Restart the shards that have lost their majority for good. This can lose acknowledged writes
    Recover {
        /// Name of the keyspace
        name: String,
        /// Restart a shard without data if none of its replicas has survived
        #[arg(long)]
        empty: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// Name of the keyspace
    name: String,
    /// Select the keys that start with this [default: the whole database]
    #[arg(long)]
    prefix: Option<String>,
    /// Database of the keys
    #[arg(long, value_name = "N", default_value_t = 0)]
    db: u8,
    /// Replication: lww is leaderless, strong uses Raft, causal keeps concurrent writes
    #[arg(long, default_value = "lww", value_parser = ["lww", "strong", "causal"])]
    mode: String,
    /// Whether keys may be evicted [default: true for lww, otherwise false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    evict: Option<bool>,
    /// Make the first write of each key final; such keys are never evicted
    #[arg(long)]
    immutable: bool,
    /// Number of Raft groups [default: 1]
    #[arg(long, value_name = "N")]
    shards: Option<u16>,
    /// Keep a hash-chained history of each key
    #[arg(long)]
    history: bool,
    /// Keep only this many entries per key; implies --history
    #[arg(long, value_name = "N")]
    history_keep: Option<NonZeroU64>,
    /// Accept only writes signed by this Ed25519 public key; repeatable; implies --history
    #[arg(long, value_name = "HEX")]
    signer: Vec<String>,
    /// Keep the keys that the range already has, while applications go on using them
    #[arg(long)]
    convert: bool,
}

#[derive(Deserialize)]
struct List {
    keyspaces: Vec<Box<RawValue>>,
}

pub(crate) async fn run(cluster: &Cluster, command: KeyspaceCommand) -> Result<(), Failure> {
    match command {
        KeyspaceCommand::Create(rule) => {
            let mut body = json!({
                "db": rule.db,
                "prefix": rule.prefix,
                "mode": rule.mode,
                "consistency": cluster.level.map(|level| level.to_string()),
                "evict": rule.evict,
                "immutable": rule.immutable,
                "shards": rule.shards,
                "history": rule.history_keep.map(|keep| json!(keep)).or(rule.history.then_some(Json::Bool(true))),
                "signers": rule.signer,
            });
            if rule.convert {
                // Older nodes do not know this field.
                body["convert"] = true.into();
                let response = convert(cluster, &rule.name, &body, || report("still converting")).await?;
                return api::print_response(cluster, "PUT", &response, word("OK"));
            }
            api::print_reply(cluster, "PUT", &["keyspaces", &rule.name], &body.to_string(), word("OK")).await
        }
        KeyspaceCommand::List => {
            let table = |list: List| records::table("keyspaces", &list.keyspaces);
            api::print_reply(cluster, "GET", &["keyspaces"], "", table).await
        }
        KeyspaceCommand::Get { name } => api::print_record(cluster, &["keyspaces", &name]).await,
        KeyspaceCommand::Recover { name, empty, yes } => {
            if !yes {
                confirm(RECOVERY_QUESTION, &name)?;
            }

            let target = target(&["keyspaces", &name, "recover"], &json!({ "empty": empty }));
            let reply: Json = parse(&cluster.request("POST", &target, "").await?)?;
            line(&if cluster.json { reply.to_string() } else { recovered(&reply) })
        }
        KeyspaceCommand::Drop { name, force } => {
            let target = target(&["keyspaces", &name], &json!({ "force": force }));
            let reply: Box<RawValue> = parse(&cluster.request("DELETE", &target, "").await?)?;
            line(if cluster.json { reply.get() } else { "dropped" })
        }
    }
}

/// Starts a conversion, and repeats the request while it times out. A repeated request waits for the first.
pub(crate) async fn convert(cluster: &Cluster, name: &str, body: &Json, on_timeout: fn()) -> Result<Response, Failure> {
    let target = target(&["keyspaces", name], &Json::Null);
    let body = body.to_string();
    loop {
        match cluster.client.json_request(Some(&cluster.server), "PUT", &target, &body).await {
            Err(error) if error.is_client_timeout() => on_timeout(),
            result => return result.map_err(|error| cluster.failure(&error)),
        }
    }
}

fn recovered(reply: &Json) -> String {
    let describe = |shard: &Json| {
        let outcome = if shard["empty"] == true { "restarted empty on" } else { "recovered from" };
        format!("shard {} {outcome} {}", shard["shard"], show::text(&shard["node"]))
    };
    show::list(&reply["recovered"]).iter().map(describe).collect::<Vec<_>>().join("\n")
}
