//! Queries that list jobs and routes from the indexes of their replicas.

use serde::{Deserialize, Serialize};

use super::job::{Job, State};
use crate::base::hlc::UnixMs;

/// Maximum entries per page.
pub(crate) const PAGE_MAX: usize = 1_000;

/// A record's place in a listing. A route has only an ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) trigger_ms: UnixMs,
    pub(crate) id: String,
    pub(crate) collection: String,
}

/// Selects jobs. The default selects all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Filter {
    pub(crate) collection: Option<String>,
    pub(crate) state: Option<State>,
    /// Inclusive bounds of the trigger time.
    pub(crate) from: UnixMs,
    pub(crate) to: Option<UnixMs>,
}

impl Filter {
    /// Checks the fields that can change after a job was listed.
    pub(crate) fn matches(&self, job: &Job) -> bool {
        self.state.is_none_or(|state| state == job.state)
            && (self.from..=self.to.unwrap_or(UnixMs::MAX)).contains(&job.trigger_ms)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Subject {
    Jobs(Filter),
    Routes,
    /// Positions have the partition in place of the time, so that a listing finds a job that is rescheduled meanwhile.
    AllJobs,
    /// The records of blobs, chunks and uploads, by name.
    Blobs,
}

/// Requests the first `limit` positions that follow `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(crate) subject: Subject,
    pub(crate) after: Position,
    pub(crate) limit: usize,
}
