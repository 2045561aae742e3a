//! Commands that inspect or serialize a value: `OBJECT`, `MEMORY`, `DUMP` and `RESTORE`.

use super::expiry_args::{self, ExpiryFormat};
use super::properties::{Class, Flag, Special};
use super::request::Request;
use super::restore::{self, BAD_PAYLOAD};
use super::store::{Access, CommandResult, Reply, Transaction};
use super::tracking::deferred;
use super::{Command, Context, ErrorText, Parsed, SYNTAX, integer, is, one, take};
use crate::base::op::{Aspect, Expiry, Op, OpKind, SetReply, When};
use crate::protocol::dump;
use crate::protocol::rdb::payload;
use crate::protocol::resp::Args;
use crate::types::collection::{CollectionRef, CollectionType};
use crate::types::stream::producers;
use crate::types::{hash, list, set, sorted_set, stream};

/// Longest text that Redis keeps as a number.
const INT_BYTES_MAX: usize = 20;
/// Longest string that Redis keeps in one allocation with its header.
const EMBEDDED_BYTES_MAX: usize = 44;
const NOT_LFU: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between \
                       policies at runtime LRU and LFU data will take some time to adjust.";
const NO_ALLOCATOR_STATS: &str = "ERR MEMORY MALLOC-STATS is not supported, see INFO memory";
const BAD_TTL: &str = "ERR Invalid TTL value, must be >= 0";
const BAD_IDLE_TIME: &str = "ERR Invalid IDLETIME value, must be >= 0";
const BAD_FREQUENCY: &str = "ERR Invalid FREQ value, must be >= 0 and <= 255";

const fn of_key(name: &'static str, parse: super::spec::Parse, since: &'static str) -> Command {
    Command::new(name, 3, parse)
        .about("generic", since, "O(1)", "")
        .flags("readonly", "@keyspace @read @slow")
        .keys(2, 2, 1, "RO")
        .tips("nondeterministic_output")
}

pub(super) const COMMANDS: &[Command] = &[
    Command::new("dump", 2, |args, _| aspect(args, 1, Aspect::Dump))
        .about("generic", "2.6.0", "O(N)", "Return a serialized version of the value stored at the specified key.")
        .on_key(Class("readonly", "@keyspace @read @slow"), "RO access")
        .tips("nondeterministic_output"),
    Command::new("restore", -4, restore)
        .about(
            "generic",
            "2.6.0",
            "O(N)",
            "Create a key using the provided serialized value, previously obtained using DUMP.",
        )
        .on_key(Class("write denyoom", "@keyspace @write @slow @dangerous"), "OW update")
        .with(Flag::Converts),
    Command::container("object", "generic", "2.2.3", "A container for object introspection commands").subcommands(&[
        of_key("object|encoding", |args, _| aspect(args, 2, Aspect::Encoding), "2.2.3")
            .summary("Inspect the internal encoding of a Redis object"),
        of_key("object|freq", |args, _| aspect(args, 2, Aspect::Frequency), "4.0.0")
            .summary("Get the logarithmic access frequency counter of a Redis object"),
        of_key("object|idletime", |args, _| aspect(args, 2, Aspect::IdleSeconds), "2.2.3")
            .summary("Get the time since a Redis object was last accessed"),
        of_key("object|refcount", |args, _| aspect(args, 2, Aspect::References), "2.2.3")
            .summary("Get the number of references to the value of the key"),
        Command::help("object|help", OBJECT_HELP, "@keyspace @slow", "generic", "6.2.0"),
    ]),
    Command::container("memory", "server", "4.0.0", "A container for memory diagnostics commands").subcommands(&[
        Command::new("memory|usage", -3, memory_usage)
            .about("server", "4.0.0", "O(1)", "Estimate the memory usage of a key")
            .flags("readonly", "@read @slow")
            .keys(2, 2, 1, "RO"),
        Command::help("memory|help", MEMORY_HELP, "@slow", "server", "4.0.0"),
        deferred("memory|doctor", 2, Special::Memory)
            .about("server", "4.0.0", "O(1)", "Report memory problems of this node")
            .flags("", "@slow"),
        Command::new("memory|malloc-stats", 2, |_, _| Err(NO_ALLOCATOR_STATS.into()))
            .about("server", "4.0.0", "O(1)", "Refused: see INFO memory")
            .flags("", "@slow"),
        deferred("memory|purge", 2, Special::Memory)
            .about("server", "4.0.0", "O(N) for N free pages", "Return free pages to the system")
            .flags("", "@slow"),
        deferred("memory|stats", 2, Special::Memory)
            .about("server", "4.0.0", "O(1)", "Show the memory usage of this node")
            .flags("", "@slow")
            .tips("nondeterministic_output"),
    ]),
];

fn aspect(args: &mut Args, key: usize, aspect: Aspect) -> Result<Parsed, ErrorText> {
    Ok(one(take(args, key), OpKind::Describe { aspect }))
}

/// Unlike Redis, validates the TTL and payload before it looks up the key. `IDLETIME` and `FREQ` are validated and
/// ignored.
fn restore(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let mut replaces = false;
    let mut form = ExpiryFormat::PX;
    let mut idle = false;
    let mut frequency = false;
    let mut at = 4;
    while let Some(option) = args.get(at) {
        let more = at + 1 < args.len();
        if is(option, "replace") {
            replaces = true;
        } else if is(option, "absttl") {
            form = ExpiryFormat::PXAT;
        } else if is(option, "idletime") && more && !frequency {
            at += 1;
            idle = integer(&args[at]).and_then(|idle| if idle < 0 { Err(BAD_IDLE_TIME.into()) } else { Ok(true) })?;
        } else if is(option, "freq") && more && !idle {
            at += 1;
            let known = integer(&args[at])?;
            u8::try_from(known).map_err(|_| BAD_FREQUENCY)?;
            frequency = true;
        } else {
            return Err(SYNTAX.into());
        }
        at += 1;
    }

    let expiry = match integer(&args[2])? {
        ..0 => return Err(BAD_TTL.into()),
        0 => Expiry::Clear,
        _ => Expiry::Until(expiry_args::any(&args[2], form, "restore", context)?),
    };
    let (when, answer) = if replaces { (When::Always, SetReply::Done) } else { (When::Absent, SetReply::Restored) };

    if let Some(converted) = restore::convert(&args[3], context.value_bytes_max)? {
        args[3] = converted;
    }
    if dump::collection_type(&args[3]).is_some() {
        if args[3].len() > dump::COLLECTION_BYTES_MAX {
            return Err(dump::TOO_LARGE.into());
        }
        let op = restore::op(take(args, 1), (expiry, when, SetReply::Restored), &args[3]);
        return Ok(Parsed::Request(Request::One(op)));
    }

    let (value, flags) = dump::unpack(&args[3]).ok_or(BAD_PAYLOAD)?;
    let act = OpKind::Set { expiry, when, answer, flags };
    Ok(Parsed::Request(Request::One(Op { key: take(args, 1), act, value })))
}

const OBJECT_HELP: &[&str] = &[
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
];

/// `SAMPLES` is validated, but has no effect: sizes are known without sampling.
fn memory_usage(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    for option in args[3..].chunks(2) {
        match option {
            [name, count] if is(name, "samples") => {
                if integer(count)? < 0 {
                    return Err(SYNTAX.into());
                }
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    aspect(args, 2, Aspect::MemoryBytes)
}

const MEMORY_HELP: &[&str] = &[
    "DOCTOR",
    "    Report memory problems of this node.",
    "PURGE",
    "    Return free pages to the operating system.",
    "STATS",
    "    Return information about the memory usage of this node.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value. Nested values are",
    "    sampled up to <count> times (default: 5, 0 means sample all).",
];

pub(crate) fn run_describe(tx: &mut dyn Transaction, aspect: Aspect) -> CommandResult {
    let now = tx.now();
    let wall = tx.wall();
    let Some(stored) = tx.get(Access::Inspect) else { return Ok(Reply::Null) };
    Ok(match aspect {
        Aspect::Encoding => match stored.kind {
            Some(kind) => Reply::Bulk(collection_encoding(tx.read(kind, Access::Update)?).into()),
            None => Reply::Bulk(encoding(stored.value).into()),
        },
        Aspect::Frequency => Reply::Int(tx.frequency().ok_or(NOT_LFU)?.into()),
        Aspect::IdleSeconds => Reply::Int((now.saturating_sub(stored.version.unix_ms()) / 1_000).cast_signed()),
        Aspect::References => Reply::Int(1),
        Aspect::MemoryBytes => Reply::Int(tx.memory_bytes() as i64),
        Aspect::Dump => match stored.kind {
            Some(kind) => match tx.read(kind, Access::Update)? {
                stream if producers::are_used(stream) => Reply::Bulk(dump::pack_for_client(stream, wall)?),
                collection => payload::collection(collection, now, wall)?.map_or(Reply::Null, Reply::Bulk),
            },
            None if stored.metadata.flags == 0 => Reply::Bulk(payload::string(stored.value)),
            None => Reply::Bulk(dump::pack(stored.value, stored.metadata.flags)),
        },
    })
}

fn collection_encoding(collection: CollectionRef<'_>) -> &'static str {
    match collection.kind {
        CollectionType::Hash => hash::encoding_name(collection),
        CollectionType::List => list::encoding_name(collection),
        CollectionType::Set => set::encoding_name(collection),
        CollectionType::SortedSet => sorted_set::encoding_name(collection),
        CollectionType::Stream => stream::encoding_name(collection),
        CollectionType::Array => "sliced-array",
        CollectionType::Json | CollectionType::Bloom => "raw",
    }
}

/// The encoding that Redis would report after a `SET` of this value.
fn encoding(value: &[u8]) -> &'static str {
    match value.len() {
        ..=INT_BYTES_MAX if integer(value).is_ok() => "int",
        ..=EMBEDDED_BYTES_MAX => "embstr",
        _ => "raw",
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::base::op::ExpiryTime;
    use crate::commands::parse;

    fn parsed(args: &[&[u8]]) -> Result<Parsed, Bytes> {
        let context = Context { now: 1_700_000_000_000, value_bytes_max: 1 << 20 };
        let mut args: Args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        parse(&mut args, &context).map(|(_, parsed)| parsed).map_err(|error| error.text)
    }

    fn words(line: &str) -> Result<Parsed, Bytes> {
        parsed(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn errors_are_those_of_redis() {
        const INTEGER: &str = "ERR value is not an integer or out of range";
        for (line, text) in [
            ("OBJECT", "ERR wrong number of arguments for 'object' command"),
            ("OBJECT FOO k", "ERR unknown subcommand 'FOO'. Try OBJECT HELP."),
            ("OBJECT FREQ", "ERR wrong number of arguments for 'object|freq' command"),
            ("MEMORY USAGE", "ERR wrong number of arguments for 'memory|usage' command"),
            ("MEMORY USAGE k SAMPLES", SYNTAX),
            ("MEMORY USAGE k FOO 1", SYNTAX),
            ("MEMORY USAGE k SAMPLES x", INTEGER),
            ("MEMORY USAGE k SAMPLES 1 SAMPLES -1", SYNTAX),
            ("RESTORE k 0", "ERR wrong number of arguments for 'restore' command"),
            ("RESTORE k x p", INTEGER),
            ("RESTORE k -1 p", BAD_TTL),
            ("RESTORE k 0 p", BAD_PAYLOAD),
            ("RESTORE k -1 p FOO", SYNTAX),
            ("RESTORE k 0 p IDLETIME", SYNTAX),
            ("RESTORE k 0 p IDLETIME x", INTEGER),
            ("RESTORE k 0 p IDLETIME -1", BAD_IDLE_TIME),
            ("RESTORE k 0 p FREQ 256", BAD_FREQUENCY),
            ("RESTORE k 0 p FREQ 1 IDLETIME 1", SYNTAX),
            ("RESTORE k 0 p IDLETIME 1 FREQ 1", SYNTAX),
        ] {
            assert_eq!(words(line), Err(Bytes::from(text)), "{line}");
        }
    }

    #[test]
    fn parses_describe_operations() {
        for (line, aspect) in [
            ("DUMP k", Aspect::Dump),
            ("OBJECT ENCODING k", Aspect::Encoding),
            ("object freq k", Aspect::Frequency),
            ("OBJECT IDLETIME k", Aspect::IdleSeconds),
            ("OBJECT REFCOUNT k", Aspect::References),
            ("MEMORY USAGE k", Aspect::MemoryBytes),
            ("MEMORY USAGE k SAMPLES 0 samples 5", Aspect::MemoryBytes),
        ] {
            let op = Op::new(Bytes::from_static(b"k"), OpKind::Describe { aspect });
            assert_eq!(words(line), Ok(Parsed::Request(Request::One(op))), "{line}");
        }
    }

    #[test]
    fn a_dump_is_restored_as_a_set() {
        let payload = dump::pack(b"value", 9);
        let restored = |ttl: &str, options: &str| {
            let mut args: Vec<&[u8]> = vec![b"RESTORE", b"k", ttl.as_bytes(), &payload];
            args.extend(options.split(' ').filter(|option| !option.is_empty()).map(str::as_bytes));
            parsed(&args)
        };
        let absent = (When::Absent, SetReply::Restored);
        let always = (When::Always, SetReply::Done);
        for (ttl, options, expiry, (when, answer)) in [
            ("0", "", Expiry::Clear, absent),
            ("0", "ABSTTL REPLACE IDLETIME 5", Expiry::Clear, always),
            ("500", "", Expiry::Until(ExpiryTime::In(500)), absent),
            ("500", "absttl freq 255", Expiry::Until(ExpiryTime::At(500)), absent),
        ] {
            let act = OpKind::Set { expiry, when, answer, flags: 9 };
            let op = Op { key: Bytes::from_static(b"k"), act, value: Bytes::from_static(b"value") };
            assert_eq!(restored(ttl, options), Ok(Parsed::Request(Request::One(op))), "{ttl} {options}");
        }
        assert!(restored("9223372036854775807", "").unwrap_err().starts_with(b"ERR invalid expire time in 'restore'"));
    }

    #[test]
    fn encodings_are_those_of_redis() {
        for (value, expected) in [
            ("", "embstr"),
            ("0", "int"),
            ("-9223372036854775808", "int"),
            ("9223372036854775808", "embstr"),
            ("01", "embstr"),
            ("1.5", "embstr"),
            (&"x".repeat(44), "embstr"),
            (&"x".repeat(45), "raw"),
        ] {
            assert_eq!(encoding(value.as_bytes()), expected, "{value}");
        }
    }
}
