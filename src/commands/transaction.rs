//! Parses `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`. Their state is in `commands::session::transaction`.

use super::action::TransactionCommand;
use super::properties::Special;
use super::{Command, ErrorText, Parsed};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("multi", 1, |_, _| of(TransactionCommand::Multi))
        .about("transactions", "1.2.0", "O(1)", "Mark the start of a transaction block")
        .flags("noscript loading stale fast allow_busy", "@fast @transaction"),
    Command::new("exec", 1, |_, _| of(TransactionCommand::Exec))
        .about(
            "transactions",
            "1.2.0",
            "Depends on commands in the transaction",
            "Execute all commands issued after MULTI",
        )
        .flags("noscript loading stale skip_slowlog", "@slow @transaction")
        .special(Special::Exec),
    Command::new("discard", 1, |_, _| of(TransactionCommand::Discard))
        .about(
            "transactions",
            "2.0.0",
            "O(N), when N is the number of queued commands",
            "Discard all commands issued after MULTI",
        )
        .flags("noscript loading stale fast allow_busy", "@fast @transaction"),
    Command::new("watch", -2, |args, _| of(TransactionCommand::Watch(args.drain(1..).collect())))
        .about(
            "transactions",
            "2.2.0",
            "O(1) for every key.",
            "Watch the given keys to determine execution of the MULTI/EXEC block",
        )
        .flags("noscript loading stale fast allow_busy", "@fast @transaction")
        .keys(1, -1, 1, "RO"),
    Command::new("unwatch", 1, |_, _| of(TransactionCommand::Unwatch))
        .about("transactions", "2.2.0", "O(1)", "Forget about all watched keys")
        .flags("noscript loading stale fast allow_busy", "@fast @transaction"),
];

fn of(command: TransactionCommand) -> Result<Parsed, ErrorText> {
    Ok(Parsed::Transaction(command))
}
