//! Detects the format of an import file and parses it into commands.
//!
//! This is stricter than the node's decoder, which follows Redis: it does not check the bytes after a value and treats
//! any line as a command. In a damaged or foreign file, that would execute text from inside values.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use trellis::base::database::{split, stored_key};
use trellis::base::limits::{ARGS_MAX, COMMAND_BYTES_MAX, VALUE_BYTES_MAX};
use trellis::options::text::{self, BINARY, BOM};
use trellis::protocol::dump;
use trellis::protocol::rdb::has_signature;
use trellis::protocol::resp::inline;

use crate::formats::file_format::FileFormat;
use crate::formats::{libraries, lines};

/// Longest line: the largest key and value in base64.
const LINE_BYTES_MAX: usize = VALUE_BYTES_MAX / 3 * 4 + 1024 * 1024;
/// Longest `$` line of an argument.
const HEADER_BYTES_MAX: usize = 32;
/// Most memory reserved for an argument before its bytes are read.
const RESERVE_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of an invalid command name that an error quotes.
const QUOTED_BYTES_MAX: usize = 32;
const TRUNCATED: &str = "the file ends in the middle of a command";
/// Signatures of gzip, zip, zstd, xz and bzip2.
const COMPRESSED: [&[u8]; 5] = [b"\x1f\x8b", b"PK\x03\x04", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh"];

/// Detects the format from the start of a file, or says why the file cannot be imported.
pub(super) fn detect(head: &[u8]) -> Result<FileFormat, &'static str> {
    if has_signature(head) {
        return Err("the RDB file was saved as text, which has damaged it; copy it again as a binary file");
    }
    if COMPRESSED.iter().any(|magic| head.starts_with(magic)) {
        return Err("the file is compressed; decompress it first");
    }

    let lines = head.split(|byte| *byte == b'\n');
    // Only the values of RESP commands may be binary.
    let is_resp = |line: &[u8]| matches!(line, [b'*', b'0'..=b'9', ..]);
    if lines.clone().take_while(|line| !is_resp(line)).any(|line| line.contains(&0)) {
        return Err(BINARY);
    }

    match lines.filter_map(content).next() {
        Some([b'{', ..]) => Ok(FileFormat::Json),
        Some([b'[', ..]) => Err("expected one JSON object per line, not an array; convert it with jq -c '.[]'"),
        _ => Ok(FileFormat::Resp),
    }
}

/// Returns a line without leading space, or `None` if it is blank or a comment.
fn content(line: &[u8]) -> Option<&[u8]> {
    let line = line.strip_prefix(BOM.as_bytes()).unwrap_or(line).trim_ascii_start();
    (!matches!(line, [] | [b'#', ..] | [b'/', b'/', ..])).then_some(line)
}

/// Reads the commands of a file in order.
pub(super) struct Source<R> {
    input: R,
    format: FileFormat,
    line: Vec<u8>,
    /// JSON lines or commands read so far.
    count: u64,
    /// Bytes read so far.
    pub(super) offset: usize,
}

impl<R: BufRead> Source<R> {
    pub(super) fn new(input: R, format: FileFormat) -> Self {
        Self { input, format, line: Vec::new(), count: 0, offset: 0 }
    }

    /// Returns the next command, or `None` at the end. Nothing more may be read after an error.
    pub(super) fn read(&mut self) -> Result<Option<Parsed>, String> {
        let command = match self.format {
            FileFormat::Json => self.json(),
            FileFormat::Resp => self.command().map(|command| command.map(Ok)),
        };

        let command = command.map_err(|why| format!("after {} {}: {why}", self.format.unit(), self.count))?;
        self.count += 1;
        Ok(command.map(|command| Parsed { number: self.count, command }))
    }

    /// Reads a line, including its line end. Returns false at the end of the file.
    fn read_line(&mut self, bytes_max: usize) -> io::Result<bool> {
        self.line.clear();
        self.offset += self.input.by_ref().take(bytes_max as u64 + 1).read_until(b'\n', &mut self.line)?;
        if self.line.len() > bytes_max {
            return Err(io::Error::other("a line is too long"));
        }
        Ok(!self.line.is_empty())
    }

    fn json(&mut self) -> io::Result<Option<Result<Vec<Bytes>, String>>> {
        while self.read_line(LINE_BYTES_MAX)? {
            match content(&self.line) {
                Some(line) => {
                    let key = lines::read(line.trim_ascii_end()).map(command);
                    return Ok(Some(key.or_else(|error| libraries::read(line).ok_or(error))));
                }
                None => self.count += 1,
            }
        }
        Ok(None)
    }

    fn command(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        while self.read_line(LINE_BYTES_MAX)? {
            let args = match content(&self.line) {
                None => continue,
                Some([b'*', count @ ..]) => self.arguments(length(count, ARGS_MAX)?)?,
                Some(line) => inline_command(line).map_err(io::Error::other)?,
            };
            if !args.is_empty() {
                return Ok(Some(args));
            }
        }
        Ok(None)
    }

    fn arguments(&mut self, count: usize) -> io::Result<Vec<Bytes>> {
        let mut args = Vec::new();
        let mut bytes_left = COMMAND_BYTES_MAX;
        for _ in 0..count {
            self.read_line(HEADER_BYTES_MAX)?;
            let len = match &self.line[..] {
                [] => return Err(io::Error::other(TRUNCATED)),
                [b'$', len @ ..] => length(len, VALUE_BYTES_MAX.min(bytes_left))?,
                [other, ..] => return Err(io::Error::other(format!("expected '$', got '{}'", other.escape_ascii()))),
            };

            let mut arg = Vec::with_capacity(RESERVE_BYTES_MAX.min(len + 2));
            self.offset += self.input.by_ref().take(len as u64 + 2).read_to_end(&mut arg)?;
            match arg.get(len..len + 2) {
                Some(b"\r\n") => args.push(Bytes::from(arg).slice(..len)),
                Some(_) => return Err(io::Error::other(format!("a value does not have its declared {len} bytes"))),
                None => return Err(io::Error::other(TRUNCATED)),
            }
            bytes_left -= len;
        }
        Ok(args)
    }
}

/// Parses the rest of a `*` or `$` line.
fn length(line: &[u8], max: usize) -> io::Result<usize> {
    let length = match line {
        [digits @ .., b'\r', b'\n'] => {
            let length = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
            length.filter(|length| *length <= max).ok_or("invalid RESP length")
        }
        [.., b'\n'] => Err("RESP lines must end in CR LF; were the line ends converted?"),
        _ => Err(TRUNCATED),
    };
    length.map_err(io::Error::other)
}

fn inline_command(line: &[u8]) -> Result<Vec<Bytes>, String> {
    if line.contains(&0) {
        return Err(BINARY.into());
    }

    let args = inline::split(line).map_err(|_| "unbalanced quotes in request")?.into_vec();
    let is_name = |name: &Bytes| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte));
    match args.first().filter(|name| !is_name(name)) {
        Some(name) => {
            let hint = text::hint(name).unwrap_or("expected Redis commands or one JSON object per line");
            Err(format!("`{}` is not a command; {hint}", name[..name.len().min(QUOTED_BYTES_MAX)].escape_ascii()))
        }
        None => Ok(args),
    }
}

/// A command or parse error, with its line or command number, counted from 1.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parsed {
    pub(super) number: u64,
    pub(super) command: Result<Vec<Bytes>, String>,
}

/// The command that stores an entry.
pub(super) fn command(lines::Entry { key, value, ttl, flags, is_collection }: lines::Entry) -> Vec<Bytes> {
    let (database, name) = split(&key);
    let key = key.slice_ref(name);
    let ttl_ms = ttl.map(|ttl| Bytes::from(ttl.as_millis().to_string()));

    if flags == 0 && !is_collection {
        let set = [stored_key(database, b"SET"), key, value].into_iter();
        return set.chain(ttl_ms.into_iter().flat_map(|ms| [Bytes::from_static(b"PX"), ms])).collect();
    }

    // Only `RESTORE` can carry flags. A TTL of 0 means no expiry.
    let ttl_ms = ttl_ms.unwrap_or(Bytes::from_static(b"0"));
    let payload = if is_collection { value } else { dump::pack(&value, flags) };
    vec![stored_key(database, b"RESTORE"), key, ttl_ms, payload, Bytes::from_static(b"REPLACE")]
}
