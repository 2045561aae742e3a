//! The HTTP/1.1 client. It sends paths and headers unchanged, so that tests can send ones that a library would
//! normalize or refuse.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use serde_json::Value as Json;

use super::connection::{Connection, read_line};
use super::{Node, seen};

const JSON: &str = "Content-Type: application/json\r\n";

/// A response, or a request that a test's own server has received.
pub(crate) struct Message {
    /// The status or request line.
    pub(crate) line: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Message {
    /// Reads a message and leaves its body in `reader`.
    pub(crate) fn read_head(reader: &mut impl BufRead) -> io::Result<Self> {
        let (line, mut headers) = (read_line(reader)?, BTreeMap::new());
        while let Some((name, value)) = read_line(reader)?.split_once(": ") {
            headers.insert(name.to_owned(), value.to_owned());
        }
        Ok(Self { line, headers, body: Vec::new() })
    }

    /// Reads a message that has a `content-length`.
    pub(crate) fn read(stream: impl Read) -> io::Result<Self> {
        let mut reader = BufReader::new(stream);
        let mut message = Self::read_head(&mut reader)?;
        message.body.resize(message.headers["content-length"].parse().expect("a length"), 0);
        reader.read_exact(&mut message.body).map(|()| message)
    }

    pub(crate) fn status(&self) -> u16 {
        let status = self.line.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
        status.unwrap_or_else(|| panic!("not a status line: {}", self.line))
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("the body is text")
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
        f.pad(&format!("{}\n{headers}\n{}", self.line, String::from_utf8_lossy(&self.body)))
    }
}

/// Encodes a request such as `GET /v1/status`. Each of `headers` ends with CRLF. `Host` and `Content-Length` are added
/// unless they are among them.
pub(crate) fn encode(request: &str, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let defaults = [("Host:", "test".to_owned()), ("Content-Length:", body.as_ref().len().to_string())];
    let missing = defaults.iter().filter(|(name, _)| !headers.lines().any(|line| line.starts_with(name)));
    let added: String = missing.map(|(name, value)| format!("{name} {value}\r\n")).collect();
    [format!("{request} HTTP/1.1\r\n{added}{headers}\r\n").as_bytes(), body.as_ref()].concat()
}

/// Sends a request to the admin endpoint and leaves the connection open, with the response unread.
pub(crate) fn begin(node: &Node, request: &str, headers: &str, body: impl AsRef<[u8]>) -> Connection {
    Connection::sending(&node.admin, encode(request, headers, body))
}

/// Sends a request on a connection of its own. The body of the response is all that follows its head, undecoded.
pub(crate) fn send(node: &Node, request: &str, headers: &str, body: impl AsRef<[u8]>) -> Message {
    let mut reader = begin(node, request, &format!("{headers}Connection: close\r\n"), body).0;
    let mut response = Message::read_head(&mut reader).unwrap_or_else(|error| panic!("{request}: {error}"));
    reader.read_to_end(&mut response.body).expect("the node closes the connection");
    seen::record(&format!("{} {request}, {}", node.admin, response.line), &response.body);
    response
}

/// Like [`send`], and checks the status of the response.
#[track_caller]
pub(crate) fn expect(node: &Node, request: &str, headers: &str, body: &[u8], status: u16) -> Message {
    let response = send(node, request, headers, body);
    assert_eq!(response.status(), status, "{request}: {response:.700}");
    response
}

pub(crate) fn send_json(node: &Node, request: &str, body: &Json) -> Message {
    send(node, request, JSON, body.to_string())
}

#[track_caller]
pub(crate) fn create(node: &Node, request: &str, body: &Json) {
    expect(node, request, JSON, body.to_string().as_bytes(), 201);
}
