//! Reads the files of one Raft replica: the intact pages of its snapshot, and its log up to the first damage.

use std::io;
use std::sync::Arc;

use super::Context;
use crate::actors::strong::loading::read_snapshot;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::cluster::raft::Log;
use crate::disk::FileSystem;
use crate::disk::damage::{Damage, DamagedFile};
use crate::disk::raft::{self, BlockReader, Marker, ReplicaFiles};
use crate::protocol::journal::{Change, FILE_HEAD_BYTES};
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::decode_payload;
use crate::protocol::strong::log::{Checkpoint, HardState, LogBlock, Members, Trailer};
use crate::storage::strong::StateMachine;

pub(super) struct StoredReplica {
    pub(super) group: GroupId,
    pub(super) files: ReplicaFiles,
    /// The snapshot and the logs, in the Raft directory.
    pub(super) names: Vec<String>,
    pub(super) log: Log,
    pub(super) machine: StateMachine,
    pub(super) snapshot_damage: Option<Damage>,
    pub(super) log_damage: Option<Damage>,
    /// The end of the last log, if an incomplete write follows it.
    pub(super) torn: Option<Damage>,
    /// The bytes of a damaged snapshot that belong to no intact block.
    pub(super) lost_snapshot_bytes: usize,
    /// False if the snapshot has lost its position and members.
    knows_members: bool,
    /// The entry from which the snapshot's data is consistent, if that is known.
    pub(super) complete_at: Option<u64>,
    /// The last entry before the damage, and the last that is known to have existed.
    pub(super) last_index: u64,
    pub(super) last_written_index: u64,
    pub(super) was_repaired: bool,
}

fn damage(name: &str, at: u64) -> Option<Damage> {
    Some(Damage::new(&format!("{}/{name}", raft::DIRECTORY), at))
}

/// Returns `None` if the result shows damage, and passes on other errors.
fn intact<T>(name: &str, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}/{name}: {error}", raft::DIRECTORY))),
    }
}

fn new_machine(group: GroupId) -> StateMachine {
    StateMachine::new(group, VALUE_BYTES_MAX, rand::random(), rand::random())
}

fn is_page(mut bytes: &[u8]) -> bool {
    while Change::take(&mut bytes).is_some() {}
    bytes.is_empty()
}

impl StoredReplica {
    /// Returns `None` if the replica has no data.
    pub(super) fn read(fs: &Arc<dyn FileSystem>, group: GroupId, context: &Context) -> io::Result<Option<Self>> {
        let mut files = ReplicaFiles::new(fs.clone(), group);
        let names = files.current_names()?;
        let was_repaired = files.has_marker(Marker::Repaired)?;
        let Some((snapshot, logs)) = names.split_first() else { return Ok(None) };

        let mut replica = Self {
            group,
            files,
            names: names.clone(),
            log: Log::default(),
            machine: new_machine(group),
            snapshot_damage: None,
            log_damage: None,
            torn: None,
            lost_snapshot_bytes: 0,
            knows_members: true,
            complete_at: None,
            last_index: 0,
            last_written_index: 0,
            was_repaired,
        };

        replica.read_snapshot(&**fs, snapshot)?;
        if replica.snapshot_damage.is_some() {
            replica.salvage_snapshot(&DamagedFile::read(&**fs, snapshot)?);
        }
        if !replica.knows_members {
            replica.infer_position(&DamagedFile::read(&**fs, &logs[0])?, context);
        }

        for (number, name) in logs.iter().enumerate() {
            if replica.log_damage.is_none() {
                replica.read_log(&**fs, name, number + 1 == logs.len())?;
            }
            if replica.log_damage.is_some() {
                replica.survey_log(&DamagedFile::read(&**fs, name)?);
            }
        }

        replica.last_index = replica.log.unapplied().entries.last().map_or(replica.log.applied.index, |it| it.index);
        replica.machine.store.wall = context.wall;
        replica.complete_state(context);
        Ok(Some(replica))
    }

    fn read_snapshot(&mut self, fs: &dyn FileSystem, name: &str) -> io::Result<()> {
        let Some(mut reader) = intact(name, BlockReader::open(fs, name.to_owned()))? else {
            self.snapshot_damage = damage(name, 0);
            return Ok(());
        };
        match intact(name, read_snapshot(&mut reader, &mut self.machine))? {
            Some(read) => (self.log, self.complete_at) = read,
            None => self.snapshot_damage = damage(name, reader.offset),
        }
        Ok(())
    }

    /// Loads the intact blocks of a damaged snapshot.
    fn salvage_snapshot(&mut self, file: &DamagedFile) {
        self.machine = new_machine(self.group);
        self.knows_members = false;
        self.lost_snapshot_bytes = file.len().saturating_sub(FILE_HEAD_BYTES);
        let mut sessions_at = None;
        let mut has_ended = false;
        for block in file.intact_blocks() {
            self.lost_snapshot_bytes = self.lost_snapshot_bytes.saturating_sub(block.end() - block.offset);
            if block.offset == FILE_HEAD_BYTES {
                let Ok(at) = decode_payload(block.content) else { continue };
                self.log = Log::new(at);
                self.knows_members = true;
                sessions_at = Some(block.end());
            } else if Some(block.offset) == sessions_at {
                self.machine.restore(block.content);
            } else if has_ended {
                self.complete_at = decode_payload(block.content).ok().map(|trailer: Trailer| trailer.complete_at);
            } else if is_page(block.content) {
                self.machine.store.replay_committed(block.content);
                has_ended = block.content.is_empty();
            }
        }
    }

    /// Takes the position of the snapshot from its log, which begins with the next entry, and assumes a sole voter.
    fn infer_position(&mut self, log: &DamagedFile, context: &Context) {
        let blocks = log.intact_blocks();
        let mut blocks = blocks.iter().filter_map(|block| decode_payload::<LogBlock>(block.content).ok()).peekable();
        let state = blocks.peek().map(|block| block.state).unwrap_or_default();
        let next = blocks.find_map(|block| block.entries.into_iter().next());
        let (index, term) = next.map_or((state.commit, state.term), |entry| (entry.index - 1, entry.term));
        let replica = if state.replica == 0 { rand::random_range(1..=u64::MAX) } else { state.replica };
        let mut members = context.id.clone().map(|node| Members::only(replica, node)).unwrap_or_default();
        let epoch = context.keyspaces.get(self.group.keyspace).and_then(|rule| rule.epochs.get(&self.group.shard));
        members.epoch = epoch.copied().unwrap_or_default();
        self.log = Log::new(Checkpoint { index: index.max(1), term: term.max(1), members });
    }

    fn read_log(&mut self, fs: &dyn FileSystem, name: &str, is_last: bool) -> io::Result<()> {
        let Some(mut reader) = intact(name, BlockReader::open(fs, name.to_owned()))? else {
            self.log_damage = damage(name, 0);
            return Ok(());
        };
        loop {
            let at = reader.offset;
            let is_valid = match intact(name, reader.next_block())? {
                Some(Some(block)) => decode_payload(&block).ok().and_then(|block| self.add(block)).is_some(),
                // The first block, and every log but the last, were synced.
                Some(None) if at > FILE_HEAD_BYTES as u64 && (is_last || !reader.is_torn) => {
                    self.torn = damage(name, at).filter(|_| reader.is_torn);
                    return Ok(());
                }
                Some(None) | None => false,
            };
            if !is_valid {
                self.log_damage = damage(name, at);
                return Ok(());
            }
        }
    }

    fn add(&mut self, block: LogBlock) -> Option<()> {
        self.log.recover(block, |effects| self.machine.apply(effects))
    }

    /// Takes the latest ID, term and vote from a log whose entries cannot be used.
    fn survey_log(&mut self, file: &DamagedFile) {
        for block in file.intact_blocks() {
            let Ok(LogBlock { state, entries }) = decode_payload(block.content) else { continue };
            self.log.state = state;
            self.last_written_index = entries.last().map_or(self.last_written_index, |it| it.index).max(state.commit);
        }
    }

    /// Makes the hard state fit the entries that remain. A sole voter finds a lost ID in its snapshot.
    fn complete_state(&mut self, context: &Context) {
        let Log { state, applied: Checkpoint { index, term, members }, .. } = &mut self.log;
        if let (0, [voter]) = (state.replica, &members.voters[..])
            && members.nodes.get(voter) == context.id.as_ref()
        {
            state.replica = *voter;
        }
        state.commit = *index;
        state.term = state.term.max(*term);
    }

    /// Applies the entries beyond the commit index.
    pub(super) fn apply_whole_log(&mut self) -> io::Result<()> {
        let state = HardState { commit: self.last_index, ..self.log.state };
        let applied = self.add(LogBlock { state, entries: Vec::new() });
        applied.ok_or_else(|| io::Error::other(format!("the log of group {} has an unreadable entry", self.group)))
    }

    pub(super) fn damage(&self) -> impl Iterator<Item = &Damage> {
        self.snapshot_damage.iter().chain(&self.log_damage)
    }

    pub(super) fn is_sole_voter(&self, context: &Context) -> bool {
        let Members { voters, outgoing, .. } = &self.log.applied.members;
        (self.knows_members || context.others().next().is_none())
            && *voters == [self.log.state.replica]
            && outgoing.is_empty()
    }

    /// The keyspace and shard, for messages.
    pub(super) fn title(&self, context: &Context) -> String {
        match context.keyspaces.all().find(|rule| rule.id == self.group.keyspace) {
            Some(rule) if rule.shards == 1 => format!("keyspace `{}`", rule.name),
            Some(rule) => format!("shard {} of keyspace `{}`", self.group.shard, rule.name),
            None => format!("group {}", self.group),
        }
    }

    /// Returns false if the node would not serve the keys, because their keyspace is dropped or not active yet.
    pub(super) fn is_backed_up(&self, context: &Context) -> bool {
        let keyspaces = &context.keyspaces;
        let id = self.group.keyspace;
        context.is_set_aside || !keyspaces.is_dropped(id) && keyspaces.all().all(|rule| rule.id != id || rule.is_active)
    }
}
