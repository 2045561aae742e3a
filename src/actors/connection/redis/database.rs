//! Applies a connection's selected database to its commands.

use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming};
use crate::base::database::{DISABLED, RESERVED_KEY, is_reserved, split};
use crate::base::op::Op;
use crate::commands::database::{scope_command, selected};
use crate::commands::request::Request;
use crate::commands::{ParseError, Parsed};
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
pub(in crate::actors::connection) fn apply(context: &ConnectionContext, database: u8, incoming: &mut Incoming) {
    let Ok((command, parsed)) = incoming else { return };
    let names_another = match parsed {
        Parsed::Session(action) => selected(command, action) > Some(0),
        Parsed::Request(Request::Several(command)) => command.keys().iter().any(|key| split(key).0 != 0),
        _ => false,
    };
    if (database != 0 || names_another)
        && let Err(text) = require(context)
    {
        *incoming = Err(ParseError { command: Some(command), text: text.into(), is_late: false });
    } else if let Err(error) = scope_command(command, parsed, database) {
        *incoming = Err(error);
    }
}

/// Checks a native client's operations, which name stored keys.
pub(in crate::actors::connection) fn check_stored_keys(context: &ConnectionContext, ops: &[Op]) -> Result<(), String> {
    let mut prefixed = ops.iter().filter(|op| is_reserved(&op.key));
    prefixed.try_for_each(|op| if split(&op.key).0 == 0 { Err(RESERVED_KEY.into()) } else { require(context) })
}

fn require(context: &ConnectionContext) -> Result<(), String> {
    context.handles.view.load().require_databases().map_err(|reason| format!("{DISABLED}: {reason}"))
}
