//! Encodes router replies in the memcached protocol.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{FLAGS_BYTES, ITEM_OVERHEAD_BYTES, NOT_A_NUMBER};
use crate::base::error::{self, RequestError};
use crate::base::item::ItemOutcome;
use crate::base::reply::ReplyKind;
use crate::protocol::item::{Answer, Content, Item};
use crate::protocol::resp::encode::{ReplyBuf, failed_read};

/// The reply format of a command.
#[derive(Debug)]
pub enum ReplyFormat {
    /// `VALUE` lines, and `END`.
    Values {
        /// The requested keys, in order.
        keys: SmallVec<[Bytes; 1]>,
        /// With CAS uniques.
        cas: bool,
    },
    /// `STORED`, `NOT_STORED`, `EXISTS` or `NOT_FOUND`.
    Stored {
        /// Suppress the reply (`noreply`).
        quiet: bool,
    },
    /// `DELETED`.
    Deleted {
        /// Suppress the reply (`noreply`).
        quiet: bool,
    },
    /// `TOUCHED`.
    Touched {
        /// Suppress the reply (`noreply`).
        quiet: bool,
    },
    /// The result of `incr` or `decr`.
    Counted {
        /// Suppress the reply (`noreply`).
        quiet: bool,
    },
    /// A fixed line.
    Line {
        /// The line.
        line: &'static str,
        /// Suppress the reply (`noreply`).
        quiet: bool,
    },
    /// The answer to a meta command.
    Meta(Box<Meta>),
    /// The answer to `me`.
    Debug {
        /// The key as the client sent it.
        shown: Bytes,
        /// Bytes of the key.
        key_len: u32,
    },
}

/// How a meta command is answered.
#[derive(Debug)]
pub struct Meta {
    pub(super) kind: MetaKind,
    /// The key to echo.
    pub(super) key: Bytes,
    /// Whether `key` is base64-encoded.
    pub(super) binary: bool,
    /// Include the value.
    pub(super) value: bool,
    /// Omit the value if it has this CAS unique.
    pub(super) unless: Option<u64>,
    /// Suppress the common-case reply (`q`).
    pub(super) quiet: bool,
    /// Flags to return, in request order.
    pub(super) shown: SmallVec<[ReturnFlag; 4]>,
    /// Bytes of the data that were to be stored.
    pub(super) len: u32,
}

/// The meta commands that have a [`Meta`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetaKind {
    Get,
    Set,
    Delete,
    Count,
}

/// A meta flag that requests a field in the reply.
#[derive(Debug)]
pub(super) enum ReturnFlag {
    Size,
    /// The TTL. `present` overrides it for an existing item when `T` came first; `made` applies to a new item.
    Ttl {
        present: Option<RemainingTtl>,
        made: RemainingTtl,
    },
    Cas,
    Flags,
    Access,
    Hit,
    Opaque(Bytes),
    Key,
}

/// Time left.
#[derive(Clone, Copy, Debug)]
pub(super) enum RemainingTtl {
    Never,
    Seconds(u64),
}

impl ReplyFormat {
    /// Encodes the replies in `range` as one memcached reply. Returns true if it is an error.
    ///
    /// # Panics
    /// If `range` is out of bounds.
    pub fn put(&self, answers: &ReplyBuf, range: Range<usize>, out: &mut ReplyBuf) -> bool {
        // Every format reports a wrong-type error as a miss.
        if let Some(failed) = failed_read(answers, range.clone()) {
            if let Answer::Error(text) = answers.answer(failed)
                && !self.is_silent()
            {
                put_error(text, out);
            }
            out.close(ReplyKind::Error);
            return true;
        }

        match self {
            Self::Values { keys, cas } => {
                for (key, n) in keys.iter().zip(range) {
                    if let Answer::Item(item) = answers.answer(n) {
                        put_value(key, item, *cas, out);
                    }
                }
                out.write(b"END\r\n");
            }
            Self::Meta(meta) => meta.put(answers.answer(range.start), out),
            Self::Debug { shown, key_len } => put_debug(shown, *key_len, answers.answer(range.start), out),
            Self::Counted { quiet } => match answers.answer(range.start) {
                _ if *quiet => {}
                Answer::Item(Item { value: Some(number), .. }) => {
                    out.write(number.bytes());
                    out.write(b"\r\n");
                }
                Answer::Item(Item { outcome: ItemOutcome::NotNumber, .. }) => put_line(NOT_A_NUMBER, out),
                _ => put_line("NOT_FOUND", out),
            },
            _ if self.is_silent() => {}
            Self::Line { line, .. } => put_line(line, out),
            Self::Stored { .. } => put_line(stored(&answers.answer(range.start)), out),
            Self::Deleted { .. } => {
                let done = answers.answer(range.start) == Answer::Int(1);
                put_line(if done { "DELETED" } else { "NOT_FOUND" }, out);
            }
            Self::Touched { .. } => {
                let done = matches!(answers.answer(range.start), Answer::Item(_));
                put_line(if done { "TOUCHED" } else { "NOT_FOUND" }, out);
            }
        }

        out.close(ReplyKind::Value);
        false
    }

    /// Returns true if the client does not wait for a reply.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_silent() || matches!(self, Self::Meta(meta) if meta.quiet)
    }

    /// Returns true for `noreply`, which also suppresses errors.
    fn is_silent(&self) -> bool {
        match self {
            Self::Stored { quiet }
            | Self::Deleted { quiet }
            | Self::Touched { quiet }
            | Self::Counted { quiet }
            | Self::Line { quiet, .. } => *quiet,
            Self::Values { .. } | Self::Meta(_) | Self::Debug { .. } => false,
        }
    }
}

/// Appends a line.
pub fn put_line(line: &str, out: &mut ReplyBuf) {
    out.write(line.as_bytes());
    out.write(b"\r\n");
}

/// Translates a router error to `SERVER_ERROR`.
pub fn put_error(text: &[u8], out: &mut ReplyBuf) {
    if RequestError::parse(text).kind == error::Kind::OutOfMemory {
        return put_line("SERVER_ERROR out of memory storing object", out);
    }
    out.write(b"SERVER_ERROR ");
    out.write(text);
    out.write(b"\r\n");
}

fn stored(answer: &Answer<'_>) -> &'static str {
    match answer {
        Answer::Ok => "STORED",
        Answer::Item(item) => match item.outcome {
            ItemOutcome::Done | ItemOutcome::Created => "STORED",
            ItemOutcome::Differs => "EXISTS",
            ItemOutcome::Missing => "NOT_FOUND",
            ItemOutcome::NotStored | ItemOutcome::NotNumber => "NOT_STORED",
        },
        _ => "NOT_STORED",
    }
}

fn number(number: u64, out: &mut ReplyBuf) {
    out.write(itoa::Buffer::new().format(number).as_bytes());
}

fn put_content(value: Option<Content<'_>>, out: &mut ReplyBuf) {
    match value {
        None => {}
        Some(Content::Copied(bytes)) => out.write(bytes),
        Some(Content::Shared(bytes)) => out.write_shared(bytes),
    }
    out.write(b"\r\n");
}

fn put_value(key: &[u8], item: Item<'_>, cas: bool, out: &mut ReplyBuf) {
    out.write(b"VALUE ");
    out.write(key);
    out.write(b" ");
    number(u64::from(item.marks.flags), out);
    out.write(b" ");
    number(u64::from(item.len), out);
    if cas {
        out.write(b" ");
        number(item.cas_unique(), out);
    }
    out.write(b"\r\n");
    put_content(item.value, out);
}

/// Writes `ME`. `size` follows memcached's accounting, `la` is the time since the last write, and `cls` is always 1.
fn put_debug(shown: &[u8], key_len: u32, answer: Answer<'_>, out: &mut ReplyBuf) {
    let Answer::Item(item) = answer else { return put_line("EN", out) };
    let flags = if item.marks.flags == 0 { 0 } else { FLAGS_BYTES };
    let size = u64::from(item.len) + u64::from(key_len) + (ITEM_OVERHEAD_BYTES + 2 + flags) as u64;
    out.write(b"ME ");
    out.write(shown);
    let exp = item.ttl_ms.map_or_else(|| "-1".to_owned(), |ms| ms.div_ceil(1_000).to_string());
    let la = item.age_ms / 1_000;
    let cas = item.cas_unique();
    let fetch = if item.was_hit { "yes" } else { "no" };
    put_line(&format!(" exp={exp} la={la} cas={cas} fetch={fetch} cls=1 size={size}"), out);
}

impl Meta {
    fn put(&self, answer: Answer<'_>, out: &mut ReplyBuf) {
        match self.kind {
            MetaKind::Get => self.put_get(answer, out),
            MetaKind::Count => self.put_count(answer, out),
            MetaKind::Set | MetaKind::Delete => self.put_change(&answer, out),
        }
    }

    fn put_get(&self, answer: Answer<'_>, out: &mut ReplyBuf) {
        let Answer::Item(item) = answer else {
            if !self.quiet {
                out.write(b"EN");
                self.put_names(out);
                out.write(b"\r\n");
            }
            return;
        };
        let value = self.value && self.unless != Some(item.cas_unique());
        self.put_item(&item, value, out);
        for (is_set, letter) in [(item.marks.is_promised, b" Z"), (item.marks.is_stale, b" X"), (item.won, b" W")] {
            if is_set {
                out.write(letter);
            }
        }
        out.write(b"\r\n");
        if value {
            put_content(item.value, out);
        }
    }

    fn put_count(&self, answer: Answer<'_>, out: &mut ReplyBuf) {
        let item = match answer {
            Answer::Item(item) if item.outcome == ItemOutcome::NotNumber => return put_line(NOT_A_NUMBER, out),
            Answer::Item(item) if matches!(item.outcome, ItemOutcome::Done | ItemOutcome::Created) => item,
            Answer::Item(Item { outcome: ItemOutcome::Differs, .. }) => return self.put_refusal(b"EX", out),
            _ => return self.put_refusal(b"NF", out),
        };
        if self.quiet {
            return;
        }
        self.put_item(&item, self.value, out);
        out.write(b"\r\n");
        if self.value {
            put_content(item.value, out);
        }
    }

    fn put_refusal(&self, word: &[u8], out: &mut ReplyBuf) {
        out.write(word);
        self.put_names(out);
        out.write(b"\r\n");
    }

    fn put_change(&self, answer: &Answer<'_>, out: &mut ReplyBuf) {
        let outcome = match (self.kind, answer) {
            (_, Answer::Item(item)) => item.outcome,
            (_, Answer::Ok | Answer::Int(1)) => ItemOutcome::Done,
            (MetaKind::Delete, _) => ItemOutcome::Missing,
            _ => ItemOutcome::NotStored,
        };

        let word = match outcome {
            ItemOutcome::Done | ItemOutcome::Created if self.quiet => return,
            ItemOutcome::Done | ItemOutcome::Created => b"HD",
            ItemOutcome::Differs => b"EX",
            ItemOutcome::Missing => b"NF",
            ItemOutcome::NotStored | ItemOutcome::NotNumber => b"NS",
        };
        if self.kind == MetaKind::Delete {
            return self.put_refusal(word, out);
        }

        out.write(word);
        for shown in &self.shown {
            match (shown, answer) {
                (ReturnFlag::Cas, Answer::Item(item)) if word == b"HD" => {
                    out.write(b" c");
                    number(item.cas_unique(), out);
                }
                (ReturnFlag::Cas, _) => out.write(b" c0"),
                (ReturnFlag::Size, Answer::Item(item)) if word == b"HD" => {
                    out.write(b" s");
                    number(u64::from(item.len), out);
                }
                (ReturnFlag::Size, _) => {
                    out.write(b" s");
                    number(u64::from(self.len), out);
                }
                _ => self.put_name(shown, out),
            }
        }
        out.write(b"\r\n");
    }

    /// Writes the opaque and key flags, which every reply echoes.
    fn put_names(&self, out: &mut ReplyBuf) {
        for shown in &self.shown {
            self.put_name(shown, out);
        }
    }

    fn put_name(&self, shown: &ReturnFlag, out: &mut ReplyBuf) {
        match shown {
            ReturnFlag::Opaque(opaque) => {
                out.write(b" ");
                out.write(opaque);
            }
            ReturnFlag::Key => {
                out.write(b" k");
                out.write(&self.key);
                if self.binary {
                    out.write(b" b");
                }
            }
            _ => {}
        }
    }

    /// Writes `VA` or `HD` and the requested flags.
    fn put_item(&self, item: &Item<'_>, value: bool, out: &mut ReplyBuf) {
        if value {
            out.write(b"VA ");
            number(u64::from(item.len), out);
        } else {
            out.write(b"HD");
        }

        for shown in &self.shown {
            let (letter, value) = match shown {
                // `ma` supports only the first three arms.
                ReturnFlag::Cas => (b" c", item.cas_unique()),
                ReturnFlag::Ttl { present, made } => {
                    let before =
                        || item.ttl_ms.map_or(RemainingTtl::Never, |ms| RemainingTtl::Seconds(ms.div_ceil(1_000)));
                    let is_made = item.outcome == ItemOutcome::Created;
                    match if is_made { *made } else { present.unwrap_or_else(before) } {
                        RemainingTtl::Seconds(seconds) => (b" t", seconds),
                        RemainingTtl::Never => {
                            out.write(b" t-1");
                            continue;
                        }
                    }
                }
                ReturnFlag::Opaque(_) | ReturnFlag::Key => {
                    self.put_name(shown, out);
                    continue;
                }
                _ if self.kind != MetaKind::Get => continue,
                ReturnFlag::Size => (b" s", u64::from(item.len)),
                ReturnFlag::Flags => (b" f", u64::from(item.marks.flags)),
                ReturnFlag::Access => (b" l", item.age_ms / 1_000),
                ReturnFlag::Hit => (b" h", u64::from(item.was_hit)),
            };
            out.write(letter);
            number(value, out);
        }
    }
}

#[doc(hidden)]
pub use crate::protocol::deprecated::memcached_encode::*;
