//! Serves the requests that save and restore routes, jobs, hooks and strong data.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use super::records::{HookError, Records};
use crate::actors::connection::handles::Handles;
use crate::base::error::{self, OwnedError};
use crate::base::formats::Formats;
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, Wire};
use crate::base::slot::Slot;
use crate::base::system_key::{self, Kind};
use crate::jobs::hook;
use crate::jobs::job::{self, Job};
use crate::jobs::list::{PAGE_MAX, Position, Query, Subject};
use crate::jobs::op::SystemOp;
use crate::jobs::route::{self, Route};
use crate::protocol::backup::{Page, Record, Request, Section, Shard, ShardTask};
use crate::protocol::base64;
use crate::protocol::hook::Hook;
use crate::protocol::record::{decode, encode};
use crate::protocol::strong::call::Task;

/// Transient keys that a restore looks up concurrently.
const LOOKUPS_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("unreadable record or cursor; use the release that wrote the backup")]
    Unreadable,
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Record(#[from] OwnedError),
    #[error(transparent)]
    Hook(#[from] HookError),
}

impl Handles {
    /// Returns an HTTP status and a JSON body. The caller must have checked that the user is an admin.
    pub(crate) async fn backup(&self, request: Request) -> (u16, Json) {
        let result = match request {
            Request::Read(section, cursor) => match read(Records(self), section, cursor).await {
                // A cluster without records can be saved without a quorum.
                Err(BackupError::Record(_)) if !self.view.load().formats().get().contains(Formats::V4) => {
                    Ok(Page::default().to_json())
                }
                page => page.map(|page| page.to_json()),
            },
            Request::Shard(shard, task) => call_shard(self, &shard, task).await,
            Request::Write { records, replace } => {
                write(Records(self), records, replace).await.map(|stored| json!({ "stored": stored }))
            }
        };

        match result {
            Ok(body) => (200, body),
            Err(error) => {
                let status = match error {
                    BackupError::Record(_) | BackupError::Hook(HookError::Request(_)) => 503,
                    BackupError::Refused(_) => 409,
                    _ => 400,
                };
                (status, json!({ "error": { "message": error.to_string() } }))
            }
        }
    }
}

async fn call_shard(handles: &Handles, shard: &Shard, task: ShardTask) -> Result<Json, BackupError> {
    let group =
        handles.view.load().keyspaces.named(&shard.keyspace).and_then(|rule| rule.groups().nth(shard.number.into()));
    let group = group.ok_or_else(|| BackupError::Refused("the keyspace was dropped".into()))?;
    match handles.call_group(group, Task::Backup(task)).await {
        Ok(replies) => Ok(match replies.decode(Wire::Resp3).and_then(|replies| replies.kind(0)) {
            Some(ReplyKind::Int(stored)) => json!({ "stored": stored }),
            _ => json!({ "page": base64::encode(&replies.bytes), "wall_offset_ms": handles.clock.wall_offset() }),
        }),
        Err(error) => Err(match error.get().kind {
            error::Kind::Command("ERR") | error::Kind::OutOfMemory => {
                BackupError::Refused(error.to_string().trim_start_matches("ERR ").into())
            }
            _ => error.into(),
        }),
    }
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BackupError> {
    decode(bytes).ok_or(BackupError::Unreadable)
}

async fn read(records: Records<'_>, section: Section, cursor: Option<Bytes>) -> Result<Page, BackupError> {
    let after = cursor.as_deref().map(parse).transpose()?.unwrap_or_default();
    let query = |subject| Query { subject, after, limit: PAGE_MAX };
    match section {
        Section::Routes => list::<Route>(records, query(Subject::Routes), |at| route::key(&at.id)).await,
        Section::Jobs => list::<Job>(records, query(Subject::AllJobs), |at| job::key(&at.collection, &at.id)).await,
        Section::Keyspaces | Section::Shards | Section::Blobs => Err(BackupError::Unreadable),
        Section::Hooks => {
            let record = |(id, hook): (String, Hook)| {
                (system_key::new(Kind::Hooks, Slot(0), id.as_bytes()), encode(&hook).into())
            };
            Ok(Page { records: records.hooks().await?.hooks.into_iter().map(record).collect(), cursor: None })
        }
    }
}

async fn list<T: Serialize + DeserializeOwned>(
    records: Records<'_>,
    query: Query,
    key: fn(&Position) -> Bytes,
) -> Result<Page, BackupError> {
    let page = records.list::<T>(query, key).await?;
    Ok(Page {
        records: page.records.iter().map(|(position, record)| (key(position), encode(record).into())).collect(),
        cursor: page.next.map(|position| encode(&position).into()),
    })
}

/// Returns the number of records stored.
async fn write(records: Records<'_>, saved: Vec<Record>, replace: bool) -> Result<usize, BackupError> {
    let (hooks, others): (Vec<_>, Vec<_>) =
        saved.into_iter().partition(|(key, _)| Section::of(key) == Some(Section::Hooks));
    let ops = stream::iter(others).map(|record| restore_op(records, record, replace));
    let ops: Vec<Op> = ops.buffered(LOOKUPS_MAX).try_collect().await?;
    let mut stored = 0;
    for reply in records.execute_all(&ops).await {
        stored += usize::from(reply?.changed);
    }
    for (key, value) in hooks {
        let id = system_key::name(Kind::Hooks, &key)
            .and_then(|id| str::from_utf8(id).ok())
            .ok_or(BackupError::Unreadable)?;
        let kept = records.hooks().await?.hooks.remove(id).filter(|_| !replace);
        stored += usize::from(kept.is_none());
        // Setting a kept hook again completes an interrupted restore.
        records.set_hook(id, kept.or(Some(parse(&value)?))).await?;
    }
    Ok(stored)
}

async fn restore_op(records: Records<'_>, (key, value): Record, replace: bool) -> Result<Op, BackupError> {
    let (record, expires_at) = match Section::of(&key) {
        Some(Section::Routes) => (encode(&parse::<Route>(&value)?), None),
        Some(Section::Jobs) => {
            let mut job: Job = parse(&value)?;
            // A restored key has a new version, which its event needs in order to delete it.
            if let Some((transient_key, _)) = job.transient.take()
                && let Some(value) = hook::event_value(&job.payload)
                && let Some(found) = records.execute(transient_key.clone(), &SystemOp::VersionOf(value)).await?.record
            {
                job.transient = Some((transient_key, parse(&found)?));
            }
            (encode(&job), job.expires_at())
        }
        Some(Section::Hooks | Section::Keyspaces | Section::Shards | Section::Blobs) | None => {
            return Err(BackupError::Unreadable);
        }
    };
    Ok(SystemOp::Restore { record: record.into(), expires_at, replace }.on(key))
}
