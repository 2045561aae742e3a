//! Names the alternative to each Redis command that Trellis does not have.

/// Lowercase names, separated by spaces, and the advice for them.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("save bgsave", "start the node with --data-dir to persist writes, and run `trellis-cli backup DIR` for a copy"),
    ("bgrewriteaof", "a node with --data-dir compacts its log automatically"),
    ("waitaof", "start the nodes with --fsync always, and use WAIT or TRELLIS CONSISTENCY quorum"),
    ("shutdown", "send SIGTERM to stop a node, or run `trellis-cli leave` to remove it"),
    ("replicaof slaveof", "give a new node a member's address to join; `trellis-cli migrate` copies a Redis server"),
    ("sync psync replconf", "run `trellis-cli backup DIR` or `trellis-cli export FILE` to copy the data"),
    ("failover", "failover is automatic, so connect to any node; `trellis-cli status` lists them"),
    ("sentinel", "this is the main port; start the node with --sentinel-port and connect to that port"),
    ("migrate", "keys move between nodes automatically; use DUMP and RESTORE, or `trellis-cli export` and `import`"),
    ("module", "there are no modules; use Lua scripts with EVAL"),
    ("hsetex", "use HSET and HEXPIRE in a transaction"),
    ("hgetex", "use HMGET and HEXPIRE or HPERSIST in a transaction"),
    ("hgetdel", "use HMGET and HDEL in a transaction"),
    ("msetex", "use SET with EX for each key in a transaction"),
    ("xackdel xdelex", "use XACK and XDEL in a transaction"),
    (
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch \
         geosearchstore",
        "there are no geo commands; compute geohashes in the application and store them with ZADD",
    ),
];

/// Says what to use instead of an unsupported Redis command.
pub fn alternative(name: &[u8]) -> Option<&'static str> {
    let is_listed = |names: &str| names.split(' ').any(|listed| super::is(name, listed));
    ALTERNATIVES.iter().find(|(names, _)| is_listed(names)).map(|(_, advice)| *advice)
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
        assert_eq!([alternative(b""), alternative(b"sav")], [None; 2]);
    }
}
