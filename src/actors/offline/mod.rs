//! Reads the data directory of a stopped node, or a folder in `set-aside/`, for `trellis-cli disk`. It starts no actor
//! and opens no socket. Every function blocks.

mod backup;
mod leaderless;
mod repair;
mod replica;
mod report;

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use self::backup::BackupPart;
use self::leaderless::Leaderless;
use self::replica::StoredReplica;
use crate::actors::ring;
use crate::actors::runtime::clock::Clock;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::wall::{WallOffset, format_time};
use crate::cluster::membership::{Member, Membership};
use crate::disk::damage::{Damage, DamagedFile};
use crate::disk::small_files::{CATALOG, JOINING, SmallFiles, WALL_TIME};
use crate::disk::{Directory, LOCK, NODE, OpenError, chunks, raft, set_aside, subdirectory};
use crate::protocol::catalog::Catalog;
use crate::protocol::history::Hash;
use crate::protocol::keyspace::Keyspaces;

/// What a directory says about its node. It is empty if the node record is damaged.
#[derive(Default)]
struct Context {
    path: PathBuf,
    /// No node runs on the directory, so no other replica will supply what it lacks.
    is_set_aside: bool,
    id: Option<NodeId>,
    membership: Membership,
    keyspaces: Arc<Keyspaces>,
    wall: WallOffset,
    /// Cluster time.
    now: UnixMs,
}

impl Context {
    fn me(&self) -> Option<&Member> {
        self.membership.member(self.id.as_ref()?)
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        self.membership.present().filter(|member| Some(&member.id) != self.id.as_ref())
    }

    fn time(&self, cluster_ms: UnixMs) -> String {
        format_time(self.wall.to_wall(cluster_ms))
    }
}

/// The contents of a directory, as far as they are intact. No node can start on it until this is dropped.
pub struct StoredData {
    context: Context,
    leaderless: Leaderless,
    replicas: Vec<StoredReplica>,
    catalog: Catalog,
    /// Damaged files that a node can do without: small files and chunks.
    dispensable: Vec<Damage>,
    _lock: Option<File>,
}

/// Locks a directory without creating its lock file. A directory without one is not in use.
fn lock(path: &Path, is_exclusive: bool) -> io::Result<Option<File>> {
    let file = match File::options().read(true).write(is_exclusive).open(path.join(LOCK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    match if is_exclusive { file.try_lock() } else { file.try_lock_shared() } {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("in use by another process; stop its node first")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Removes the directory from an error, because the caller names it.
fn without_place(error: OpenError) -> io::Error {
    match error {
        OpenError::Io { error, .. } => error,
        OpenError::Foreign { .. } => not_a_data_directory(),
        OpenError::Unreadable { name, why, .. } => io::Error::other(format!("{name}: {why}")),
        OpenError::Damaged { name, at, .. } => io::Error::other(Damage::new(&name, at).to_string()),
        OpenError::Locked(_) => io::Error::other(error),
    }
}

fn not_a_data_directory() -> io::Error {
    io::Error::other("not a Trellis data directory")
}

impl StoredData {
    /// Reads and verifies a directory, and changes nothing in it. Its data must fit in memory, except for offloaded
    /// values, which are copied to a temporary directory in `scratch`. Only [`Self::repair`] needs `is_exclusive`.
    ///
    /// # Errors
    /// The directory is in use, unreadable or not a node's. Damage is not an error.
    pub fn read(path: &Path, scratch: &Path, is_exclusive: bool) -> io::Result<Self> {
        std::fs::read_dir(path)?;
        let lock = lock(path, is_exclusive)?;
        let mut directory = Directory::inspect(subdirectory(path.to_owned())).map_err(without_place)?;

        let raft_files = subdirectory(path.join(raft::DIRECTORY));
        let mut groups = raft::stored_groups(&*raft_files)?;
        groups.sort();
        groups.dedup();

        let is_set_aside = lock.is_none() && path.join(set_aside::REASON).exists();
        let mut context = Context { path: path.to_owned(), is_set_aside, ..Context::default() };
        if let Some(record) = &directory.node {
            context.id = record.id.parse().ok();
            context.membership = ring::read_membership(&record.membership).map_err(io::Error::other)?;
            context.keyspaces =
                ring::decode_tables(&directory.node_extension).map_err(io::Error::other)?.1.keyspaces().into();
        } else if groups.is_empty() && directory.data_files()?.is_empty() {
            return Err(not_a_data_directory());
        } else {
            directory.damage.node.get_or_insert(Damage::new(NODE, 0));
        }

        let small_files = SmallFiles::new(path);
        let mut dispensable = Vec::new();
        let mut note_damage = |name: &str, error| match without_place(error) {
            error if error.kind() == io::ErrorKind::InvalidData => {
                dispensable.push(Damage::new(&format!("{}/{name}", raft::DIRECTORY), 0));
                Ok(())
            }
            error => Err(error),
        };

        let mut catalog = Catalog::default();
        small_files.read_catalog().map(|read| catalog = read).or_else(|error| note_damage(CATALOG, error))?;
        let wall = small_files.read_wall_time().map(|time| context.wall = time.wall.offset);
        wall.or_else(|error| note_damage(WALL_TIME, error))?;
        small_files.read_joining().map(drop).or_else(|error| note_damage(JOINING, error))?;
        context.now = context.wall.to_cluster(Clock::os().unix_ms());
        dispensable.extend(damaged_chunks(path)?);

        let leaderless = Leaderless::read(directory, &context, scratch)?;
        let mut replicas = Vec::new();
        for group in groups {
            replicas.extend(StoredReplica::read(&raft_files, group, &context)?);
        }
        Ok(Self { context, leaderless, replicas, catalog, dispensable, _lock: lock })
    }

    /// One line for each damaged place.
    pub fn damage(&self) -> Vec<String> {
        let replicas = self.replicas.iter().flat_map(StoredReplica::damage);
        let all = self.leaderless.damage().chain(replicas).chain(&self.dispensable);
        all.map(Damage::to_string).collect()
    }
}

fn damaged_chunks(path: &Path) -> io::Result<Vec<Damage>> {
    let files = subdirectory(path.join(chunks::DIRECTORY));
    let mut damaged = Vec::new();
    for name in files.names()? {
        if let Ok(hash) = name.parse::<Hash>()
            && Hash::of(DamagedFile::read(&*files, &name)?.bytes()) != hash
        {
            damaged.push(Damage::new(&format!("{}/{name}", chunks::DIRECTORY), 0));
        }
    }
    Ok(damaged)
}
