//! The rows that a node keeps for `FT.CURSOR READ`. A cursor has the result as of its query.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::Args;
use super::datum::{Fields, fields_bytes};
use super::plan::CursorOptions;
use crate::base::error::ErrorText;
use crate::base::hlc::UnixMs;
use crate::base::number;

const CURSORS_MAX: usize = 4_096;

/// Some rows of a result. This is a wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(super) total: u64,
    pub(super) rows: Vec<Fields>,
    /// The cursor for the next rows, or 0.
    pub(crate) cursor: u64,
}

/// This is a wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CursorCommand {
    /// The [`Definition::id`](super::Definition::id) of the index that the client may read.
    index: u64,
    cursor: u64,
    /// A new number of rows for each read.
    rows: Option<usize>,
    pub(crate) deletes: bool,
}

impl CursorCommand {
    /// `args` start with `READ` or `DEL`, the index and the cursor.
    pub(crate) fn parse(index: u64, args: &[Bytes]) -> Result<Self, ErrorText> {
        let mut verb = Args(args);
        let deletes = verb.take_if("DEL");
        if !deletes && !verb.take_if("READ") {
            return Err("Unknown subcommand".into());
        }

        let cursor = number::integer(&args[2]).ok_or("Bad cursor ID")?.cast_unsigned();

        let mut rest = Args(&args[3..]);
        let count = if rest.take_if("COUNT") { rest.count("COUNT")? } else { 0 };
        let rows = (count > 0).then_some(count);
        if rest.0.is_empty() { Ok(Self { index, cursor, rows, deletes }) } else { Err("ERR syntax error".into()) }
    }

    pub(crate) fn not_found(&self) -> ErrorText {
        if self.deletes {
            "Cursor does not exist".into()
        } else {
            format!("Cursor not found, id: {}", self.cursor).into()
        }
    }
}

#[derive(Debug)]
struct Cursor {
    index: u64,
    total: u64,
    rows: std::vec::IntoIter<Fields>,
    options: CursorOptions,
    expires: UnixMs,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Cursors(BTreeMap<u64, Cursor>);

impl Cursors {
    /// Returns the first rows, and keeps the others under a cursor.
    pub(crate) fn open(
        &mut self,
        index: u64,
        result: Page,
        options: CursorOptions,
        limits: CursorLimits,
    ) -> Result<Page, ErrorText> {
        if result.rows.len() <= options.rows {
            return Ok(result);
        }

        let bytes: usize = result.rows.iter().map(|row| size_of::<Fields>() + fields_bytes(row)).sum();
        let open_bytes: usize = self.0.values().map(|cursor| cursor.bytes).sum();
        if self.0.len() >= CURSORS_MAX || open_bytes + bytes > limits.bytes_max {
            return Err("OOM too many open cursors, or they use too much memory; close some with FT.CURSOR DEL".into());
        }

        // Clients in JavaScript read at most 53 bits. The lowest bit is set because 0 means that no rows are left.
        let id = limits.draw >> 12 | 1;
        let cursor = Cursor { index, total: result.total, rows: result.rows.into_iter(), options, expires: 0, bytes };
        self.0.insert(id, cursor);

        // The first read sets the expiry time.
        let first_read = CursorCommand { index, cursor: id, rows: None, deletes: false };
        Ok(self.execute(first_read, limits.now).unwrap_or_default())
    }

    /// Returns `None` if this node lacks the cursor.
    pub(crate) fn execute(&mut self, command: CursorCommand, now: UnixMs) -> Option<Page> {
        let cursor = self.0.get_mut(&command.cursor).filter(|cursor| cursor.index == command.index)?;
        cursor.options.rows = command.rows.unwrap_or(cursor.options.rows);
        cursor.expires = now + cursor.options.idle_ms;

        let count = if command.deletes { 0 } else { cursor.options.rows };
        let rows = Vec::from_iter(cursor.rows.by_ref().take(count));
        cursor.bytes -= rows.iter().map(fields_bytes).sum::<usize>();

        let total = cursor.total;
        let is_done = command.deletes || cursor.rows.len() == 0;
        if is_done {
            self.0.remove(&command.cursor);
        }
        Some(Page { total, rows, cursor: if is_done { 0 } else { command.cursor } })
    }

    /// Drops a cursor if it has been idle for too long. Otherwise returns when to ask again.
    pub(crate) fn expire(&mut self, cursor: u64, now: UnixMs) -> Option<UnixMs> {
        let expires = self.0.get(&cursor)?.expires;
        if expires <= now {
            self.0.remove(&cursor);
            return None;
        }
        Some(expires)
    }
}

/// What a node provides for a new cursor.
pub(crate) struct CursorLimits {
    /// A random number.
    pub(crate) draw: u64,
    pub(crate) now: UnixMs,
    /// For all cursors together.
    pub(crate) bytes_max: usize,
}
