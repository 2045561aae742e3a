//! The active log file and its sync position.

use std::io;
use std::sync::Arc;

use super::directory::log_name;
use super::medium::{Medium, Sink};
use crate::protocol::journal::{FileHead, Kind};

/// A log open for appending.
pub(super) struct Log {
    pub(super) number: u64,
    pub(super) nonce: u64,
    pub(super) sink: Arc<dyn Sink>,
    pub(super) written: u64,
    pub(super) synced: u64,
    /// Between `synced` and this offset there are only timestamp blocks, which need no sync.
    pub(super) quiet: u64,
}

impl Log {
    /// Returns true if all changes are synced.
    pub(super) fn is_quiet(&self) -> bool {
        self.synced.max(self.quiet) >= self.written
    }

    /// Creates and syncs a log. Its header records the previous log's number, length and synced length.
    pub(super) fn begin(
        medium: &dyn Medium,
        number: u64,
        (follows, before, before_synced): (u64, u64, u64),
    ) -> io::Result<Self> {
        let sink = medium.create(&log_name(number))?;
        let nonce = rand::random();
        let head = FileHead { kind: Kind::Log, follows, before, before_synced, nonce }.encode();
        sink.append(&head)?;
        sink.sync()?;
        medium.sync_names()?;
        let written = head.len() as u64;
        Ok(Self { number, nonce, sink, written, synced: written, quiet: written })
    }
}
