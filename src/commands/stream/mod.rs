//! Streams and consumer groups. `types::stream` describes the stored format.

mod add;
mod delete;
mod entries;
pub(crate) mod groups;
mod info;
mod pending;
mod progress;
mod read;

pub(crate) use self::read::{ReadArgs, last_entry_id};
use super::Command;
use super::properties::{Class, Span};

const SLOW_READ: Class = Class("readonly", "@read @stream @slow");
const FAST_UPDATE: Class = Class("write fast", "@write @stream @fast");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @stream @fast");

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("xadd", -5, add::xadd)
        .about("stream", "5.0.0", "O(log N)", "Append an entry to a stream")
        .on_key(FAST_WRITE, "RW update")
        .tips("nondeterministic_output")
        .extended_if(add::has_producer),
    Command::generic("xtrim", -4, add::xtrim)
        .about("stream", "5.0.0", "O(log N + M) for M entries", "Remove the oldest entries")
        .on_key(Class("write", "@write @stream @slow"), "RW delete")
        .tips("nondeterministic_output"),
    Command::generic("xdel", -3, delete::xdel)
        .about("stream", "5.0.0", "O(M log N) for M entries", "Remove entries by ID")
        .on_key(FAST_UPDATE, "RW delete"),
    Command::generic("xdelex", -5, delete::xdelex)
        .about("stream", "8.2.0", "O(log N) per entry and group", "Remove entries with regard to consumer groups")
        .on_key(FAST_UPDATE, "RW delete"),
    Command::generic("xackdel", -6, delete::xackdel)
        .about("stream", "8.2.0", "O(log N) per entry and group", "Acknowledge pending entries and remove them")
        .on_key(FAST_UPDATE, "RW update delete"),
    Command::generic("xlen", 2, entries::xlen)
        .about("stream", "5.0.0", "O(1)", "Count the entries of a stream")
        .on_key(Class("readonly fast", "@read @stream @fast"), "RO"),
    Command::generic("xrange", -4, entries::xrange)
        .about("stream", "5.0.0", "O(log N + M) for M entries", "Get a range of entries, oldest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("xrevrange", -4, entries::xrange)
        .about("stream", "5.0.0", "O(log N + M) for M entries", "Get a range of entries, newest first")
        .on_key(SLOW_READ, "RO access"),
    Command::generic("xsetid", -3, entries::xsetid)
        .about("stream", "5.0.0", "O(log N)", "Set the last ID and the counters of a stream")
        .on_key(FAST_WRITE, "RW update"),
    Command::generic("xread", -4, read::xread)
        .about("stream", "5.0.0", "O(log N + M) for M entries", "Get or wait for entries after an ID")
        .flags("readonly blocking movablekeys", "@read @stream @slow @blocking")
        .find_keys(read::find_keys)
        .span(Span::ReadStreams),
    Command::generic("xreadgroup", -7, read::xread)
        .about("stream", "5.0.0", "O(M log N) for M entries", "Get or wait for entries as a member of a group")
        .flags("write blocking movablekeys", "@write @stream @slow @blocking")
        .find_keys(read::find_keys)
        .span(Span::ReadStreams)
        .access("RO access", "RO access")
        .extended_if(|args| ReadArgs::parse(args).is_ok_and(|read| read.claim_ms.is_some())),
    Command::generic("xack", -4, pending::xack)
        .about("stream", "5.0.0", "O(M log N) for M entries", "Acknowledge pending entries")
        .on_key(FAST_UPDATE, "RW update"),
    Command::generic("xnack", -7, pending::xnack)
        .about("stream", "8.8.0", "O(M log N) for M entries", "Release pending entries for another delivery")
        .on_key(FAST_UPDATE, "RW update")
        .extended(),
    Command::generic("xcfgset", -2, add::xcfgset)
        .about("stream", "8.6.0", "O(log N)", "Set how long a stream remembers idempotent messages")
        .on_key(FAST_UPDATE, "RW update")
        .extended(),
    Command::generic("xpending", -3, pending::xpending)
        .about("stream", "5.0.0", "O(M log N) for M entries", "List the pending entries of a group")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::generic("xclaim", -6, pending::xclaim)
        .about("stream", "5.0.0", "O(M log N) for M entries", "Move pending entries to a consumer")
        .on_key(FAST_UPDATE, "RW update")
        .tips("nondeterministic_output"),
    Command::generic("xautoclaim", -6, pending::xautoclaim)
        .about("stream", "6.2.0", "O(M log N) for M entries", "Find idle pending entries and claim them")
        .on_key(FAST_UPDATE, "RW delete")
        .tips("nondeterministic_output"),
    Command::container("xgroup", "stream", "5.0.0", "Manage consumer groups").subcommands(XGROUP),
    Command::container("xinfo", "stream", "5.0.0", "Inspect a stream").subcommands(XINFO),
];

const XGROUP: &[Command] = &[
    Command::generic("xgroup|create", -5, groups::create)
        .flags("write denyoom", "@write @stream @slow")
        .keys(2, 2, 1, "RW insert")
        .about("stream", "5.0.0", "O(log N)", "Create a consumer group"),
    Command::generic("xgroup|setid", -5, groups::set_id)
        .flags("write", "@write @stream @slow")
        .keys(2, 2, 1, "RW update")
        .about("stream", "5.0.0", "O(log N)", "Set the position of a group"),
    Command::generic("xgroup|destroy", 4, groups::destroy)
        .flags("write", "@write @stream @slow")
        .keys(2, 2, 1, "RW delete")
        .about("stream", "5.0.0", "O(log N + M) for M entries", "Remove a group and its pending entries"),
    Command::generic("xgroup|createconsumer", 5, groups::create_consumer)
        .flags("write denyoom", "@write @stream @slow")
        .keys(2, 2, 1, "RW insert")
        .about("stream", "6.2.0", "O(log N)", "Add a consumer to a group"),
    Command::generic("xgroup|delconsumer", 5, groups::delete_consumer)
        .flags("write", "@write @stream @slow")
        .keys(2, 2, 1, "RW delete")
        .about("stream", "5.0.0", "O(M log N) for M entries", "Remove a consumer and its pending entries"),
    Command::help("xgroup|help", XGROUP_HELP, "@stream @slow", "stream", "5.0.0").summary("List the subcommands"),
];

const XINFO: &[Command] = &[
    Command::generic("xinfo|stream", -3, info::stream)
        .flags("readonly", "@read @stream @slow")
        .keys(2, 2, 1, "RO access")
        .about("stream", "5.0.0", "O(log N)", "Describe a stream"),
    Command::generic("xinfo|groups", 3, info::groups)
        .flags("readonly", "@read @stream @slow")
        .keys(2, 2, 1, "RO access")
        .about("stream", "5.0.0", "O(log N) per group", "Describe the groups of a stream"),
    Command::generic("xinfo|consumers", 4, info::consumers)
        .flags("readonly", "@read @stream @slow")
        .keys(2, 2, 1, "RO access")
        .tips("nondeterministic_output")
        .about("stream", "5.0.0", "O(log N) per consumer", "Describe the consumers of a group"),
    Command::help("xinfo|help", XINFO_HELP, "@stream @slow", "stream", "5.0.0").summary("List the subcommands"),
];

const XGROUP_HELP: &[&str] = &[
    "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Create a group that reads after <id>. MKSTREAM creates a missing stream.",
    "CREATECONSUMER <key> <group> <consumer>",
    "    Add a consumer to a group.",
    "DELCONSUMER <key> <group> <consumer>",
    "    Remove a consumer and its pending entries.",
    "DESTROY <key> <group>",
    "    Remove a group and its pending entries.",
    "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
    "    Make a group read after <id>.",
];

const XINFO_HELP: &[&str] = &[
    "CONSUMERS <key> <group>",
    "    Describe the consumers of a group.",
    "GROUPS <key>",
    "    Describe the groups of a stream.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe a stream. FULL includes entries, groups and consumers.",
];
