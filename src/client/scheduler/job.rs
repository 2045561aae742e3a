//! Creates, reads, lists and cancels jobs.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value as Json, json};

use super::{Page, duration_json, invalid};
use crate::client::{Client, Result};

/// A job to store. It gets a random ID when it is built, so storing it twice leaves one job.
#[derive(Clone, Debug, Serialize)]
#[must_use]
pub struct NewJob {
    #[serde(flatten)]
    fields: Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<Box<RawValue>>,
}

impl NewJob {
    /// A job that is delivered to `route` at a time in Unix milliseconds, or at once if that is in the past.
    pub fn at(route: &str, unix_ms: u64) -> Self {
        Self::new(json!({ "route": route, "trigger_ms": unix_ms }))
    }

    /// A job that is delivered to `route` this long after a node receives it.
    pub fn after(route: &str, delay: Duration) -> Self {
        Self::new(json!({ "route": route, "delay": duration_json(delay) }))
    }

    /// A recurring job. `expression` has five fields, or six with leading seconds. `timezone` is an IANA name.
    pub fn cron(route: &str, expression: &str, timezone: &str) -> Self {
        Self::new(json!({ "route": route, "cron": expression, "timezone": timezone }))
    }

    fn new(fields: Json) -> Self {
        Self { fields, meta: None }.id(&uuid::Uuid::new_v4().to_string())
    }

    /// Replaces the random ID.
    pub fn id(mut self, id: &str) -> Self {
        self.fields["id"] = id.into();
        self
    }

    /// Sets what a cron job does with missed occurrences.
    pub fn missed(mut self, missed: Missed) -> Self {
        self.fields["missed"] = json!(missed);
        self
    }

    /// Sets the body to deliver, which may be up to 256 KiB of JSON.
    ///
    /// # Errors
    /// The value cannot be serialized as JSON.
    pub fn meta(self, meta: &(impl Serialize + ?Sized)) -> Result<Self> {
        Ok(Self { meta: Some(to_raw_value(meta).map_err(invalid)?), ..self })
    }
}

/// What a cron job does with occurrences that could not start on time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Missed {
    /// Deliver the first of them. This is the default.
    Once,
    /// Deliver each of them, in order.
    All,
    /// Deliver none that is over a minute late.
    Skip,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobState {
    /// Waiting for its time or for a retry.
    Scheduled,
    /// An attempt is in progress.
    Running,
    /// Delivered.
    Done,
    /// Given up after failed attempts.
    Dead,
}

/// A stored job. Times are Unix milliseconds.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// The collection that holds the job.
    pub collection: String,
    /// Unique within the collection.
    pub id: String,
    /// The ID of the route that delivers it.
    pub route: String,
    /// The JSON body, exactly as it is delivered.
    pub meta: Option<Box<RawValue>>,
    /// The current state.
    pub state: JobState,
    /// The scheduled time of the current occurrence.
    pub trigger_ms: u64,
    /// When the next attempt is due, if one is scheduled.
    pub next_attempt_ms: Option<u64>,
    /// The expression of a cron job.
    pub cron: Option<String>,
    /// The time zone of a cron job.
    pub timezone: Option<String>,
    /// What a cron job does with missed occurrences.
    pub missed: Option<Missed>,
    /// The `webhook-id` that all attempts of the current occurrence share.
    pub delivery_id: String,
    /// The latest attempts, oldest first.
    pub attempts: Vec<Attempt>,
}

/// One attempt to deliver a job. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Attempt {
    /// The scheduled time of the occurrence.
    pub trigger_ms: u64,
    /// When the attempt started.
    pub started_ms: u64,
    /// `None` while the attempt runs, or if it was interrupted.
    pub duration_ms: Option<u64>,
    /// The HTTP status, if there was a response.
    pub status: Option<u16>,
    /// Why the attempt failed.
    pub error: Option<String>,
}

/// The result of storing a job.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct StoredJob {
    /// The job's ID.
    pub id: String,
    /// The first occurrence, in Unix milliseconds.
    pub trigger_ms: u64,
    /// Whether a job with this ID existed, possibly from an interrupted attempt of the same call.
    pub replaced: bool,
    /// Whether an attempt of the replaced job had already started.
    pub running: bool,
    /// Whether an identical job already existed and was not changed.
    #[serde(default)]
    pub unchanged: bool,
}

/// The result of cancelling a job.
#[derive(Clone, Debug, Copy, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Cancelled {
    /// Whether an attempt had already started. That attempt may still be delivered.
    pub running: bool,
}

/// Selects jobs to list. The default selects all.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct JobFilter(Json);

impl JobFilter {
    /// Selects jobs in this state.
    pub fn state(mut self, state: JobState) -> Self {
        self.0["state"] = json!(state);
        self
    }

    /// Selects jobs scheduled at or after this time.
    pub fn since(mut self, unix_ms: u64) -> Self {
        self.0["from"] = unix_ms.into();
        self
    }

    /// Selects jobs scheduled at or before this time.
    pub fn until(mut self, unix_ms: u64) -> Self {
        self.0["to"] = unix_ms.into();
        self
    }

    /// Sets the maximum number of jobs in a page.
    pub fn limit(mut self, limit: usize) -> Self {
        self.0["limit"] = limit.into();
        self
    }
}

impl Client {
    /// Stores a job, replacing any with the same ID. A job that was already delivered is then delivered again, with a
    /// new delivery ID. This also applies when the call is retried after a broken connection.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn put_job(&self, collection: &str, job: &NewJob) -> Result<StoredJob> {
        self.send_json("POST", &["jobs", collection], job).await
    }

    /// Like [`Client::put_job`] for up to 10,000 jobs. The results are in the same order.
    ///
    /// # Errors
    /// If any job is invalid, none is stored. After other errors some may be stored: send the same jobs again.
    pub async fn put_jobs(&self, collection: &str, jobs: &[NewJob]) -> Result<Vec<StoredJob>> {
        Ok(self.send_json::<Page<_>>("POST", &["jobs", collection], jobs).await?.items)
    }

    /// Returns a job, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn get_job(&self, collection: &str, id: &str) -> Result<Option<Job>> {
        self.call_path("GET", &["jobs", collection, id]).await?.optional()
    }

    /// Returns a page of a collection's jobs. `cursor` is `None` for the first page.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn list_jobs(&self, collection: &str, filter: &JobFilter, cursor: Option<&str>) -> Result<Page<Job>> {
        let mut query = filter.0.clone();
        query["cursor"] = cursor.into();
        self.list_page(&["jobs", collection], query).await
    }

    /// Deletes a job, so that no further attempt starts. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`](crate::client::Error) if the request is refused or fails.
    pub async fn cancel_job(&self, collection: &str, id: &str) -> Result<Option<Cancelled>> {
        self.call_path("DELETE", &["jobs", collection, id]).await?.optional()
    }

    /// Schedules a dead job again, under the same delivery ID.
    ///
    /// # Errors
    /// The job does not exist or is not dead, or the request fails.
    pub async fn retry_job(&self, collection: &str, id: &str) -> Result<Job> {
        self.call_path("POST", &["jobs", collection, id, "retry"]).await?.parse()
    }
}
