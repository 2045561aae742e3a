//! Runs arbitrary Redis commands given as argument lists.
//!
//! A single-key command goes to the key's coordinator with a request ID, like the typed calls. Other commands go to any
//! node. Commands that change connection state are rejected, because callers share connections. A database's key prefix
//! before the name of a command takes the place of `SELECT`.

use bytes::Bytes;

use super::error::{Applied, Error, ErrorKind};
use super::reply::{self, Reply};
use super::requests::RequestOverrides;
use super::{Client, Result, check, clock};
use crate::base::database;
use crate::base::hlc::UnixMs;
use crate::base::level::Level;
use crate::base::limits::FRAME_BYTES_MAX;
use crate::base::number::integer;
use crate::base::op::Op;
use crate::commands::database::{scope_command, selected};
use crate::commands::request::Request;
use crate::commands::scripting::may_write;
use crate::commands::session::SessionCommand;
use crate::commands::session::subscriptions::PubSubCommand;
use crate::commands::{Context, Parsed, lookup, parse, restore};
use crate::protocol::native::{Answer, Ask, Key};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

/// Redis commands that take over their connection.
const CONNECTION_COMMANDS: [&str; 2] = ["monitor", "sync"];
/// Upper bounds on the encoding overhead of a frame and of each argument.
const HEAD_BYTES: usize = 64;
const ARG_OVERHEAD_BYTES: usize = 8;

const NEEDS_UPGRADE: &str = "ERR databases and collections are disabled until every member supports them";

/// Where a command is sent.
#[derive(Debug)]
enum Dispatch {
    /// To the coordinator of its key.
    Direct(Op),
    /// To any node. If `is_retryable` is set, the command is safe to retry after a connection failure.
    Any { is_retryable: bool },
    /// The client rejects the command without sending it.
    Refused(Error),
}

fn dispatch(args: &[Bytes], value_bytes_max: usize) -> Dispatch {
    let Some(name) = args.first() else { return Dispatch::Refused(refused("ERR empty command")) };
    let (database, name) = database::split(name);
    let needs_connection = CONNECTION_COMMANDS.iter().any(|of| name.eq_ignore_ascii_case(of.as_bytes()));
    // A newer node may support a command that this client does not know.
    let Some(command) = lookup(name).filter(|_| !needs_connection) else {
        return if needs_connection {
            Dispatch::Refused(connection_command_error(name))
        } else {
            Dispatch::Any { is_retryable: false }
        };
    };

    let mut parsed: Args = args.iter().cloned().collect();
    parsed[0] = args[0].slice_ref(name);
    let parsed = parse(&mut parsed, &Context { now: clock::unix_ms(), value_bytes_max })
        .and_then(|(command, mut parsed)| scope_command(command, &mut parsed, database).map(|()| (command, parsed)));
    match parsed {
        // Send it as text, because only a node may build the generic operation.
        Ok((command, _)) if command.is_generic() => Dispatch::Any { is_retryable: !command.writes() },
        // Validate each command separately, so that an invalid one does not fail the rest of its batch.
        Ok((_, Parsed::Request(Request::One(op)))) => match check(&op, value_bytes_max) {
            Ok(()) => Dispatch::Direct(op),
            Err(error) => Dispatch::Refused(error),
        },
        Ok((command, Parsed::Request(_))) => Dispatch::Any { is_retryable: !command.writes() },
        Ok((_, Parsed::Transaction(_))) => Dispatch::Refused(connection_command_error(name)),
        Ok((command, Parsed::Session(requested)))
            if changes_connection(&requested) || selected(command, &requested) > Some(0) =>
        {
            Dispatch::Refused(connection_command_error(name))
        }
        Ok((_, Parsed::Session(_))) => Dispatch::Any { is_retryable: !may_write(command) },
        Ok((_, Parsed::PubSub(requested))) if requested.replies_with_push() => {
            Dispatch::Refused(connection_command_error(name))
        }
        // Retrying PUBLISH would deliver the message twice.
        Ok((_, Parsed::PubSub(requested))) => {
            Dispatch::Any { is_retryable: !matches!(requested, PubSubCommand::Publish { .. }) }
        }
        Err(error) => Dispatch::Refused(Error::from_line(&error.text)),
    }
}

fn changes_connection(requested: &SessionCommand) -> bool {
    matches!(
        requested,
        SessionCommand::Hello(_)
            | SessionCommand::Auth { .. }
            | SessionCommand::Quit
            | SessionCommand::Reset
            | SessionCommand::ClientSetName(_)
            | SessionCommand::ClientLibName(_)
            | SessionCommand::ClientLibVersion(_)
            | SessionCommand::ClientReply(_)
            | SessionCommand::Consistency(Some(_))
    )
}

fn refused(line: impl Into<String>) -> Error {
    Error::not_applied(ErrorKind::Command, line)
}

fn connection_command_error(name: &[u8]) -> Error {
    let name = String::from_utf8_lossy(name).to_uppercase();
    refused(format!("ERR {name} needs a dedicated connection, but this client shares its connections"))
}

impl Client {
    /// Runs a Redis command given as a list of arguments. Commands that depend on connection state, such as
    /// transactions and subscriptions, are rejected.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails or the node replies with an error.
    pub async fn command<A: AsRef<[u8]>>(&self, args: impl IntoIterator<Item = A>) -> Result<Value> {
        let args = args.into_iter().map(|arg| Bytes::copy_from_slice(arg.as_ref())).collect();
        let replies = self.pipeline(vec![args], None).await;
        replies.into_iter().next().unwrap_or_else(|| Err(Error::unexpected("nothing")))
    }

    /// Runs commands and returns one result for each. Consecutive single-key commands are batched per node and keep
    /// their order per key. Any other command waits for the commands before it.
    pub async fn pipeline(&self, commands: Vec<Vec<Bytes>>, level: Option<Level>) -> Vec<Result<Value>> {
        let requested = RequestOverrides { level, timeout: None };
        let value_bytes_max = self.inner.table().value_bytes_max;
        let mut results: Vec<Result<Value>> = Vec::with_capacity(commands.len());

        // A node of 0.1.0 would store a prefixed key in database 0, and cannot decode a collection.
        let needs_upgrade = |args: &Vec<Bytes>| {
            args.first().is_some_and(|name| database::is_reserved(name)) || restore::is_command(args)
        };
        let refusal = match commands.iter().any(needs_upgrade) {
            true => self.databases().await.map_or_else(Some, |count| (count == 1).then(|| refused(NEEDS_UPGRADE))),
            false => None,
        };

        let mut run = Vec::new();
        let mut indices = Vec::new();
        for args in commands {
            if let Some(error) = refusal.as_ref().filter(|_| needs_upgrade(&args)) {
                results.push(Err(error.clone()));
                continue;
            }
            match dispatch(&args, value_bytes_max) {
                Dispatch::Direct(op) => {
                    run.push(op);
                    indices.push(results.len());
                    results.push(Ok(Value::Null));
                }
                Dispatch::Refused(error) => results.push(Err(error)),
                Dispatch::Any { is_retryable } => {
                    self.run(std::mem::take(&mut run), &indices, requested, &mut results).await;
                    indices.clear();
                    results.push(self.send_to_any(&args, is_retryable, requested).await);
                }
            }
        }

        self.run(run, &indices, requested, &mut results).await;
        results
    }

    /// Executes operations and stores each result at its index in `results`.
    async fn run(&self, ops: Vec<Op>, indices: &[usize], requested: RequestOverrides, results: &mut [Result<Value>]) {
        if ops.is_empty() {
            return;
        }
        let value = |reply: Result<Reply>| match reply? {
            Reply::Value(value) => Ok(value),
            Reply::Item(..) | Reply::Collection(_) => Err(Error::unexpected("an item")),
        };
        match self.execute(ops, requested).await {
            Ok(replies) => {
                for (index, reply) in indices.iter().zip(replies) {
                    results[*index] = value(reply);
                }
            }
            Err(error) => {
                for index in indices {
                    results[*index] = Err(error.clone());
                }
            }
        }
    }

    /// Returns the time on an arbitrary node, in Unix milliseconds. Keys expire by the nodes' clocks.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails. The request has no side effects.
    pub async fn time(&self) -> Result<UnixMs> {
        let response = self.command(["TIME"]).await?;
        let number = |part: &Value| if let Value::Bulk(digits) = part { integer(digits) } else { None };
        let parts = if let Value::Array(parts) = &response { &parts[..] } else { &[] };
        match parts.iter().map(number).collect::<Option<Vec<_>>>().as_deref() {
            Some([seconds, micros]) => Ok(seconds.unsigned_abs() * 1000 + micros.unsigned_abs() / 1000),
            _ => Err(Error::unexpected(response)),
        }
    }

    pub(super) async fn send_to_any(
        &self,
        args: &[Bytes],
        is_retryable: bool,
        requested: RequestOverrides,
    ) -> Result<Value> {
        let deadline = self.deadline(requested);
        let bytes = args.iter().map(Bytes::len).sum();
        if bytes + args.len() * ARG_OVERHEAD_BYTES + HEAD_BYTES > FRAME_BYTES_MAX {
            // The node would close the connection, failing every request that shares it.
            return Err(refused(format!("ERR a command may have at most {FRAME_BYTES_MAX} bytes, nothing was done")));
        }

        let _room = self.inner.reserve(1, bytes, deadline).await?;
        let level = requested.level.or(self.inner.options.consistency);
        let ask = Ask::Command { level, args: args.iter().map(|arg| Key(arg)).collect() };
        let read = |answer: Answer<'_>| match answer {
            Answer::Reply(bytes) => Some(reply::value(&Bytes::copy_from_slice(bytes))),
            _ => None,
        };

        let response = self.inner.ask(&ask, None, is_retryable, deadline, read).await;
        response.map_err(|error| match error.applied() {
            // A read-only command has no effect, so its outcome is never unknown.
            Applied::Unknown if is_retryable => Error::not_applied(error.kind(), error.to_string()),
            _ => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::OpKind;

    fn dispatch_of(line: &str) -> Dispatch {
        let args: Vec<Bytes> = line.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        dispatch(&args, 1024)
    }

    #[test]
    fn commands_on_one_key_go_to_its_coordinator() {
        for line in ["GET k", "set k v PX 100 NX", "INCRBY k 5", "BITCOUNT k", "del k", "expire k 10"] {
            let dispatch = dispatch_of(line);
            let is_direct = matches!(&dispatch, Dispatch::Direct(op) if op.key == "k");
            let is_any = line.starts_with("del") && matches!(dispatch, Dispatch::Any { is_retryable: false });
            assert!(is_direct || is_any, "{line}: {dispatch:?}");
        }
        assert!(matches!(dispatch_of("INCR k"), Dispatch::Direct(Op { act: OpKind::Incr { by: 1 }, .. })));
    }

    #[test]
    fn other_commands_go_to_any_node_and_only_reads_are_retried() {
        for line in ["MGET a b", "DBSIZE", "SCAN 0", "PING", "INFO", "CLUSTER INFO", "CONFIG GET *"] {
            assert!(matches!(dispatch_of(line), Dispatch::Any { is_retryable: true }), "{line}");
        }
        for line in ["MSET a 1 b 2", "DEL a b", "FLUSHALL", "RENAME a b", "NOSUCHCOMMAND a"] {
            assert!(matches!(dispatch_of(line), Dispatch::Any { is_retryable: false }), "{line}");
        }
    }

    #[test]
    fn invalid_and_connection_commands_are_rejected() {
        for line in [
            "MULTI",
            "EXEC",
            "WATCH k",
            "HELLO 3",
            "QUIT",
            "RESET",
            "CLIENT REPLY OFF",
            "CLIENT SETNAME x",
            "TRELLIS CONSISTENCY all",
            "SUBSCRIBE c",
            "psubscribe c",
            "SSUBSCRIBE c",
            "UNSUBSCRIBE",
            "PUNSUBSCRIBE",
            "SUNSUBSCRIBE",
            "MONITOR",
            "sync",
            "GET",
            "SET k v EX nonsense",
            "SET k v XX NX",
        ] {
            let Dispatch::Refused(error) = dispatch_of(line) else { panic!("{line}") };
            assert_eq!((error.kind(), error.applied()), (ErrorKind::Command, Applied::No), "{line}");
        }
        assert!(matches!(dispatch(&[], 1), Dispatch::Refused(_)));
    }
}
