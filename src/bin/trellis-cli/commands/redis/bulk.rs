//! The `--scan` and `--pipe` modes of `redis-cli`.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::sleep;

use trellis::client::Value;
use trellis::options::text::BOM;

use super::command;
use crate::connection::options::GlobalOptions;
use crate::connection::resp::{self, args};
use crate::failure::Failure;
use crate::output::replies::Style;
use crate::output::terminal::{line, report};

/// Bytes of standard input that are read at once.
const CHUNK_BYTES: usize = 64 * 1024;
const CHUNKS_AHEAD: usize = 4;
pub(crate) const HEADING: &str = "Instead of a command";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = HEADING)]
pub(crate) struct BulkOptions {
    /// List the keys with SCAN, as they are found
    #[arg(long, conflicts_with_all = ["pipe", "last_from_stdin"])]
    scan: bool,
    /// With --scan, list only the keys that match this glob
    #[arg(long, requires = "scan", conflicts_with = "pipe", default_value = "*", allow_hyphen_values = true)]
    pattern: OsString,
    /// With --scan, the COUNT of each call
    #[arg(long, value_name = "N", requires = "scan", conflicts_with = "pipe", default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Send standard input to the node as Redis commands, and count the replies
    #[arg(long, conflicts_with = "last_from_stdin")]
    pipe: bool,
    /// With --pipe, fail if no reply arrives for this long after the input has ended; 0 waits forever
    #[arg(long, value_name = "SECONDS", requires = "pipe", conflicts_with = "scan", default_value_t = 30)]
    pipe_timeout: u32,
}

impl BulkOptions {
    pub(crate) fn is_used(&self) -> bool {
        self.scan || self.pipe
    }
}

pub(crate) async fn run(global: GlobalOptions<'_>, style: Style, options: &BulkOptions) -> Result<(), Failure> {
    if options.scan { scan(global, style, options).await } else { pipe(global, options.pipe_timeout).await }
}

async fn scan(global: GlobalOptions<'_>, style: Style, options: &BulkOptions) -> Result<(), Failure> {
    let mut connection = command::connect(global).await?;
    let mut cursor = "0".to_owned();

    loop {
        let request = args!["SCAN", cursor, "MATCH", options.pattern.as_bytes(), "COUNT", options.count.to_string()];
        let reply = connection.pipeline(vec![request]).await?.remove(0);
        let page = if let Value::Array(page) = &reply { &page[..] } else { &[] };
        let [next, Value::Array(keys)] = page else {
            command::check(&reply)?;
            return Err(connection.lost("invalid reply to SCAN"));
        };

        for key in keys {
            command::print(style, key)?;
        }

        cursor = resp::text(next);
        if cursor == "0" {
            return Ok(());
        }
    }
}

/// The reply to an `ECHO` after the input shows that all other replies have arrived.
async fn pipe(global: GlobalOptions<'_>, seconds_max: u32) -> Result<(), Failure> {
    let say = |text: &str| if global.json { Ok(()) } else { line(text) };
    let mut connection = command::connect(global).await?;
    let (mut incoming, outgoing) = connection.split();
    let token = Bytes::from(hex::encode(rand::random::<[u8; 10]>()));
    let mut sending = pin!(send_input(outgoing, &token));

    let mut is_sent = false;
    let mut replies = 0u64;
    let mut errors = 0u64;
    let result = loop {
        tokio::select! {
            biased;
            reply = incoming.next() => match reply {
                Ok(Value::Bulk(echoed)) if echoed == token => break Ok(()),
                Ok(reply) => {
                    replies += 1;
                    if let Err(error) = command::check(&reply) {
                        errors += 1;
                        report(&error);
                    }
                }
                Err(lost) => break Err(lost),
            },
            sent = &mut sending, if !is_sent => {
                is_sent = true;
                // After a failed write, the replies say why the node closed the connection.
                if sent? {
                    say("All data transferred. Waiting for the last reply...")?;
                }
            }
            () = sleep(Duration::from_secs(seconds_max.into())), if is_sent && seconds_max > 0 => {
                errors += 1;
                break Err(Failure::Request(format!("no reply for {seconds_max} seconds; is the last command complete?")));
            }
        }
    };

    if result.is_ok() {
        say("Last reply received from server.")?;
    }
    line(&if global.json {
        json!({ "errors": errors, "replies": replies }).to_string()
    } else {
        format!("errors: {errors}, replies: {replies}")
    })?;
    result.and(if errors == 0 { Ok(()) } else { Err(Failure::Reported) })
}

/// Sends standard input and then an `ECHO` of the token. Returns false if the connection broke.
async fn send_input(mut out: impl AsyncWrite + Unpin, token: &[u8]) -> Result<bool, Failure> {
    let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let mut buf = vec![0; CHUNK_BYTES];
        let mut start = Vec::new();
        // The next read reports an error again.
        let _ = io::stdin().take(BOM.len() as u64).read_to_end(&mut start);
        let mut input = if start == BOM.as_bytes() { &[][..] } else { &start }.chain(io::stdin());
        loop {
            let read = input.read(&mut buf);
            if matches!(read, Ok(0)) {
                break;
            }
            if sender.blocking_send(read.map(|len| buf[..len].to_vec())).is_err() {
                break;
            }
        }
    });

    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk.map_err(|error| Failure::Usage(format!("standard input: {error}")))?;
        if out.write_all(&chunk).await.is_err() {
            return Ok(false);
        }
    }

    // The first line break ends an inline command that has none.
    let echo = [format!("\r\n*2\r\n$4\r\nECHO\r\n${}\r\n", token.len()).as_bytes(), token, b"\r\n"].concat();
    Ok(out.write_all(&echo).await.is_ok() && out.flush().await.is_ok())
}
