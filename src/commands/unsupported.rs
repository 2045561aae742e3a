//! Names the alternative to each Redis command that Trellis does not have.

/// Lowercase names, separated by spaces, and the advice for them.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("shutdown", "send SIGTERM to stop a node, or run `trellis-cli leave` to remove it"),
    ("replicaof slaveof", "give a new node a member's address to join; `trellis-cli migrate` copies a Redis server"),
    ("psync", "run `trellis-cli backup DIR` or `redis-cli --rdb FILE` to copy the data"),
    ("failover", "failover is automatic, so connect to any node; `trellis-cli status` lists them"),
    ("sentinel", "this is the main port; start the node with --sentinel-port and connect to that port"),
    ("migrate", "keys move between nodes automatically; use DUMP and RESTORE, or `trellis-cli export` and `import`"),
    ("restore-asking", "keys move between nodes automatically; use RESTORE"),
    ("trimslots", "a node drops the partitions that it no longer owns; use SCAN and DEL to delete keys"),
    ("pfdebug pfselftest", "use PFCOUNT, or GET for the bytes of a HyperLogLog"),
    ("hotkeys", "use `redis-cli --hotkeys` or MONITOR"),
    ("xidmprecord", "use XADD with IDMP"),
    ("ft.sugadd ft.sugget ft.sugdel ft.suglen", "suggestions are unsupported; search for a prefix"),
    ("ft.spellcheck ft.dictadd ft.dictdel ft.dictdump", "spelling correction is unsupported; search for %word%"),
    ("ft.synupdate ft.syndump", "synonyms are unsupported; search for (word|synonym)"),
    ("ft.profile ft.explain ft.explaincli", "query plans and profiles are unsupported; use SLOWLOG"),
    ("ft.hybrid", "hybrid search is unsupported; use FT.AGGREGATE with ADDSCORES"),
    ("ft.tagvals", "use FT.AGGREGATE with GROUPBY"),
    ("ft.config", "search has no settings; pass DIALECT and TIMEOUT with each query"),
    ("ft.drop ft.add ft.del ft.get ft.mget", "use FT.DROPINDEX, and the commands of hashes"),
    (
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
        "vector sets are unsupported; use FT.CREATE with a VECTOR field",
    ),
];
/// The commands of the other modules that come with Redis 8 and Valkey have one of these before a dot.
const MODULE_PREFIXES: &str = "cf cms tdigest topk ts";
const NO_MODULE: &str = "its module is unsupported; Trellis has only JSON.*, BF.* and FT.*";

/// Says what to use instead of an unsupported Redis command.
pub fn alternative(name: &[u8]) -> Option<&'static str> {
    let is_listed = |names: &str, name: &[u8]| names.split(' ').any(|listed| super::is(name, listed));
    if memchr::memchr(b'.', name).is_some_and(|dot| is_listed(MODULE_PREFIXES, &name[..dot])) {
        return Some(NO_MODULE);
    }
    ALTERNATIVES.iter().find(|(names, _)| is_listed(names, name)).map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsupported_commands_have_an_alternative() {
        for name in ALTERNATIVES.iter().flat_map(|(names, _)| names.split(' ')) {
            assert!(super::super::lookup(name.as_bytes()).is_none(), "{name}");
            assert!(alternative(name.to_uppercase().as_bytes()).is_some(), "{name}");
        }
        assert_eq!([alternative(b""), alternative(b"sav"), alternative(b"ft")], [None; 3]);
        assert_eq!(alternative(b"TS.ADD"), Some(NO_MODULE));
    }
}
