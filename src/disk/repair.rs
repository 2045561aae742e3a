//! Replaces the damaged snapshot and logs of an inspected directory. Every function blocks.
//!
//! The originals may have links in `set-aside/`, so no file is changed in place. An interrupted repair can be repeated.

use std::io;

use super::damage::DamagedFile;
use super::directory::{Directory, LogPosition, UNFINISHED, data_or_log_number, log_name, number_of};
use super::writer::write_node;
use crate::protocol::journal::{FileHead, Kind, NodeRecord, close_block, open_block};
use crate::protocol::native::encode_payload;

impl Directory {
    /// The snapshots and then the logs, oldest first, whether or not they are replayed.
    pub(crate) fn data_files(&self) -> io::Result<Vec<String>> {
        let mut names = self.fs.names()?;
        names.retain(|name| data_or_log_number(name).is_some());
        names.sort();
        Ok(names)
    }

    /// Removes the snapshots and logs, after storing a node record that does not claim their data.
    pub(crate) fn clear(&self, node: &NodeRecord) -> io::Result<()> {
        self.require(node, LogPosition::default())?;
        for name in &self.data_files()? {
            self.remove(name)?;
        }
        Ok(())
    }

    /// Leaves only the intact blocks of a snapshot.
    pub(crate) fn rewrite_snapshot(&self, name: &str) -> io::Result<()> {
        let head = FileHead::of(Kind::Data, rand::random());
        self.rewrite(name, head, u64::MAX)
    }

    /// Ends the logs where they are damaged.
    pub(crate) fn cut_logs(&self, node: &NodeRecord) -> io::Result<()> {
        let is_later = |name: &&String| number_of(name, "log") > Some(self.last_log.log);
        for name in self.data_files()?.iter().rev().filter(is_later) {
            self.remove(name)?;
        }
        if let Some(last) = self.logs().last() {
            let head = DamagedFile::read(&*self.fs, &last.name)?.head().ok_or(io::ErrorKind::InvalidData)?;
            self.rewrite(&last.name, head, last.length)?;
        } else if let Some(number) = self.data {
            self.rewrite(&log_name(number), FileHead::of(Kind::Log, rand::random()), 0)?;
        }
        self.require(node, self.last_log)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.fs.remove(name).and_then(|()| self.fs.sync_names())
    }

    /// Stores the node record, with the position that a start must reach.
    fn require(&self, node: &NodeRecord, position: LogPosition) -> io::Result<()> {
        let record = [&encode_payload(node)[..], &self.node_extension].concat();
        write_node(&*self.fs, &record, self.last_ms, position, self.formats)
    }

    /// Replaces a file with `head` and the intact blocks among its first `length` bytes.
    fn rewrite(&self, name: &str, head: FileHead, length: u64) -> io::Result<()> {
        let old = DamagedFile::read(&*self.fs, name)?;
        let unfinished = format!("{name}{UNFINISHED}");
        let new = self.fs.create(&unfinished)?;
        let mut bytes = Vec::new();
        new.append(&head.encode())?;
        for block in old.intact_blocks().iter().take_while(|block| block.end() as u64 <= length) {
            open_block(&mut bytes);
            bytes.extend_from_slice(block.content);
            close_block(&mut bytes, head.nonce, block.head.time, block.head.synced);
            new.append(&bytes)?;
        }
        new.sync()?;
        self.fs.rename(&unfinished, name)?;
        self.fs.sync_names()
    }
}
