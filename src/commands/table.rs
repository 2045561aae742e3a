//! The command table: the commands of all families, and lookup by name.

use super::spec::{Command, Table, contains};
use super::{
    acl, array, bits, bloom, client, cluster, conditions, connection, expiry, functions, geo, hash, hyperloglog,
    increx, json, keys, list, module, msetex, multi_key, numbers, objects, observe, pubsub, scripting, search, server,
    set, sort, sorted_set, stream, strings, sync, transaction,
};

const FAMILIES: &[&[Command]] = &[
    strings::COMMANDS,
    numbers::COMMANDS,
    keys::COMMANDS,
    expiry::COMMANDS,
    connection::COMMANDS,
    server::COMMANDS,
    conditions::COMMANDS,
    bits::COMMANDS,
    objects::COMMANDS,
    transaction::COMMANDS,
    multi_key::COMMANDS,
    cluster::COMMANDS,
    client::COMMANDS,
    observe::COMMANDS,
    pubsub::COMMANDS,
    acl::COMMANDS,
    scripting::COMMANDS,
    functions::COMMANDS,
    stream::COMMANDS,
    hyperloglog::COMMANDS,
    hash::COMMANDS,
    hash::expiry::COMMANDS,
    hash::combined::COMMANDS,
    set::COMMANDS,
    list::COMMANDS,
    sorted_set::COMMANDS,
    sort::COMMANDS,
    sync::COMMANDS,
    geo::COMMANDS,
    msetex::COMMANDS,
    increx::COMMANDS,
    module::COMMANDS,
    array::COMMANDS,
    json::COMMANDS,
    bloom::COMMANDS,
    search::COMMANDS,
];

const COUNT: usize = {
    let mut count = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

/// All top-level commands.
pub static COMMANDS: [Command; COUNT] = {
    let mut all = [FAMILIES[0][0]; COUNT];
    let mut count = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        let mut at = 0;
        while at < FAMILIES[family].len() {
            all[count] = FAMILIES[family][at];
            count += 1;
            at += 1;
        }
        family += 1;
    }
    all
};

/// Size of the name index: a power of two, large enough that most lookups need one probe.
const INDEX_SLOTS: usize = 1024;
const EMPTY: u16 = u16::MAX;

/// An open-addressing index of [`COMMANDS`], built at compile time.
static INDEX: [u16; INDEX_SLOTS] = {
    assert!(COUNT < EMPTY as usize && COUNT * 2 < INDEX_SLOTS);
    let mut index = [EMPTY; INDEX_SLOTS];
    let mut command = 0;
    while command < COUNT {
        let mut slot = slot_of(DIGESTS[command].0);
        while index[slot] != EMPTY {
            slot = (slot + 1) % INDEX_SLOTS;
        }
        index[slot] = command as u16;
        command += 1;
    }
    index
};

/// The [`digest`] of each command's name, and whether the digest and the length identify the name.
static DIGESTS: [(u64, bool); COUNT] = {
    let mut digests = [(0, false); COUNT];
    let mut command = 0;
    while command < COUNT {
        let name = COMMANDS[command].name;
        let is_exact =
            name.len() <= size_of::<u64>() && !contains(name, "_") && !contains(name, "-") && !contains(name, ".");
        digests[command] = (digest(name.as_bytes()), is_exact);
        command += 1;
    }
    digests
};

/// The first and last four bytes of a name, with letters in lower case. Other characters can collide.
#[inline]
const fn digest(name: &[u8]) -> u64 {
    let bytes = match *name {
        [a, b, c, d, ..] if let [.., e, f, g, h] = *name => [a, b, c, d, e, f, g, h],
        [a, b, c] => [a, b, c, 0, 0, 0, 0, 0],
        _ => [0; 8],
    };
    u64::from_le_bytes(bytes) | u64::from_le_bytes([0x20; 8])
}

/// Fibonacci hashing.
const fn slot_of(digest: u64) -> usize {
    (digest.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_SLOTS.ilog2())) as usize
}

/// Finds a command by name, ignoring case.
pub fn lookup(name: &[u8]) -> Option<&'static Command> {
    let wanted = digest(name);
    let mut slot = slot_of(wanted);
    loop {
        let index = usize::from(INDEX[slot]);
        let command = COMMANDS.get(index)?;
        let (digest, is_exact) = DIGESTS[index];
        let own = command.name.as_bytes();
        if digest == wanted && own.len() == name.len() && (is_exact || own.eq_ignore_ascii_case(name)) {
            return Some(command);
        }
        slot = (slot + 1) % INDEX_SLOTS;
    }
}

/// Finds a command, or a subcommand written as `container|name`.
pub fn lookup_full(name: &[u8]) -> Option<&'static Command> {
    TABLE.lookup_full(name)
}

pub(super) static TABLE: Table = Table { commands: &COMMANDS, lookup };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        for command in &COMMANDS {
            // The digest relies on this.
            assert!(
                command.name.len() >= 3 && command.name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'_' | b'-' | b'.'))
            );
            for name in [command.name.to_owned(), command.name.to_uppercase()] {
                assert_eq!(lookup(name.as_bytes()).map(|found| found.name), Some(command.name));
            }
            for sub in command.subcommands {
                assert_eq!(lookup_full(sub.name.as_bytes()).map(|found| found.name), Some(sub.name));
            }
        }
        for name in [
            "",
            "foo",
            "get\0",
            "\0get",
            "zrangXbyscore",
            "eval\x7fro",
            "GEU",
            "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
            "client|",
            "@%4",
        ] {
            assert!(lookup_full(name.as_bytes()).is_none(), "{name}");
        }
    }

    #[test]
    fn keys_are_where_the_table_says() {
        let indices = |name: &[u8], count| lookup(name).unwrap().key_indices(count).collect::<Vec<_>>();
        assert_eq!(indices(b"get", 2), [1]);
        assert_eq!(indices(b"mset", 5), [1, 3]);
        assert_eq!(indices(b"del", 4), [1, 2, 3]);
        assert_eq!(indices(b"ping", 2), [0; 0]);
        assert_eq!(indices(b"get", 1), [0; 0]);
    }
}
