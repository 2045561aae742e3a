//! Connects to a node, and passes a parsed command to the module that runs it.

use std::os::unix::ffi::OsStrExt;

use crate::arguments::{Arguments, Command};
use crate::commands::cluster::{keyspace, members, mode, settings, status};
use crate::commands::keys::{basic, causal, changes, history, watch};
use crate::commands::{backup, blobs, export, import, redis, scheduler};
use crate::connection::cluster::Cluster;
use crate::failure::{Failure, file_error};
use crate::input::standard_input;

/// Runs the command in `arguments`.
pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    // Validate local input before connecting.
    let input = match &arguments.command {
        Some(Command::Redis { args }) => {
            return redis::command::run(arguments.global(), arguments.style(), args, arguments.last_from_stdin).await;
        }
        _ if arguments.last_from_stdin => {
            return Err(Failure::Usage("-x needs a Redis command; `put KEY -` also reads standard input".into()));
        }
        Some(Command::Put { value, .. }) if value == "-" => Some(standard_input()?),
        Some(Command::Import { file, .. }) if file.as_os_str() != "-" => {
            std::fs::metadata(file).map_err(|error| file_error(file, error))?;
            None
        }
        Some(Command::Share { share, .. }) if share.query().is_empty() => {
            return Err(Failure::Usage("share: nothing to change, give --weight or --zone".into()));
        }
        _ => None,
    };

    let cluster = Cluster::connect(arguments.global()).await?;
    match arguments.command {
        Some(command) => execute(&cluster, command, input).await,
        None => Ok(()),
    }
}

/// Runs a command. `input` is the value of a `put` that reads standard input.
pub(crate) async fn execute(cluster: &Cluster, command: Command, input: Option<Vec<u8>>) -> Result<(), Failure> {
    if cluster.database != 0 && !command.supports_databases() {
        return Err(Failure::Usage("this command does not use the selected database; select database 0".into()));
    }

    match command {
        Command::Put { key, value, ttl, if_absent, context, chain } => {
            let value = input.unwrap_or_else(|| value.as_bytes().to_vec());
            if chain.is_used() {
                return history::write_at_head(cluster, key.as_bytes(), Some(value), ttl, chain).await;
            } else if let Some(context) = context {
                return causal::write_causal(cluster, key.as_bytes(), Some(value), &context, ttl).await;
            }
            basic::put(cluster, key.as_bytes(), value, ttl, if_absent).await
        }
        Command::Get { key, siblings, context, .. } if siblings || context.is_some() => {
            causal::get_siblings(cluster, key.as_bytes(), context.as_deref()).await
        }
        Command::Get { key, newline, height: Some(height), db, .. } => {
            history::get_at(cluster, db, key.as_bytes(), height, newline).await
        }
        Command::Get { key, newline, .. } => basic::get(cluster, key.as_bytes(), newline).await,
        Command::Delete { key, context: Some(context), .. } => {
            causal::write_causal(cluster, key.as_bytes(), None, &context, None).await
        }
        Command::Delete { key, chain, .. } if chain.is_used() => {
            history::write_at_head(cluster, key.as_bytes(), None, None, chain).await
        }
        Command::Delete { key, .. } => basic::delete(cluster, key.as_bytes()).await,
        Command::History(history) => history::run(cluster, history).await,
        Command::Keys { pattern } => basic::keys(cluster, pattern.as_bytes()).await,
        Command::Watch { prefix: Some(prefix), cursor, .. } => changes::run(cluster, &prefix, cursor).await,
        Command::Watch { pattern, .. } => watch::run(cluster, pattern.as_bytes()).await,
        Command::Job(command) => scheduler::job(cluster, command).await,
        Command::Route(command) => scheduler::route(cluster, command).await,
        Command::Hook(command) => scheduler::hook(cluster, command).await,
        Command::Keyspace(command) => keyspace::run(cluster, command).await,
        Command::Blob(command) => blobs::run(cluster, command).await,
        Command::Health => status::health(cluster).await,
        Command::Status => status::status(cluster).await,
        Command::Mode(command) => mode::run(cluster, command).await,
        Command::Settings { command } => settings::run(cluster, command).await,
        Command::Ring { key } => status::ring(cluster, key.as_deref()).await,
        Command::Leave { node, cancel: false } => members::leave(cluster, node.as_ref()).await,
        Command::Leave { node, cancel: true } => members::cancel_leave(cluster, node.as_ref()).await,
        Command::Plan { change } => members::plan(cluster, change.as_ref()).await,
        Command::Share { node, share } => members::share(cluster, &node, &share).await,
        Command::Form => members::form(cluster).await,
        Command::Forget { node } => members::forget(cluster, &node).await,
        Command::Import { file, format } => import::run(cluster, &file, format).await,
        Command::Users(command) => command.run(cluster).await,
        Command::Migrate(migrate) => migrate.run(cluster).await,
        Command::Redis { .. } => unreachable!("it has its own connection"),
        Command::Backup { dir, series } => backup::save::run(cluster, &dir, &series).await,
        Command::Restore { dir, replace, no_users } => backup::restore::run(cluster, &dir, replace, !no_users).await,
        Command::Export { file, format, target, pattern } => {
            export::run(cluster, &file, format, target, pattern.as_bytes()).await
        }
    }
}
