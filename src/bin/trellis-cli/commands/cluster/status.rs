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

impl Cluster {
    pub(crate) async fn health(&self) -> Result<(), Failure> {
        let (status, page) = self.page(b"health").await?;
        if self.json {
            line(&page.to_string())?;
        }
        for problem in show::list(&page["problems"]).iter().filter(|problem| **problem != page["reason"]) {
            report(format_args!("warning: {}", show::text(problem)));
        }

        match page["reason"].as_str() {
            None if status == 200 && self.json => Ok(()),
            None if status == 200 => line("ready"),
            reason => Err(Failure::Request(format!("not ready: {}", reason.unwrap_or("no reason given")))),
        }
    }

    pub(crate) async fn status(&self) -> Result<(), Failure> {
        let page = self.admin_ok(b"v1/status").await?;
        if self.json {
            return line(&page.to_string());
        }

        // `DBSIZE` can fail in a degraded cluster, where the rest of the status is most needed.
        let keys = match self.client.command(["DBSIZE"]).await {
            Ok(Value::Int(keys)) => Some(keys),
            Ok(_) => None,
            Err(error) => match self.failure(&error) {
                Failure::Request(_) => None,
                failure => return Err(failure),
            },
        };
        line(&tables::status(&page, keys))
    }

    pub(crate) async fn ring(&self, key: Option<&OsStr>) -> Result<(), Failure> {
        let page = match key {
            Some(key) => self.admin_ok(&[b"v1/ring/", &stored_key(self.database, key.as_bytes())[..]].concat()).await?,
            None => self.admin_ok(b"v1/ring").await?,
        };
        line(&match key {
            _ if self.json => page.to_string(),
            Some(_) => tables::replicas(&page),
            None => tables::shares(&page),
        })
    }
}
