//! The `settings` command: lists or resets what `CONFIG SET` can change.

use clap::Subcommand;

use super::tables;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal::line;

#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Return every member to the value that it started with
    Reset {
        /// The name in CONFIG SET, such as maxmemory-policy
        name: String,
    },
}

pub(crate) async fn run(cluster: &Cluster, command: Option<SettingsCommand>) -> Result<(), Failure> {
    let reset = command.map(|SettingsCommand::Reset { name }| name.to_ascii_lowercase());
    let request = reset.as_ref().map_or_else(|| "v1/settings".into(), |name| format!("POST v1/settings/{name}/reset"));
    let page = cluster.admin_ok(request.as_bytes()).await?;
    line(&if cluster.json { page.to_string() } else { tables::settings(&page, reset.as_deref()) })
}
