//! Parses text protocol commands. Syntax, validation order and error texts follow `process_request` in memcached
//! 1.6.45.

use bytes::Bytes;
use smallvec::SmallVec;

use super::encode::ReplyFormat;
use super::number::{i32_of, loose_i32, loose_u32, u32_of, u64_of};
use super::stats::Stats;
use super::{
    Action, BAD_FORMAT, Command, KEY_BYTES_MAX, MEMCACHED_VERSION, Parsed, PendingStore, Store, TOO_LARGE, WORDS_MAX,
    expiry, fits, flush_delay_s, meta, value_bytes_max,
};
use crate::base::item::{ItemOpKind, ItemOptions, Mode, Precondition};
use crate::base::op::{Op, OpKind, When};

/// Inputs to the parser.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context {
    /// Unix seconds.
    pub(super) now_s: i64,
    /// memcached's `-I`.
    pub(super) item_bytes_max: usize,
}

/// The space-separated tokens of a line.
pub(super) type Words<'a> = SmallVec<[&'a [u8]; 8]>;

const ERROR: &str = "ERROR";
const BAD_TIME: &str = "CLIENT_ERROR invalid exptime argument";

/// Parses a line without its terminator.
pub(super) fn parse(line: &Bytes, context: Context) -> Parsed {
    let all = || line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    // These commands do not allow leading spaces.
    let name = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    match name {
        b"get" => return get(line, all().skip(1), "memcached_get", false),
        b"gets" => return get(line, all().skip(1), "memcached_gets", true),
        b"gat" => return touch_and_get(line, all().skip(1), "memcached_gat", false),
        b"gats" => return touch_and_get(line, all().skip(1), "memcached_gats", true),
        _ => {}
    }

    let words: Words<'_> = all().take(WORDS_MAX).collect();
    let whole = match name {
        b"set" => return store(line, &words, "memcached_set", Mode::Set, context),
        b"add" => return store(line, &words, "memcached_add", Mode::Add, context),
        b"replace" => return store(line, &words, "memcached_replace", Mode::Replace, context),
        b"append" => return store(line, &words, "memcached_append", Mode::Append, context),
        b"prepend" => return store(line, &words, "memcached_prepend", Mode::Prepend, context),
        b"cas" => return store(line, &words, CAS, Mode::Set, context),
        [b'm', which @ (b'g' | b's' | b'd' | b'a' | b'n' | b'e')] => return meta::parse(line, &words, *which, context),
        b"delete" => delete(line, &words),
        b"incr" => count(line, &words, "memcached_incr", false),
        b"decr" => count(line, &words, "memcached_decr", true),
        b"touch" => touch(line, &words),
        b"stats" => Stats::parse(&words[1..]),
        b"version" => {
            let line = format!("VERSION {MEMCACHED_VERSION}");
            Command { name: "memcached_version", asked: Action::Say(line.into(), false) }
        }
        b"quit" => Command { name: "memcached_quit", asked: Action::Quit },
        b"watch" => Command::refuse("memcached_watch", "CLIENT_ERROR watch commands not allowed", false),
        _ => server_command(&words, context),
    };
    Parsed::Whole(whole)
}

const CAS: &str = "memcached_cas";

/// The reply to a malformed command, sent even with `noreply`.
pub(super) fn malformed(name: &'static str) -> Command {
    Command::refuse(name, BAD_FORMAT, false)
}

fn is_noreply(words: &[&[u8]]) -> bool {
    words.last() == Some(&&b"noreply"[..])
}

fn get<'a>(line: &Bytes, keys: impl Iterator<Item = &'a [u8]>, name: &'static str, cas: bool) -> Parsed {
    values(line, keys, name, cas, |key| Op::new(key, OpKind::Item(ItemOpKind::Read)))
}

fn touch_and_get<'a>(line: &Bytes, mut words: impl Iterator<Item = &'a [u8]>, name: &'static str, cas: bool) -> Parsed {
    let seconds = words.next().map(i32_of);
    let mut keys = words.peekable();
    let Some(seconds) = seconds.filter(|_| keys.peek().is_some()) else { return Parsed::Whole(malformed(name)) };
    let Some(seconds) = seconds else { return Parsed::Whole(Command::refuse(name, BAD_TIME, false)) };
    let value = ItemOptions { expiry: expiry(seconds), ..ItemOptions::default() }.alone();
    values(line, keys, name, cas, |key| Op { key, act: OpKind::Item(ItemOpKind::Touch), value: value.clone() })
}

/// Builds a retrieval command.
fn values<'a>(
    line: &Bytes,
    keys: impl Iterator<Item = &'a [u8]>,
    name: &'static str,
    cas: bool,
    op: impl Fn(Bytes) -> Op,
) -> Parsed {
    let keys: SmallVec<[Bytes; 1]> = keys.map(|key| line.slice_ref(key)).collect();
    if keys.is_empty() || keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
        return Parsed::Whole(malformed(name));
    }
    let ops = keys.iter().map(|key| op(key.clone())).collect();
    Parsed::Whole(Command { name, asked: Action::Keys(ops, ReplyFormat::Values { keys, cas }) })
}

fn store(line: &Bytes, words: &[&[u8]], name: &'static str, mode: Mode, context: Context) -> Parsed {
    let Some(bytes) = words.get(4).and_then(|word| i32_of(word)).and_then(data_bytes) else {
        return Parsed::Whole(malformed(name));
    };

    // After this point, a rejected command's data must be discarded.
    let quiet = is_noreply(words);
    let refuse = || Parsed::Swallow(Command::refuse(name, BAD_FORMAT, quiet), bytes + 2);
    let key = words[1];
    if key.len() > KEY_BYTES_MAX {
        return refuse();
    }
    let (Some(flags), Some(seconds)) = (loose_u32(words[2]), loose_i32(words[3])) else { return refuse() };
    let only = if name == CAS {
        let Some(cas) = words.get(5).and_then(|word| u64_of(word)) else { return refuse() };
        Some(Precondition::Cas(cas))
    } else {
        None
    };

    let key = line.slice_ref(key);
    if !fits(context.item_bytes_max, key.len(), bytes, flags) {
        return Parsed::Swallow(too_large(name, key, mode == Mode::Set && only.is_none(), quiet), bytes + 2);
    }

    let expiry = expiry(seconds);
    let by_item = |options| Store::Item(ItemOpKind::Store, Box::new(options));
    let options = ItemOptions { mode, expiry, flags, only, ..ItemOptions::default() };
    let store = match (mode, only) {
        (Mode::Set, None) => Store::Plain(When::Always, expiry, flags),
        (Mode::Add, _) => Store::Plain(When::Absent, expiry, flags),
        (Mode::Replace, _) => Store::Plain(When::Present, expiry, flags),
        (Mode::Set, Some(_)) => by_item(options),
        (Mode::Append | Mode::Prepend, _) => {
            let bytes_max = value_bytes_max(context.item_bytes_max, key.len(), 0);
            by_item(ItemOptions { bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX), ..options })
        }
    };
    Parsed::Data(Box::new(PendingStore { name, key, bytes, store, format: ReplyFormat::Stored { quiet } }))
}

/// Validates a declared data length.
pub(super) fn data_bytes(bytes: i32) -> Option<usize> {
    usize::try_from(bytes).ok().filter(|bytes| *bytes <= i32::MAX as usize - 2)
}

/// Rejects an oversized value. If it would have replaced an item, that item is now stale and is deleted.
pub(super) fn too_large(name: &'static str, key: Bytes, replaces: bool, quiet: bool) -> Command {
    if !replaces {
        return Command::refuse(name, TOO_LARGE, quiet);
    }
    let ops = SmallVec::from_buf([Op::new(key, OpKind::Delete)]);
    Command { name, asked: Action::Keys(ops, ReplyFormat::Line { line: TOO_LARGE, quiet }) }
}

fn delete(line: &Bytes, words: &[&[u8]]) -> Command {
    let name = "memcached_delete";
    // memcached 1.6.45 deletes however many words follow. libmemcached's `memccapable` wants many refused, as 1.6.18
    // did.
    if !(2..=4).contains(&words.len()) {
        return malformed(name);
    }
    let quiet = is_noreply(words);
    one(line, words[1], name, quiet, |key| Op::new(key, OpKind::Delete), ReplyFormat::Deleted { quiet })
}

/// A command of one operation on one key, unless the key is too long.
fn one(
    line: &Bytes,
    key: &[u8],
    name: &'static str,
    quiet: bool,
    op: impl FnOnce(Bytes) -> Op,
    format: ReplyFormat,
) -> Command {
    if key.len() > KEY_BYTES_MAX {
        return Command::refuse(name, BAD_FORMAT, quiet);
    }
    Command { name, asked: Action::Keys(SmallVec::from_buf([op(line.slice_ref(key))]), format) }
}

fn count(line: &Bytes, words: &[&[u8]], name: &'static str, down: bool) -> Command {
    if words.len() < 3 {
        return malformed(name);
    }
    let quiet = is_noreply(words);
    if words[1].len() > KEY_BYTES_MAX {
        return Command::refuse(name, BAD_FORMAT, quiet);
    }
    let Some(delta) = u64_of(words[2]) else {
        return Command::refuse(name, "CLIENT_ERROR invalid numeric delta argument", quiet);
    };
    let value = ItemOptions { delta, down, ..ItemOptions::default() }.alone();
    let op = |key| Op { key, act: OpKind::Item(ItemOpKind::Count), value };
    one(line, words[1], name, quiet, op, ReplyFormat::Counted { quiet })
}

fn touch(line: &Bytes, words: &[&[u8]]) -> Command {
    let name = "memcached_touch";
    if words.len() < 3 {
        return malformed(name);
    }
    let quiet = is_noreply(words);
    if words[1].len() > KEY_BYTES_MAX {
        return Command::refuse(name, BAD_FORMAT, quiet);
    }
    let Some(seconds) = i32_of(words[2]) else { return Command::refuse(name, BAD_TIME, quiet) };
    let value = ItemOptions { expiry: expiry(seconds), bare: true, ..ItemOptions::default() }.alone();
    let op = |key| Op { key, act: OpKind::Item(ItemOpKind::Touch), value };
    one(line, words[1], name, quiet, op, ReplyFormat::Touched { quiet })
}

/// Parses server commands, which allow leading spaces, and rejects unknown ones.
fn server_command(words: &[&[u8]], context: Context) -> Command {
    let quiet = is_noreply(words);
    let argument = words.get(1).copied().unwrap_or_default();

    match words.first().copied().unwrap_or_default() {
        b"flush_all" => flush_all(words, context),
        b"verbosity" => match u32_of(argument) {
            Some(_) => Command::reply("memcached_verbosity", if quiet { "" } else { "OK" }),
            None => Command::refuse("memcached_verbosity", BAD_FORMAT, quiet),
        },
        b"shutdown" => Command::refuse("memcached_shutdown", "SERVER_ERROR: shutdown not enabled", quiet),
        // Memcached's memory management commands do not apply.
        b"cache_memlimit" => {
            let line = match u32_of(argument) {
                None => ERROR,
                Some(..8) => "MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m",
                Some(..=1_000_000_000) => "MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust",
                Some(_) => "MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes",
            };
            Command::refuse("memcached_cache_memlimit", line, quiet)
        }
        b"lru_crawler" if (2..=3).contains(&words.len()) => {
            Command::refuse("memcached_lru_crawler", "CLIENT_ERROR lru crawler disabled", quiet)
        }
        b"slabs" if words.len() == 4 && b"reassign".starts_with(argument) => {
            Command::refuse("memcached_slabs", "CLIENT_ERROR slab reassignment disabled", quiet)
        }
        b"slabs" | b"lru" | b"lru_crawler" | b"extstore" => Command::refuse("memcached_unknown", ERROR, quiet),
        _ if words.len() > 1 && words.last().is_some_and(|word| word.starts_with(b"HTTP/")) => {
            Command { name: "memcached_unknown", asked: Action::HangUp }
        }
        _ => Command::refuse("memcached_unknown", ERROR, quiet),
    }
}

fn flush_all(words: &[&[u8]], context: Context) -> Command {
    let name = "memcached_flush_all";
    let quiet = is_noreply(words);
    let mut seconds = 0;
    if words.len() != if quiet { 2 } else { 1 } {
        match i32_of(words[1]) {
            Some(parsed) => seconds = i64::from(parsed),
            None => return Command::refuse(name, BAD_TIME, quiet),
        }
    }
    Command { name, asked: Action::Flush { after_s: flush_delay_s(seconds, context.now_s), quiet } }
}
