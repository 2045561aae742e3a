//! The part of the source's data that a migration copies.

/// Which of the source's data is copied.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    /// The only database to copy.
    pub(super) database: Option<u64>,
    /// The cluster may hold keys from elsewhere.
    pub(super) is_merge: bool,
    /// The source is a Redis Cluster, and whether only the addressed shard is copied.
    pub(super) is_cluster: bool,
    pub(super) is_one_shard: bool,
}

impl Scope {
    pub(super) fn includes(self, database: u64) -> bool {
        self.database.is_none_or(|only| only == database)
    }
}
