//! The `health`, `status` and `ring` commands.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use trellis::base::database::stored_key;
use trellis::client::Value;

use super::tables;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::show;
use crate::output::terminal::{line, report};

pub(crate) async fn health(cluster: &Cluster) -> Result<(), Failure> {
    let (status, page) = cluster.page(b"health").await?;
    if cluster.json {
        line(&page.to_string())?;
    }
    for problem in show::list(&page["problems"]).iter().filter(|problem| **problem != page["reason"]) {
        report(format_args!("warning: {}", show::text(problem)));
    }

    match page["reason"].as_str() {
        None if status == 200 && cluster.json => Ok(()),
        None if status == 200 => line("ready"),
        reason => Err(Failure::Request(format!("not ready: {}", reason.unwrap_or("no reason given")))),
    }
}

pub(crate) async fn status(cluster: &Cluster) -> Result<(), Failure> {
    let page = cluster.admin_ok(b"v1/status").await?;
    if cluster.json {
        return line(&page.to_string());
    }

    // `DBSIZE` can fail in a degraded cluster, where the rest of the status is most needed.
    let keys = match cluster.client.command(["DBSIZE"]).await {
        Ok(Value::Int(keys)) => Some(keys),
        Ok(_) => None,
        Err(error) => match cluster.failure(&error) {
            Failure::Request(_) => None,
            failure => return Err(failure),
        },
    };
    line(&tables::status(&page, keys))
}

pub(crate) async fn ring(cluster: &Cluster, key: Option<&OsStr>) -> Result<(), Failure> {
    let page = match key {
        Some(key) => {
            cluster.admin_ok(&[b"v1/ring/", &stored_key(cluster.database, key.as_bytes())[..]].concat()).await?
        }
        None => cluster.admin_ok(b"v1/ring").await?,
    };
    line(&match key {
        _ if cluster.json => page.to_string(),
        Some(_) => tables::replicas(&page),
        None => tables::shares(&page),
    })
}
