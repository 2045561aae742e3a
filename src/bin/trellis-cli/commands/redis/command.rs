//! Runs a Redis command that is given on the command line, and prints its reply as `redis-cli` does.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;

use trellis::client::Value;
use trellis::commands::access::NOAUTH;
use trellis::commands::{lookup, unsupported};

use crate::arguments::Arguments;
use crate::connection::cluster;
use crate::connection::resp::{Args, Connection, args};
use crate::failure::Failure;
use crate::input::standard_input;
use crate::output::replies::{self, raw};
use crate::output::terminal::{self, line};

/// Commands that keep sending messages until the connection closes.
pub(crate) const STREAMING: [&str; 4] = ["subscribe", "psubscribe", "ssubscribe", "monitor"];

pub(crate) async fn run(arguments: &Arguments, words: &[OsString]) -> Result<(), Failure> {
    let mut command: Args = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let name = words[0].to_string_lossy().to_ascii_lowercase();
    if let Some(advice) = unsupported::alternative(name.as_bytes()) {
        return Err(Failure::Request(format!("{} is not supported: {advice}", name.to_uppercase())));
    }

    if arguments.last_from_stdin {
        command.push(standard_input()?.into());
    }

    let mut connection = connect(arguments).await?;
    let is_streaming = STREAMING.contains(&name.as_str());
    if !is_streaming && name != "wait" && !lookup(name.as_bytes()).is_some_and(|known| known.has_flag("blocking")) {
        return print(arguments, &connection.pipeline(vec![command]).await?[0]);
    }

    connection.send([command]).await?;
    loop {
        print(arguments, &connection.next().await?)?;
        if !is_streaming {
            return Ok(());
        }
    }
}

/// Connects with the database, level and protocol that the options select.
pub(crate) async fn connect(arguments: &Arguments) -> Result<Connection, Failure> {
    if arguments.cluster_name.is_some() {
        // Only the native protocol checks the name.
        cluster::Cluster::connect(arguments).await?;
    }

    let (endpoint, database) = arguments.connect.resolve()?;
    let mut connection = endpoint.connect().await?;

    if arguments.json {
        // RESP3 distinguishes maps and numbers.
        connection.call(args!["HELLO", "3"]).await?;
    }
    if database != 0 {
        connection.call(args!["SELECT", database.to_string()]).await?;
    }
    if let Some(level) = arguments.consistency {
        connection.call(args!["TRELLIS", "CONSISTENCY", level.to_string()]).await?;
    }
    Ok(connection)
}

/// Turns an error reply into a failure.
pub(crate) fn check(reply: &Value) -> Result<(), Failure> {
    match reply {
        Value::Error(text) if text == NOAUTH => Err(Failure::Request(format!("{NOAUTH}{}", cluster::LOGIN_HINT))),
        Value::Error(text) => Err(Failure::Request(String::from_utf8_lossy(text).into_owned())),
        _ => Ok(()),
    }
}

pub(crate) fn print(arguments: &Arguments, reply: &Value) -> Result<(), Failure> {
    check(reply)?;
    match reply {
        _ if arguments.json => line(&replies::json(reply).to_string()),
        _ if arguments.no_raw || io::stdout().is_terminal() && !arguments.raw => line(&replies::show(reply)),
        _ => Ok(terminal::print(&raw(reply), true)?),
    }
}
