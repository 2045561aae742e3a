//! Runs a Redis command that is given on the command line, and prints its reply as `redis-cli` does.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;

use trellis::client::Value;
use trellis::commands::access::NOAUTH;
use trellis::commands::{lookup, unsupported};

use crate::connection::cluster;
use crate::connection::errors::{Reason, has_reason};
use crate::connection::options::GlobalOptions;
use crate::connection::resp::{Args, Connection, args};
use crate::failure::Failure;
use crate::input::standard_input;
use crate::output::replies::{self, Style, raw};
use crate::output::terminal::{self, line};

/// Commands that keep sending messages until the connection closes.
pub(crate) const STREAMING: [&str; 4] = ["subscribe", "psubscribe", "ssubscribe", "monitor"];

pub(crate) async fn run(
    global: GlobalOptions<'_>,
    style: Style,
    words: &[OsString],
    last_from_stdin: bool,
) -> Result<(), Failure> {
    let mut command: Args = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let name = words[0].to_string_lossy().to_ascii_lowercase();
    if let Some(advice) = unsupported::alternative(name.as_bytes()) {
        return Err(Failure::Request(format!("{} is not supported: {advice}", name.to_uppercase())));
    }

    if last_from_stdin {
        command.push(standard_input()?.into());
    }

    let mut connection = connect(global).await?;
    let is_streaming = STREAMING.contains(&name.as_str());
    if !is_streaming && name != "wait" && !lookup(name.as_bytes()).is_some_and(|known| known.has_flag("blocking")) {
        return print(style, &connection.pipeline(vec![command]).await?[0]);
    }

    connection.send([command]).await?;
    loop {
        print(style, &connection.next().await?)?;
        if !is_streaming {
            return Ok(());
        }
    }
}

/// Connects with the database, level and protocol that the options select.
pub(crate) async fn connect(global: GlobalOptions<'_>) -> Result<Connection, Failure> {
    if global.cluster_name.is_some() {
        // Only the native protocol checks the name.
        cluster::Cluster::connect(global).await?;
    }

    let (endpoint, database) = global.connect.resolve()?;
    let mut connection = endpoint.connect().await?;

    if global.json {
        // RESP3 distinguishes maps and numbers.
        connection.call(args!["HELLO", "3"]).await?;
    }
    if database != 0 {
        connection.call(args!["SELECT", database.to_string()]).await?;
    }
    if let Some(level) = global.consistency {
        connection.call(args!["TRELLIS", "CONSISTENCY", level.to_string()]).await?;
    }
    Ok(connection)
}

/// Turns an error reply into a failure.
pub(crate) fn check(reply: &Value) -> Result<(), Failure> {
    match reply {
        _ if has_reason(reply, Reason::LoginRequired) => {
            Err(Failure::Request(format!("{NOAUTH}{}", cluster::LOGIN_HINT)))
        }
        Value::Error(text) => Err(Failure::Request(String::from_utf8_lossy(text).into_owned())),
        _ => Ok(()),
    }
}

pub(crate) fn print(style: Style, reply: &Value) -> Result<(), Failure> {
    check(reply)?;
    match style {
        Style::Json => line(&replies::json(reply).to_string()),
        Style::Typed => line(&replies::show(reply)),
        Style::Raw => Ok(terminal::print(&raw(reply), true)?),
    }
}
