//! Loads a replica from disk, runs it, and loads it again whenever its state in memory cannot be used.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::loading::{self, Piece, replace_files};
use super::machine::{SLICE_BYTES, apply_entry};
use super::state::{Exit, Group, Groups, Input, LocalReport};
use crate::actors::store::{adjust_purging, purge_free_pages};
use crate::base::reply::DISK_ERROR;
use crate::cluster::raft::placement::Placement;
use crate::cluster::raft::{Log, Replica, Reset, SetAsideCause, SnapshotOffer, Start};
use crate::cluster::rules::Mark;
use crate::disk::FileSystem;
use crate::disk::raft::{Marker, ReplicaFiles, damaged};
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::{GroupRequest, GroupResponse};
use crate::protocol::strong::log::{HardState, LogBlock};
use crate::storage::strong::StateMachine;

const RETRY_AFTER: Duration = Duration::from_secs(5);

struct Lifecycle {
    groups: Arc<Groups>,
    id: GroupId,
    /// The files before they are loaded.
    files: ReplicaFiles,
    /// The replica has not run since the process started.
    is_first_load: bool,
    /// This node has known the keyspace as active.
    was_active: bool,
    rng: SmallRng,
    inbox: UnboundedReceiver<Input>,
    /// A snapshot that was installed and has yet to be acknowledged.
    installed: Option<SnapshotOffer>,
    /// The error that stopped the replica, until it has loaded again.
    disk_error: Option<String>,
}

/// A replica as it was read from disk.
struct Loaded {
    log: Log,
    was_repaired: bool,
    files: ReplicaFiles,
    machine: StateMachine,
}

pub(super) async fn run(
    groups: Arc<Groups>,
    id: GroupId,
    files: Arc<dyn FileSystem>,
    seed: u64,
    was_active: bool,
    inbox: UnboundedReceiver<Input>,
) {
    let files = ReplicaFiles::new(files, id);
    let rng = SmallRng::seed_from_u64(seed);
    let mut lifecycle =
        Lifecycle { groups, id, files, is_first_load: true, was_active, rng, inbox, installed: None, disk_error: None };

    loop {
        let mut result = lifecycle.run_once().await;
        if let Err(Exit::Disk(error)) = &result {
            tracing::error!(group = %id, %error, "Raft replica stopped by a disk error; retrying");
            lifecycle.groups.running.disk_errors.fetch_add(1, Ordering::Relaxed);

            let is_repeated = lifecycle.disk_error.replace(error.to_string()).is_some();
            // After a failed sync, the entries may exist only in the page cache. So reload at once, before the system
            // drops those pages. Pause after any other error, and after a repeated one.
            if is_repeated || !lifecycle.files.has_failed_sync() {
                result = lifecycle.refuse_during(sleep(RETRY_AFTER)).await;
            }
        }
        if let Err(Exit::Closed) = result {
            return;
        }
    }
}

impl Lifecycle {
    fn refusal(&self, request: &GroupRequest) -> GroupResponse {
        match request {
            GroupRequest::Status => GroupResponse::Failed(match &self.disk_error {
                Some(error) => format!("{DISK_ERROR}: {error}"),
                None => "the replica is loading".into(),
            }),
            _ => GroupResponse::Refused(None),
        }
    }

    async fn refuse_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Exit> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                input = self.inbox.recv() => match input {
                    Some(Input::Request(request, respond) | Input::Read(request, respond)) => {
                        let _ = respond.send(self.refusal(&request));
                    }
                    Some(Input::Report(respond)) => {
                        let report = LocalReport { disk_error: self.disk_error.clone(), ..LocalReport::default() };
                        let _ = respond.send(report);
                    }
                    Some(Input::Close) | None => return Err(Exit::Closed),
                    Some(_) => {}
                },
            }
        }
    }

    async fn blocking<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Exit> {
        Ok(self.refuse_during(self.groups.blocking(work)).await??)
    }

    async fn run_once(&mut self) -> Result<(), Exit> {
        let groups = self.groups.clone();
        let id = self.id;
        if groups.view.load().keyspaces.is_dropped(id.keyspace) {
            return self.remove_dropped().await;
        }

        let Loaded { mut log, was_repaired, files, machine } = self.load().await?;
        // A replica without files has no ID yet.
        let has_restarted = self.is_first_load && log.state.replica != 0;
        self.is_first_load = false;
        // After a restart, the disk may be an older copy. The draw makes an election skip a random number of terms.
        let start = Start { restart_draw: if has_restarted { Some(self.rng.random()) } else { None }, was_repaired };
        if log.state.replica == 0 {
            log.state.replica = self.rng.random_range(1..=u64::MAX);
        }

        let placement = Placement::new(&groups.view.load(), id);
        let mut replica = Replica::new(groups.node.clone(), log, placement, start).map_err(io::Error::other)?;
        if let Some(offer) = self.installed.take() {
            // The snapshot is installed by now, so this acknowledges it to the leader.
            replica.accept_snapshot(offer)?;
        }
        self.disk_error = None;

        let shared = Rc::new(RefCell::new(Group::new(groups, id, replica, machine, files)));
        let Err(exit) = Group::run(&shared, &mut self.inbox).await;

        let mut group = Rc::into_inner(shared).expect("readers keep no reference").into_inner();
        self.was_active |= group.was_active;
        self.refuse_during(group.finish()).await??;
        self.clean_up(group, exit).await
    }

    /// Reads the files on another thread, and stores their content on this one.
    async fn load(&mut self) -> Result<Loaded, Exit> {
        let groups = self.groups.clone();
        let id = self.id;
        let mut files = self.files.clone();
        let mut machine = StateMachine::new(id, groups.value_bytes_max, self.rng.random(), self.rng.random());

        let data_dir = groups.data_dir.clone().unwrap_or_default();
        let shard = groups.shard_name(id);
        // The simulator has no other thread, so it cannot wait for room.
        let (sender, mut batches) = mpsc::channel(if groups.is_simulated() { Semaphore::MAX_PERMITS } else { 1 });
        let read = groups.blocking(move || {
            files.set_aside_lone_logs(&data_dir, &format!("logs of {shard}, because their snapshot is missing"))?;
            Ok((loading::read(&mut files, &sender)?, files))
        });

        let limit = groups.settings.memory.limit();
        let is_main_shard = groups.view.load().keyspaces.main_shard() == Some(id);
        let store = async move {
            while let Some(batch) = batches.recv().await {
                let mut budget = SLICE_BYTES;
                for piece in batch {
                    match piece {
                        Piece::Entry(entry) => apply_entry(&mut machine, &entry, &mut budget).await?,
                        piece => piece.apply(&mut machine)?,
                    }
                }
                if is_main_shard {
                    adjust_purging(limit);
                }
                yield_now().await;
            }
            Some(machine)
        };

        let (read, stored) = self.refuse_during(Box::pin(join(read, store))).await?;
        let (log, mut files) = read?;
        let evicts = groups.policy_of(id).eviction.evicts();
        let mut machine = stored.ok_or_else(|| damaged(&format!("a file of Raft group {id}")))?;
        let Some(mut log) = log else { return Ok(Loaded { log: Log::default(), was_repaired: false, files, machine }) };

        self.blocking(move || {
            if evicts {
                machine.store.stamp_by_version();
            }
            let was_repaired = loading::finish(&mut files, &mut log, &mut machine)?;
            Ok(Loaded { log, was_repaired, files, machine })
        })
        .await
    }

    /// Removes the files of a keyspace that no longer exists. Members that restart from older disks may abort the
    /// creation of a keyspace that has become active since. No user has asked to delete those keys, so their files are
    /// kept in `set-aside/`.
    async fn remove_dropped(&mut self) -> Result<(), Exit> {
        let is_kept = self.was_active && self.groups.view.load().rules.has_mark(Mark::Aborted, self.id.keyspace);
        let files = self.files.clone();
        let data_dir = if is_kept { self.groups.data_dir.clone() } else { None };
        let reason = format!("Raft group {}, because members with older disks have dropped its keyspace", self.id);

        let work = move || {
            if let Some(data_dir) = data_dir {
                files.set_aside(&data_dir, &reason)?;
            }
            files.remove_all()
        };
        self.blocking(work).await?;
        Err(Exit::Closed)
    }

    /// Changes the files as `exit` requires. Fails with [`Exit::Closed`] if the replica must not be loaded again.
    async fn clean_up(&mut self, group: Group, exit: Exit) -> Result<(), Exit> {
        let cause = match exit {
            Exit::Reset(Reset::Install(_, cause) | Reset::Removed(cause)) => cause,
            Exit::Reset(Reset::Superseded) => (!group.replica.is_empty()).then_some(SetAsideCause::Superseded),
            _ => None,
        };
        let set_aside = cause.map(|cause| group.describe_files(cause)).zip(self.groups.data_dir.clone());

        let Group { mut files, machine, snapshots, replica, .. } = group;
        let machine = machine.into_inner();
        let is_final = matches!(exit, Exit::Closed | Exit::Reset(Reset::Removed(_)));
        let last_block = replica.closing_block();
        let replica = replica.id();
        let download;
        (self.installed, download) = snapshots.transfers.downloaded.unzip();

        // The closure also frees the data, which can take long.
        let work = move || {
            if let Some((reason, data_dir)) = set_aside {
                files.set_aside(&data_dir, &reason)?;
            }

            match exit {
                Exit::Disk(error) => return Err(error),
                // The next `run_once` removes the files.
                Exit::Dropped => return Ok(()),
                Exit::Closed | Exit::Reset(Reset::Reload) => {
                    // The log is synced even if the last block cannot be written.
                    let appended = match last_block {
                        Some(block) => files.append(&block, false),
                        None => Ok(()),
                    };
                    let synced = files.sync();
                    return appended.and(synced);
                }
                Exit::Reset(Reset::Removed(_) | Reset::Superseded) => return files.remove_all(),
                Exit::Reset(Reset::Install(state, _)) => {
                    let new = download.expect("a replica installs only what it has downloaded");
                    files.install(new, &LogBlock { state, entries: Vec::new() })?;
                }
                Exit::Bootstrap(checkpoint) => {
                    let mut log = Log::new(checkpoint);
                    log.state = HardState { replica, term: log.applied.term, vote: 0, commit: 0 };
                    let mut machine = machine.expect("a replica starts a group only with its data");
                    replace_files(&mut files, &log, &mut machine)?;
                }
            }
            files.remove_marker(Marker::Repaired)
        };

        if let Err(exit) = self.blocking(work).await {
            self.installed = None;
            return Err(exit);
        }

        // Another thread has freed this thread's memory, and the next load must not come on top of it.
        purge_free_pages();
        if is_final { Err(Exit::Closed) } else { Ok(()) }
    }
}
