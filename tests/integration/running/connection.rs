//! The byte stream under the RESP and HTTP clients. Tests use it directly for memcached, for malformed or partial
//! requests, and to check the exact bytes of a reply.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

use super::{DEADLINE, connect};

/// A connection whose reads time out after [`DEADLINE`].
pub(crate) struct Connection(pub(crate) BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(address: &str) -> Self {
        Self(BufReader::new(connect(address)))
    }

    pub(crate) fn over(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(DEADLINE)).expect("a nonzero timeout");
        Self(BufReader::new(stream))
    }

    /// Connects and writes `bytes` without reading.
    pub(crate) fn sending(address: &str, bytes: impl AsRef<[u8]>) -> Self {
        let mut connection = Self::open(address);
        connection.write(bytes);
        connection
    }

    pub(crate) fn try_write(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.0.get_mut().write_all(bytes.as_ref())
    }

    pub(crate) fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_write(bytes).expect("the node reads");
    }

    /// Reads a line and removes its line end.
    pub(crate) fn try_line(&mut self) -> io::Result<String> {
        read_line(&mut self.0)
    }

    pub(crate) fn line(&mut self) -> String {
        self.try_line().expect("the node answers")
    }

    /// Writes `text` and returns the next line, or `None` if the connection has failed.
    pub(crate) fn line_after(&mut self, text: &str) -> Option<String> {
        self.try_write(text).and_then(|()| self.try_line()).ok()
    }

    /// Expects exactly these bytes next.
    #[track_caller]
    pub(crate) fn expect(&mut self, expected: &str) {
        let mut bytes = vec![0; expected.len()];
        self.0.read_exact(&mut bytes).expect("the node answers");
        assert_eq!(String::from_utf8_lossy(&bytes), expected);
    }

    /// Reads until the node closes the connection.
    pub(crate) fn rest(self) -> String {
        io::read_to_string(self.0).expect("the connection is closed, not reset")
    }

    /// Like [`Connection::rest`], but also ends at an error, because closing with unread input resets a connection.
    pub(crate) fn rest_until_error(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let _ = self.0.read_to_end(&mut bytes);
        bytes
    }
}

/// Reads a line that ends with CRLF, and returns it without.
pub(super) fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let text = line.strip_suffix("\r\n").map(str::to_owned);
    text.ok_or_else(|| io::Error::new(ErrorKind::UnexpectedEof, format!("no line end after {line:?}")))
}

/// Writes `bytes`, which the node may refuse to read, closes the writing end and returns all that the node sends.
pub(crate) fn send_raw(address: &str, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut connection = Connection::open(address);
    let _ = connection.try_write(bytes);
    let _ = connection.0.get_ref().shutdown(Shutdown::Write);
    connection.rest_until_error()
}
