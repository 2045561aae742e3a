//! The RESP client. It shares no code with the server, so that a bug in the server's codec cannot hide itself.

use std::fmt;
use std::io::{self, BufRead, Read};

use bytes::Bytes;

use super::connection::Connection;
use super::{Node, seen};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Int(i64),
    Bulk(Bytes),
    /// An array, set, push or flattened map.
    Array(Vec<Reply>),
    /// Any other reply as it was sent, such as `+OK`, `-ERR syntax error` or `$-1`.
    Line(String),
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => write!(f, ":{number}"),
            Self::Bulk(bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
            Self::Array(items) => write!(f, "[{}]", items.iter().map(Self::to_string).collect::<Vec<_>>().join(" ")),
            Self::Line(line) => f.write_str(line.trim_end()),
        }
    }
}

pub(crate) struct Client {
    pub(crate) raw: Connection,
}

impl Client {
    pub(crate) fn of(address: &str) -> Self {
        Self { raw: Connection::open(address) }
    }

    pub(crate) fn at(address: &str, level: &str) -> Self {
        let mut client = Self::of(address);
        assert_eq!(client.ask(&format!("TRELLIS CONSISTENCY {level}")), "+OK");
        client
    }

    /// One inline command and its reply, on one line.
    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.pipeline(&[command]).remove(0)
    }

    /// Like [`Client::ask`], but returns `None` if the connection fails.
    pub(crate) fn try_ask(&mut self, command: &str) -> Option<String> {
        self.raw.try_write(format!("{command}\r\n")).ok()?;
        let reply = self.read().ok()?.to_string();
        seen::record(command, &reply);
        Some(reply)
    }

    /// Pipelines inline commands and returns their replies.
    pub(crate) fn pipeline(&mut self, commands: &[&str]) -> Vec<String> {
        self.send(commands);
        commands.iter().map(|command| self.reply_to(command)).collect()
    }

    /// Pipelines commands whose arguments may hold any bytes.
    pub(crate) fn call(&mut self, commands: &[Vec<Bytes>]) -> Vec<Reply> {
        self.raw.write(commands.iter().flat_map(|args| encode(args)).collect::<Vec<_>>());
        commands.iter().map(|_| self.read().expect("the node answers")).collect()
    }

    /// Writes inline commands without waiting for replies.
    pub(crate) fn send(&mut self, commands: &[&str]) {
        self.raw.write(commands.iter().map(|command| format!("{command}\r\n")).collect::<String>());
    }

    /// The next reply or push on one line. Empty if the node has closed the connection.
    pub(crate) fn reply(&mut self) -> String {
        self.reply_to("an earlier command")
    }

    fn reply_to(&mut self, command: &str) -> String {
        let is_closed = self.raw.0.fill_buf().expect("the node answers").is_empty();
        let reply = if is_closed { String::new() } else { self.read().expect("a whole reply").to_string() };
        seen::record(command, &reply);
        reply
    }

    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        let line = self.raw.try_line()?;
        Ok(match (line.chars().next(), line.get(1..).and_then(|number| number.parse::<i64>().ok())) {
            (Some(':'), Some(number)) => Reply::Int(number),
            (Some(kind @ ('*' | '>' | '~' | '%')), Some(count @ 0..)) => {
                let count = if kind == '%' { 2 * count } else { count };
                Reply::Array((0..count).map(|_| self.read()).collect::<io::Result<_>>()?)
            }
            (Some('$'), Some(length @ 0..)) => {
                let mut bytes = vec![0; length as usize + 2];
                self.raw.0.read_exact(&mut bytes)?;
                assert_eq!(bytes.split_off(length as usize), b"\r\n");
                Reply::Bulk(bytes.into())
            }
            _ => Reply::Line(line),
        })
    }
}

/// Encodes a command as an array of bulk strings.
pub(crate) fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        bytes.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    bytes
}

/// Runs one inline command on a new connection.
pub(crate) fn command(node: &Node, line: &str) -> String {
    Client::of(&node.main).ask(line)
}

/// Sends each command at `quorum` through the next node of a new cluster, and checks its reply.
pub(crate) fn check_replies(nodes: usize, steps: &[(&str, &str)]) {
    let nodes = Node::cluster(nodes);
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::at(&node.main, "quorum")).collect();
    for (step, (command, reply)) in steps.iter().enumerate() {
        assert_eq!(clients[step % nodes.len()].ask(command), *reply, "{command:.80}");
    }
}

/// Sends inline commands and returns the first `lines` lines of the replies, unparsed.
pub(crate) fn send_inline(address: &str, commands: &str, lines: usize) -> String {
    let (mut connection, mut answers) = (Connection::sending(address, commands), String::new());
    for _ in 0..lines {
        connection.0.read_line(&mut answers).expect("the node answers");
    }
    seen::record(&format!("{address} {:.200}", commands.trim_end()), &answers);
    answers
}
