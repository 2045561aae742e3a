//! Runs one command and prints its result.

use std::ffi::OsStr;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use serde_json::{Value as Json, json};

use trellis::base::database::stored_key;
use trellis::base::limits::VALUE_BYTES_MAX;
use trellis::client::{Error, Value};

use crate::Failure;
use crate::arguments::{Arguments, Command};
use crate::commands::blobs::file_error;
use crate::commands::cluster::members;
use crate::commands::keys::{changes, watch};
use crate::commands::{backup, export, import, redis};
use crate::connection::cluster::Cluster;
use crate::connection::resp;
use crate::formats::lines;
use crate::output::show;
use crate::output::terminal::{self, line, report};

/// Runs the command in `arguments`.
pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    // Validate local input before connecting.
    let input = match &arguments.command {
        Some(Command::Redis { args }) => return redis::run(&arguments, args).await,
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

pub(crate) fn standard_input() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let most = VALUE_BYTES_MAX as u64 + 1;
    let read = io::stdin().lock().take(most).read_to_end(&mut value);
    read.map_err(|error| Failure::Usage(format!("standard input: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Failure::Usage("standard input: exceeds the maximum value size".into()));
    }
    Ok(value)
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
            Command::Backup { dir, series } => backup::save(self, &dir, &series).await,
            Command::Restore { dir, replace, no_users } => backup::restore(self, &dir, replace, !no_users).await,
            Command::Export { file, format, target, pattern } => {
                export::run(self, &file, format, target, pattern.as_bytes()).await
            }
        }
    }

    async fn put(&self, key: &[u8], value: Vec<u8>, ttl: Option<Duration>, if_absent: bool) -> Result<(), Failure> {
        let mut set = self.client.set(stored_key(self.database, key), value);
        if let Some(level) = self.level {
            set = set.consistency(level);
        }
        if let Some(ttl) = ttl {
            set = set.ttl(ttl);
        }
        if if_absent {
            set = set.if_absent();
        }

        match set.await.map_err(|error| self.failure(&error))? {
            stored if self.json => self.answer(&json!({ "stored": stored }), stored),
            true => line("OK"),
            false => Err(Failure::Request("key exists, nothing was stored".into())),
        }
    }

    async fn get(&self, key: &[u8], newline: bool) -> Result<(), Failure> {
        if self.json {
            let item = self.send(self.client.get_item(stored_key(self.database, key))).await?.ok_or_else(not_found)?;
            return line(&lines::of_item(key, &item));
        }
        let value = self.send(self.client.get(stored_key(self.database, key))).await?.ok_or_else(not_found)?;
        Ok(terminal::print(&value, newline)?)
    }

    async fn delete(&self, key: &[u8]) -> Result<(), Failure> {
        match self.send(self.client.delete(stored_key(self.database, key))).await? {
            deleted if self.json => self.answer(&json!({ "deleted": deleted }), deleted),
            true => line("deleted"),
            false => Err(not_found()),
        }
    }

    async fn keys(&self, pattern: &[u8]) -> Result<(), Failure> {
        let keys: Result<Vec<Bytes>, Error> = match self.database {
            0 => self.client.scan(pattern).try_collect().await,
            database => self.client.command([&stored_key(database, b"KEYS"), pattern]).await.map(resp::strings),
        };
        let mut keys = keys.map_err(|error| self.failure(&error))?;
        keys.sort_unstable();
        keys.dedup();

        if self.json {
            return line(&Json::from_iter(keys.iter().map(|key| lines::json_of(key))).to_string());
        }

        let mut out = io::BufWriter::new(io::stdout().lock());
        let is_terminal = io::stdout().is_terminal();
        for key in keys {
            let key = if is_terminal { terminal::escape(&key).into() } else { key };
            out.write_all(&key)?;
            out.write_all(b"\n")?;
        }
        Ok(out.flush()?)
    }

    async fn health(&self) -> Result<(), Failure> {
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

    async fn status(&self) -> Result<(), Failure> {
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
        line(&show::status(&page, keys))
    }

    async fn ring(&self, key: Option<&OsStr>) -> Result<(), Failure> {
        let page = match key {
            Some(key) => self.admin_ok(&[b"v1/ring/", &stored_key(self.database, key.as_bytes())[..]].concat()).await?,
            None => self.admin_ok(b"v1/ring").await?,
        };
        line(&match key {
            _ if self.json => page.to_string(),
            Some(_) => show::replicas(&page),
            None => show::shares(&page),
        })
    }

    /// Prints a JSON result. A negative result also sets the exit code.
    fn answer(&self, answer: &Json, succeeded: bool) -> Result<(), Failure> {
        line(&answer.to_string())?;
        if succeeded { Ok(()) } else { Err(Failure::Reported) }
    }
}

fn not_found() -> Failure {
    Failure::Request("key not found".into())
}
