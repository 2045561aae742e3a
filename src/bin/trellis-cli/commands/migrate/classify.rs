//! Classifies the commands of the replication stream.

use bytes::Bytes;

/// What a write depends on and does, beyond changing its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Write {
    /// The result does not depend on the previous state of its keys.
    pub(super) overwrites: bool,
    pub(super) sets_expiry: bool,
    /// Its expiry time counts from its execution. Only Redis 6 and older send such commands.
    pub(super) is_relative: bool,
    /// It depends on expiry times that `PTTL` does not show: those of hash fields, or of keys that a pattern names.
    pub(super) is_unverifiable: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Changes no keys. The cluster has no clients yet, so transactions need no isolation.
    Ignored,
    Select(u64),
    Swap([u64; 2]),
    FlushAll,
    FlushDatabase,
    /// Changes function libraries. The command to send also succeeds if another shard's stream has made the change.
    Function {
        command: Vec<Bytes>,
        deletes_all: bool,
    },
    /// A key arrives from another shard of a Redis Cluster.
    SlotMove,
    /// Writes a key in another database. `MOVE` also deletes it in the current one.
    Transfer {
        key: Bytes,
        to: u64,
        deletes: bool,
    },
    Write(Write),
}

/// `name` is the command's name in lowercase, and `args` are its arguments.
pub(super) fn classify(name: &str, args: &[Bytes]) -> Kind {
    let number = |index: usize| args.get(index).and_then(|arg| str::from_utf8(arg).ok()?.parse().ok()).unwrap_or(0);
    // Options follow a key and one more argument.
    let option = |name: &str| (2..args.len()).find(|index| args[*index].eq_ignore_ascii_case(name.as_bytes()));
    let has_any = |names: &[&str]| names.iter().any(|name| option(name).is_some());

    let mut write = Write::default();
    match (name, args) {
        ("function", [action, rest @ ..]) => return function(action, rest),
        ("ping" | "replconf" | "multi" | "exec" | "publish" | "spublish" | "script", _) => return Kind::Ignored,
        // The definitions of search indexes are read again at the cut-over.
        _ if name.starts_with("ft.") || name.starts_with("_ft.") => return Kind::Ignored,
        ("restore-asking", _) => return Kind::SlotMove,
        ("select", _) => return Kind::Select(number(0)),
        ("swapdb", _) => return Kind::Swap([number(0), number(1)]),
        ("flushall", _) => return Kind::FlushAll,
        ("flushdb", _) => return Kind::FlushDatabase,
        ("move", [key, _]) => return Kind::Transfer { key: key.clone(), to: number(1), deletes: true },
        ("copy", [_, key, ..]) if let Some(index) = option("db") => {
            return Kind::Transfer { key: key.clone(), to: number(index + 1), deletes: false };
        }
        ("del" | "unlink" | "mset", _) => write.overwrites = true,
        ("set", _) => {
            write.overwrites = !has_any(&["keepttl", "nx", "xx", "ifeq", "ifne", "ifdeq", "ifdne"]);
            write.is_relative = has_any(&["ex", "px"]);
            write.sets_expiry = write.is_relative || has_any(&["exat", "pxat"]);
        }
        ("msetex", _) => {
            let options = args.iter().skip((number(0) as usize).saturating_mul(2).saturating_add(1));
            let has_any = |names: &[&str]| {
                options.clone().any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
            };
            write.overwrites = !has_any(&["keepttl", "nx", "xx"]);
            // The source converts relative times.
            write.sets_expiry = has_any(&["exat", "pxat"]);
        }
        ("setex" | "psetex", _) => write = Write { overwrites: true, sets_expiry: true, is_relative: true, ..write },
        ("restore", _) => write = Write { sets_expiry: true, is_relative: !has_any(&["absttl"]), ..write },
        ("expire" | "pexpire", _) => write = Write { sets_expiry: true, is_relative: true, ..write },
        ("expireat" | "pexpireat", _) => write.sets_expiry = true,
        ("hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" | "hpersist" | "hsetex" | "sort", _) => {
            write.is_unverifiable = true
        }
        // Redis 5 and later send the effects of a script instead, unless they are configured otherwise.
        ("eval" | "evalsha", _) => write.is_unverifiable = true,
        _ => {}
    }
    Kind::Write(write)
}

fn function(action: &Bytes, args: &[Bytes]) -> Kind {
    let replace = Bytes::from("REPLACE");
    let flushes = |policy: &Bytes| policy.eq_ignore_ascii_case(b"flush");
    let (args, deletes_all) = match (&action.to_ascii_lowercase()[..], args) {
        (b"load", [.., source]) => (vec![replace, source.clone()], false),
        (b"restore", [_, policy]) if flushes(policy) => (args.to_vec(), true),
        (b"restore", [payload, ..]) => (vec![payload.clone(), replace], false),
        _ => (args.to_vec(), flushes(action)),
    };
    Kind::Function { command: [vec!["FUNCTION".into(), action.clone()], args].concat(), deletes_all }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_told_from_keys_and_values() {
        let write = |overwrites, sets_expiry, is_relative| {
            Kind::Write(Write { overwrites, sets_expiry, is_relative, is_unverifiable: false })
        };
        let function = |line: &'static str, deletes_all| Kind::Function {
            command: line.split(' ').map(Bytes::from).collect(),
            deletes_all,
        };
        for (line, kind) in [
            ("set nx ex", write(true, false, false)),
            ("set k v NX PX 5", write(false, true, true)),
            ("set k v PXAT 5", write(true, true, false)),
            ("msetex 2 nx xx k pxat", write(true, false, false)),
            ("msetex 1 k v NX PXAT 5", write(false, true, false)),
            ("copy a db", write(false, false, false)),
            ("copy a b DB 3", Kind::Transfer { key: "b".into(), to: 3, deletes: false }),
            ("function FLUSH", function("FUNCTION FLUSH", true)),
            ("function LOAD code", function("FUNCTION LOAD REPLACE code", false)),
            ("function RESTORE flush append", function("FUNCTION RESTORE flush REPLACE", false)),
            ("function RESTORE payload flush", function("FUNCTION RESTORE payload flush", true)),
        ] {
            let (name, args) = line.split_once(' ').unwrap();
            assert_eq!(classify(name, &args.split(' ').map(Bytes::from).collect::<Vec<_>>()), kind, "{line}");
        }
    }
}
