//! Runs one command and prints its result.

use std::os::unix::ffi::OsStrExt;

use crate::arguments::{Arguments, Command};
use crate::commands::backup::{restore, save};
use crate::commands::cluster::members;
use crate::commands::keys::{changes, watch};
use crate::commands::redis::command;
use crate::commands::{export, import};
use crate::connection::cluster::Cluster;
use crate::failure::{Failure, file_error};
use crate::input::standard_input;
use crate::output::terminal::line;

/// Runs the command in `arguments`.
pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    // Validate local input before connecting.
    let input = match &arguments.command {
        Some(Command::Redis { args }) => return command::run(&arguments, args).await,
        _ if arguments.last_from_stdin => {
            return Err(Failure::Usage("-x needs a Redis command; `put KEY -` also reads standard input".into()));
        }
        Some(Command::Put { value, .. }) if value == "-" => Some(standard_input()?),
        Some(Command::Import { file, .. }) if file.as_os_str() != "-" => {
            std::fs::metadata(file).map(|_| None).map_err(|error| file_error(file, error))?
        }
        Some(Command::Share { share, .. }) if share.query().is_empty() => {
            return Err(Failure::Usage("share: nothing to change, give --weight or --zone".into()));
        }
        _ => None,
    };

    let cluster = Cluster::connect(&arguments).await?;
    match arguments.command {
        Some(command) => cluster.execute(command, input).await,
        None => Ok(()),
    }
}

impl Cluster {
    /// Runs a command. `input` is the value of a `put` that reads standard input.
    pub(crate) async fn execute(&self, command: Command, input: Option<Vec<u8>>) -> Result<(), Failure> {
        if self.database != 0 && !command.supports_databases() {
            return Err(Failure::Usage("this command does not use the selected database; select database 0".into()));
        }

        match command {
            Command::Put { key, value, ttl, if_absent, context, chain } => {
                let value = input.unwrap_or_else(|| value.as_bytes().to_vec());
                if chain.is_used() {
                    return self.write_at_head(key.as_bytes(), Some(value), ttl, chain).await;
                } else if let Some(context) = context {
                    return self.write_causal(key.as_bytes(), Some(value), &context, ttl).await;
                }
                self.put(key.as_bytes(), value, ttl, if_absent).await
            }
            Command::Get { key, siblings, context, .. } if siblings || context.is_some() => {
                self.get_siblings(key.as_bytes(), context.as_deref()).await
            }
            Command::Get { key, newline, height: Some(height), db, .. } => {
                self.get_at(db, key.as_bytes(), height, newline).await
            }
            Command::Get { key, newline, .. } => self.get(key.as_bytes(), newline).await,
            Command::Delete { key, context: Some(context), .. } => {
                self.write_causal(key.as_bytes(), None, &context, None).await
            }
            Command::Delete { key, chain, .. } if chain.is_used() => {
                self.write_at_head(key.as_bytes(), None, None, chain).await
            }
            Command::Delete { key, .. } => self.delete(key.as_bytes()).await,
            Command::History(history) => self.history(history).await,
            Command::Keys { pattern } => self.keys(pattern.as_bytes()).await,
            Command::Watch { prefix: Some(prefix), cursor, .. } => changes::run(self, &prefix, cursor).await,
            Command::Watch { pattern, .. } => watch::run(self, pattern.as_bytes()).await,
            Command::Job(command) => self.job(command).await,
            Command::Route(command) => self.route(command).await,
            Command::Hook(command) => self.hook(command).await,
            Command::Keyspace(command) => self.keyspace(command).await,
            Command::Blob(command) => self.blob(command).await,
            Command::Health => self.health().await,
            Command::Status => self.status().await,
            Command::Mode(command) => self.mode(command).await,
            Command::Settings { command } => self.settings(command).await,
            Command::Ring { key } => self.ring(key.as_deref()).await,
            Command::Leave { node, cancel: false } => members::leave(self, node.as_ref()).await,
            Command::Leave { node, cancel: true } => members::cancel_leave(self, node.as_ref()).await,
            Command::Plan { change } => members::plan(self, change.as_ref()).await,
            Command::Share { node, share } => members::share(self, &node, &share).await,
            Command::Form => {
                let page = self.admin_ok(b"POST v1/cluster/form").await?;
                line(&if self.json { page.to_string() } else { "formed".into() })
            }
            Command::Forget { node } => members::forget(self, &node).await,
            Command::Import { file, format } => import::run(self, &file, format).await,
            Command::Users(command) => command.run(self).await,
            Command::Migrate(migrate) => migrate.run(self).await,
            Command::Redis { .. } => unreachable!("it has its own connection"),
            Command::Backup { dir, series } => save::run(self, &dir, &series).await,
            Command::Restore { dir, replace, no_users } => restore::run(self, &dir, replace, !no_users).await,
            Command::Export { file, format, target, pattern } => {
                export::run(self, &file, format, target, pattern.as_bytes()).await
            }
        }
    }
}
