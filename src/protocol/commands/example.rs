//! A minimal command family, for tests and as a template. Requires the `sim` feature and is hidden from `COMMAND`.

use bytes::Bytes;

use super::integer;
use super::store::{Access, CommandResult, NewValue, Reply, Transaction};
use super::table::Command;
use crate::base::notify::Classes;

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("example.startswith", 3, starts_with).flags("readonly fast", "@read @string @fast").keys(
        1,
        1,
        1,
        "RO access",
    ),
    Command::generic("example.max", 3, max).flags("write denyoom fast", "@write @string @fast").keys(
        1,
        1,
        1,
        "RW access update",
    ),
];

/// `EXAMPLE.STARTSWITH key prefix`: returns 1 if the value starts with the prefix, 0 if not, or null if it is absent.
fn starts_with(tx: &mut dyn Transaction, args: &[Bytes]) -> CommandResult {
    Ok(tx.get(Access::Read).map_or(Reply::Null, |stored| Reply::Int(stored.value.starts_with(&args[2]).into())))
}

/// `EXAMPLE.MAX key number`: stores and returns the greater of the number and the current value.
fn max(tx: &mut dyn Transaction, args: &[Bytes]) -> CommandResult {
    let number = integer(&args[2])?;
    let stored = tx.get(Access::Update);
    let current = stored.map(|stored| integer(stored.value)).transpose()?;
    if let Some(current) = current.filter(|current| *current >= number) {
        return Ok(Reply::Int(current));
    }
    let metadata = stored.map(|stored| stored.metadata).unwrap_or_default();
    tx.put(NewValue::Copied(&args[2]), metadata)?;
    tx.notify(Classes::STRING, "max");
    Ok(Reply::Int(number))
}
