//! A dedicated RESP connection to a Trellis node or a Redis server.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::timeout;

use trellis::base::limits::{COMMAND_BYTES_MAX, READ_CHUNK_BYTES};
use trellis::base::reply::Wire;
use trellis::base::user::DEFAULT_USER;
use trellis::client::Value;
use trellis::net::public_tls::HostTls;
use trellis::net::{Connector, Stream};
use trellis::protocol::resp::read::ReplyReader;

use super::errors::{Reason, has_reason};
use crate::failure::Failure;

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The longest wait for a command that does not block.
pub(crate) const REPLY_MAX: Duration = Duration::from_secs(60);

/// A command's name and arguments.
pub(crate) type Args = Vec<Bytes>;

/// Builds a command from anything that is a byte string.
macro_rules! args {
    ($($word:expr),*) => { vec![$(bytes::Bytes::copy_from_slice(AsRef::<[u8]>::as_ref(&$word))),*] };
}
pub(crate) use args;

/// Returns a bulk string or an error as text.
pub(crate) fn text(reply: &Value) -> String {
    match reply {
        Value::Bulk(bytes) | Value::Error(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

/// Parses the reply of `INFO`.
pub(crate) fn info_fields(reply: &Value) -> BTreeMap<String, String> {
    let field = |line: &str| line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text(reply).lines().filter_map(field).collect()
}

/// The commands that read the page of a database's keys at `cursor`.
pub(crate) fn scan_request(database: u64, cursor: &str) -> Vec<Args> {
    vec![args!["SELECT", database.to_string()], args!["SCAN", cursor, "COUNT", "500"]]
}

/// Returns the next cursor, unless the page is the last, and the keys. An error is the server's reply.
pub(crate) fn scan_page(replies: &[Value]) -> Result<(Option<String>, Vec<Bytes>), &Value> {
    match replies {
        [Value::Simple(_), Value::Array(page)] if page.len() == 2 => {
            Ok((Some(text(&page[0])).filter(|cursor| cursor != "0"), strings(page[1].clone())))
        }
        _ => Err(replies.iter().find(|reply| !matches!(reply, Value::Simple(_))).unwrap_or(&Value::Null)),
    }
}

/// Returns the bulk strings in an array.
pub(crate) fn strings(reply: Value) -> Vec<Bytes> {
    let Value::Array(values) = reply else { return Vec::new() };
    values.into_iter().filter_map(|value| if let Value::Bulk(bytes) = value { Some(bytes) } else { None }).collect()
}

/// How to reach and log in to a server.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) server: String,
    /// User name and password.
    pub(crate) login: Option<(String, String)>,
    pub(crate) connector: Connector,
    /// TLS for a server that is not a Trellis node.
    pub(crate) host_tls: Option<HostTls>,
}

impl Endpoint {
    pub(crate) async fn connect(&self) -> Result<Connection, Failure> {
        let open = async {
            let stream = self.connector.connect_by_name(&self.server, CONNECT_MAX).await?;
            let Some(tls) = &self.host_tls else { return Ok(stream) };
            timeout(CONNECT_MAX, tls.secure(stream)).await?
        };
        let unreachable = |error| Failure::Unreachable(format!("{} cannot be reached: {error}", self.server));
        let stream = open.await.map_err(unreachable)?;

        let replies = ReplyReader::new(COMMAND_BYTES_MAX);
        let mut connection = Connection { server: self.server.clone(), stream, buf: BytesMut::new(), replies };

        if let Some((user, password)) = &self.login {
            connection.log_in(user, password).await?;
        }
        Ok(connection)
    }
}

pub(crate) struct Connection<S = Stream> {
    server: String,
    stream: S,
    /// Bytes that are received but not parsed.
    pub(crate) buf: BytesMut,
    replies: ReplyReader,
}

impl<S: AsyncRead + Unpin> Connection<S> {
    pub(crate) fn lost(&self, reason: impl Display) -> Failure {
        Failure::Unreachable(format!("{}: {reason}", self.server))
    }

    /// Waits for more bytes, without a time limit. Cancelling it loses nothing.
    pub(crate) async fn receive(&mut self) -> Result<(), Failure> {
        self.buf.reserve(READ_CHUNK_BYTES);
        match self.stream.read_buf(&mut self.buf).await {
            Ok(0) => Err(self.lost("the server closed the connection")),
            Ok(_) => Ok(()),
            Err(error) => Err(self.lost(error)),
        }
    }

    /// Waits for the next reply or message, without a time limit. Cancelling it loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Value, Failure> {
        loop {
            match self.replies.next(&mut self.buf) {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => self.receive().await?,
                Err(error) => return Err(self.lost(format_args!("not a Redis server, or it needs TLS: {error}"))),
            }
        }
    }
}

impl Connection {
    async fn log_in(&mut self, user: &str, password: &str) -> Result<(), Failure> {
        // A server without a password accepts any for the user `default`, but only in this form.
        let mut reply = self.ask(args!["AUTH", user, password]).await?;
        if user == DEFAULT_USER && has_reason(&reply, Reason::WrongArity) {
            // Redis 5 has no users.
            reply = self.ask(args!["AUTH", password]).await?;
        }
        self.check(reply).map(drop)
    }

    pub(crate) async fn send(&mut self, commands: impl IntoIterator<Item = Args>) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        for command in commands {
            Value::Array(command.into_iter().map(Value::Bulk).collect()).encode(Wire::Resp2, &mut bytes);
        }

        let written = timeout(REPLY_MAX, self.stream.write_all(&bytes)).await;
        written.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| self.lost(error))
    }

    /// Allows reading and writing at the same time.
    pub(crate) fn split(&mut self) -> (Connection<ReadHalf<&mut Stream>>, WriteHalf<&mut Stream>) {
        let (stream, outgoing) = tokio::io::split(&mut self.stream);
        let buf = self.buf.split();
        let replies = ReplyReader::new(COMMAND_BYTES_MAX);
        (Connection { server: self.server.clone(), stream, buf, replies }, outgoing)
    }

    /// Sends commands and returns their replies, including errors.
    pub(crate) async fn pipeline(&mut self, commands: Vec<Args>) -> Result<Vec<Value>, Failure> {
        let count = commands.len();
        self.send(commands).await?;

        let mut replies = Vec::with_capacity(count);
        for _ in 0..count {
            let reply = timeout(REPLY_MAX, self.next()).await;
            replies.push(reply.map_err(|_| self.lost("the server does not answer"))??);
        }
        Ok(replies)
    }

    /// Runs one command. An error reply is a [`Failure::Request`].
    pub(crate) async fn call(&mut self, command: Args) -> Result<Value, Failure> {
        let reply = self.ask(command).await?;
        self.check(reply)
    }

    /// Runs one command and returns its reply, which may be an error.
    async fn ask(&mut self, command: Args) -> Result<Value, Failure> {
        Ok(self.pipeline(vec![command]).await?.remove(0))
    }

    fn check(&self, reply: Value) -> Result<Value, Failure> {
        match reply {
            Value::Error(text) => {
                Err(Failure::Request(format!("{} refused: {}", self.server, String::from_utf8_lossy(&text))))
            }
            reply => Ok(reply),
        }
    }
}
