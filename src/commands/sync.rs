//! Parses `REPLCONF` and `SYNC`, with which `redis-cli --rdb` asks for an RDB file. Replication is refused.

use super::action::SessionCommand;
use super::properties::Special;
use super::tracking::{arguments, deferred};
use super::{Command, Context, ErrorText, Parsed, SYNTAX, answer, is};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

pub(crate) const NO_REPLICAS: &str = "ERR Trellis cannot be the master of a Redis replica; for a copy of the data, \
    run `redis-cli --rdb FILE` (6.2 or later) or `trellis-cli export FILE`";

pub(super) const COMMANDS: &[Command] = &[
    Command::new("replconf", -1, replconf)
        .about("server", "3.0.0", "O(1)", "Select the RDB file that SYNC sends")
        .flags("admin noscript loading stale allow_busy", "@admin @slow @dangerous")
        .special(Special::ReplConf),
    deferred("sync", 1, Special::Sync)
        .about("server", "1.0.0", "O(N)", "Send the cluster's data as an RDB file, without later writes")
        .flags("admin noscript no_async_loading", "@admin @slow @dangerous"),
];

/// The options that a connection has set with `REPLCONF`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncOptions {
    /// The client expects no writes after the file.
    is_rdb_only: bool,
    /// The client accepts a file whose length is not announced.
    accepts_end_mark: bool,
    pub(crate) is_functions_only: bool,
}

impl SyncOptions {
    /// Returns false for a replica, which would serve the file's data without ever getting a change.
    pub(crate) fn allows_sync(self) -> bool {
        self.is_rdb_only && self.accepts_end_mark
    }

    /// The options after a parsed `REPLCONF`.
    pub(crate) fn changed_by(mut self, action: &SessionCommand) -> Result<Self, ErrorText> {
        for pair in arguments(action).chunks_exact(2) {
            match (&pair[0].to_ascii_lowercase()[..], &pair[1][..]) {
                (b"capa", name) => self.accepts_end_mark |= is(name, "eof"),
                (b"rdb-only", flag @ (b"0" | b"1")) => self.is_rdb_only = flag == b"1",
                (b"rdb-filter-only", filter) if is(filter, "functions") => self.is_functions_only = true,
                (b"rdb-only" | b"rdb-filter-only", _) => return Err(SYNTAX.into()),
                _ => return Err(NO_REPLICAS.into()),
            }
        }
        Ok(self)
    }
}

fn replconf(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if args.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    answer(Value::Set(args.drain(1..).map(Value::Bulk).collect()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn options(line: &'static str) -> Result<SyncOptions, Bytes> {
        let context = Context { now: 0, value_bytes_max: 100 };
        let parsed = replconf(&mut line.split(' ').map(Bytes::from).collect(), &context).map_err(|error| error.0)?;
        let Parsed::Session(action) = parsed else { panic!("{line}") };
        SyncOptions::default().changed_by(&action).map_err(|error| error.0)
    }

    #[test]
    fn only_a_client_that_wants_no_writes_may_sync() {
        for (line, expected) in [
            ("REPLCONF capa eof RDB-ONLY 1", Ok(true)),
            ("REPLCONF capa eof capa psync2", Ok(false)),
            ("REPLCONF capa eof rdb-only 1 rdb-only 0", Ok(false)),
            ("REPLCONF rdb-only 1", Ok(false)),
            ("REPLCONF listening-port 6379", Err(NO_REPLICAS)),
            ("REPLCONF rdb-filter-only keys", Err(SYNTAX)),
            ("REPLCONF capa", Err(SYNTAX)),
        ] {
            assert_eq!(options(line).map(SyncOptions::allows_sync), expected.map_err(Bytes::from), "{line}");
        }
        assert!(options("REPLCONF rdb-filter-only functions").unwrap().is_functions_only);
    }
}
