//! Applies a connection's selected database to its commands.

use crate::actors::connection::{ConnectionState, Incoming};
use crate::base::database::{RESERVED_KEY, is_reserved, split};
use crate::base::op::Op;
use crate::commands::database::scope_command;
use crate::protocol::resp::Args;

/// Returns the database of a command. Native connections are shared, so their clients put the database's prefix before
/// the command's name instead of sending `SELECT`. This removes it.
#[inline]
pub(in crate::actors::connection) fn take(entry: &ConnectionState, args: &mut Args) -> u8 {
    match split(&args[0]) {
        (database @ 1.., name) if !entry.is_stock_client() => {
            args[0] = args[0].slice_ref(name);
            database
        }
        _ => entry.transaction.borrow().database.unwrap_or_else(|| entry.session.borrow().database()),
    }
}

/// Makes a permitted command refer to `database`, or replaces it with an error.
#[inline]
pub(in crate::actors::connection) fn apply(database: u8, incoming: &mut Incoming) {
    let Ok((command, parsed)) = incoming else { return };
    if let Err(error) = scope_command(command, parsed, database) {
        *incoming = Err(error);
    }
}

/// Checks a native client's operations, which name stored keys.
pub(in crate::actors::connection) fn check_stored_keys(ops: &[Op]) -> Result<(), &'static str> {
    if ops.iter().any(|op| is_reserved(&op.key) && split(&op.key).0 == 0) { Err(RESERVED_KEY) } else { Ok(()) }
}
