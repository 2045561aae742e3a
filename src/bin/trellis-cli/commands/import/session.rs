//! Handles the commands of an import that change the meaning of later ones: `SELECT` and transactions.
//!
//! An import uses many connections, so it cannot forward them. A transaction is held back until its `EXEC` and then
//! imported like other commands, without isolation.

use bytes::Bytes;

use trellis::base::database::{DATABASES, stored_key};
use trellis::base::limits::TRANSACTION_BYTES_MAX;
use trellis::commands::lookup;

use super::source::Parsed;

/// The connection state that the file has built up.
#[derive(Default)]
pub(super) struct Session {
    transaction: Option<Transaction>,
    database: u8,
}

struct Transaction {
    /// The number of its `MULTI`.
    start: u64,
    /// The database that was selected before it.
    database: u8,
    queued: Vec<Parsed>,
    bytes: usize,
}

impl Session {
    /// Takes the next command and appends those that may be sent to `ready`. An error must stop the import.
    pub(super) fn take(&mut self, parsed: Parsed, ready: &mut Vec<Parsed>) -> Result<(), String> {
        let number = parsed.number;
        let args = parsed.command.as_deref().unwrap_or_default();
        let is = |name: &str| args.first().is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()));
        let stop = |why: &str| Err(format!("at command {number}: {why}"));

        match &mut self.transaction {
            _ if is("SELECT") => {
                match (args.len(), args.last().and_then(|index| str::from_utf8(index).ok()?.parse().ok())) {
                    (2, Some(database @ 0..DATABASES)) => self.database = database,
                    _ => return stop("SELECT needs a database from 0 to 15"),
                }
            }
            _ if is("SWAPDB") => return stop("SWAPDB is not supported"),
            _ if is("RESET") => *self = Self::default(),
            _ if is("WATCH") => return stop("a transaction with WATCH cannot be imported"),
            None if is("MULTI") => {
                self.transaction =
                    Some(Transaction { start: number, database: self.database, queued: Vec::new(), bytes: 0 })
            }
            None => ready.push(in_database(self.database, parsed)),
            Some(_) if is("MULTI") => return stop("MULTI cannot be nested"),
            Some(open) if is("DISCARD") => *self = Self { transaction: None, database: open.database },
            Some(_) if !args.first().and_then(|name| lookup(name)).is_some_and(|known| known.takes(args.len())) => {
                return stop("unknown command or wrong number of arguments; its transaction was not imported");
            }
            Some(open) if is("EXEC") => {
                ready.append(&mut open.queued);
                self.transaction = None;
            }
            Some(open) => {
                open.bytes += args.iter().map(|arg| size_of::<Bytes>() + arg.len()).sum::<usize>();
                if open.bytes > TRANSACTION_BYTES_MAX {
                    return stop("the transaction is too large and was not imported");
                }
                open.queued.push(in_database(self.database, parsed));
            }
        }
        Ok(())
    }

    /// Fails if the file ends inside a transaction.
    pub(super) fn finish(&self) -> Result<(), String> {
        let Some(Transaction { start, .. }) = &self.transaction else { return Ok(()) };
        Err(format!("at command {start}: MULTI has no EXEC; the transaction was not imported"))
    }
}

/// Marks a command with its database, in the form that the client expects.
fn in_database(database: u8, mut parsed: Parsed) -> Parsed {
    if let (1.., Ok([name, ..])) = (database, parsed.command.as_deref_mut()) {
        *name = stored_key(database, name);
    }
    parsed
}
