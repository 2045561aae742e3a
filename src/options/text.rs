//! Reads text files as editors and shells save them. Every text file that a user supplies is read through this module.
//!
//! A byte order mark is removed, UTF-16 becomes UTF-8, and a file whose lines all end in a bare CR gets LF instead.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use super::{FILE_BYTES_MAX, OptionsError};
pub use crate::config::secrets::BOM;

/// Bytes at the start of a stream that are examined before any of it is used.
const HEAD_BYTES: u64 = 64 * 1024;
/// Why input with a NUL byte is refused.
pub const BINARY: &str = "the file is binary, or UTF-16 without a byte order mark; expected UTF-8 text";

/// A decoded stream. Bytes that are not UTF-8 pass through unchanged, because RESP values may be binary.
pub struct Text {
    head: Vec<u8>,
    rest: Box<dyn Read + Send>,
    has_utf8_bom: bool,
}

impl Text {
    /// Reads the start of `input` and detects its encoding.
    ///
    /// # Errors
    /// The input cannot be read, or is invalid UTF-16.
    pub fn new(input: impl Read + Send + 'static) -> io::Result<Self> {
        let mut text = Self::peek(Box::new(input))?;
        let has_utf8_bom = text.head.starts_with(BOM.as_bytes());
        match text.head[..] {
            [0xff, 0xfe, ..] => text = Self::peek(utf16(text.into_reader(), u16::from_le_bytes))?,
            [0xfe, 0xff, ..] => text = Self::peek(utf16(text.into_reader(), u16::from_be_bytes))?,
            _ => {}
        }
        if text.head.starts_with(BOM.as_bytes()) {
            text.head.drain(..BOM.len());
        }
        if text.head.contains(&b'\r') && !text.head.contains(&b'\n') {
            let bytes = text.into_reader().bytes().map(|byte| byte.map(|b| if b == b'\r' { b'\n' } else { b }));
            text = Self::peek(Box::new(IterReader(bytes.fuse())))?;
        }
        Ok(Self { has_utf8_bom, ..text })
    }

    fn peek(mut rest: Box<dyn Read + Send>) -> io::Result<Self> {
        let mut head = Vec::new();
        if (rest.by_ref().take(HEAD_BYTES).read_to_end(&mut head)? as u64) < HEAD_BYTES {
            // A terminal reports the end of input only once.
            rest = Box::new(io::empty());
        }
        Ok(Self { head, rest, has_utf8_bom: false })
    }

    /// The first 64 KiB or less, for detecting the format.
    pub fn head(&self) -> &[u8] {
        &self.head
    }

    /// The whole stream, including its head.
    pub fn into_reader(self) -> impl BufRead + Send {
        BufReader::new(Cursor::new(self.head).chain(self.rest))
    }
}

fn utf16(input: impl BufRead + Send + 'static, unit: fn([u8; 2]) -> u16) -> Box<dyn Read + Send> {
    let mut bytes = input.bytes().fuse();
    let mut next_char = move || -> io::Result<Option<char>> {
        let Some(first) = bytes.next().transpose()? else { return Ok(None) };
        let mut next = || bytes.next().unwrap_or_else(|| Err(invalid("truncated UTF-16 text")));
        let lead = unit([first, next()?]);
        let trail = if char::from_u32(lead.into()).is_none() { unit([next()?, next()?]) } else { 0 };
        char::decode_utf16([lead, trail]).next().transpose().map_err(|_| invalid("invalid UTF-16 text"))
    };
    let encoded = std::iter::from_fn(move || next_char().transpose()).flat_map(|decoded| {
        let mut utf8 = [0; 4];
        let len = decoded.as_ref().map_or(0, |c| c.encode_utf8(&mut utf8).len());
        utf8.into_iter().take(len).map(Ok).chain(decoded.err().map(Err))
    });
    Box::new(IterReader(encoded))
}

/// Adapts an iterator of bytes to `Read`.
struct IterReader<I>(I);

impl<I: Iterator<Item = io::Result<u8>>> Read for IterReader<I> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut count = 0;
        for (slot, byte) in buf.iter_mut().zip(&mut self.0) {
            *slot = byte?;
            count += 1;
        }
        Ok(count)
    }
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Reads a text file of at most 1 MiB.
///
/// # Errors
/// The file is unreadable, too large or not text. The error names the file and never quotes its content.
pub fn read(path: &Path) -> Result<String, OptionsError> {
    read_with_bom(path).map(|(_, text)| text)
}

/// Like [`read`], but also returns the file's UTF-8 byte order mark, or `""` if it has none.
pub(super) fn read_with_bom(path: &Path) -> Result<(&'static str, String), OptionsError> {
    let unreadable = |reason| OptionsError::Unreadable { path: path.to_owned(), reason };
    let text = File::open(path).and_then(Text::new).map_err(unreadable)?;
    let bom = if text.has_utf8_bom { BOM } else { "" };
    let mut bytes = Vec::new();
    if text.into_reader().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)? as u64 > FILE_BYTES_MAX
    {
        return Err(OptionsError::TooLarge { path: path.to_owned() });
    }
    if bytes.contains(&0) {
        return Err(unreadable(invalid(BINARY)));
    }
    let text = String::from_utf8(bytes).map_err(|error| OptionsError::Malformed {
        path: path.to_owned(),
        line: line_at(error.as_bytes(), error.utf8_error().valid_up_to()),
        reason: hint(error.as_bytes()).unwrap_or_default().into(),
    })?;
    // Concatenated files have a mark at the start of each part.
    Ok((bom, text.replace(&format!("\n{BOM}"), "\n")))
}

/// The number, from 1, of the line that contains the byte at `offset`.
pub(super) fn line_at(text: &[u8], offset: usize) -> usize {
    1 + text.iter().take(offset).filter(|byte| **byte == b'\n').count()
}

/// Names a cause that is hard to see in a line that failed to parse.
pub fn hint(line: &[u8]) -> Option<&'static str> {
    let Ok(line) = std::str::from_utf8(line) else { return Some("unsupported encoding: save the file as UTF-8") };
    line.chars().find_map(|c| match c {
        '\u{a0}' | '\u{202f}' => Some("the line has a no-break space: replace it with a plain space"),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => Some("the line has a zero-width character: remove it"),
        '\u{2018}'..='\u{201f}' => Some("the line has typographic quotes: replace them with straight quotes"),
        _ => None,
    })
}
