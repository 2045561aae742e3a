//! Operations on the scheduler's records. The key's coordinator evaluates each one atomically.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::hook::HOOKS_MAX;
use super::job::{AttemptResult, Header, Job, Next, State};
use super::route::Route;
use crate::base::hlc::{UnixMs, Version};
use crate::base::op::{Op, OpKind};
use crate::protocol::blob::{References, UploadId};
use crate::protocol::hook::{Hook, HookTable};
use crate::protocol::record::{decode, encode};

/// The operand of [`OpKind::System`]. Variants are encoded by position, so only append.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SystemOp {
    Get,
    PutRoute(Box<Route>),
    /// Returns the route.
    DeleteRoute,
    /// Sets `created` unless the job has it already, as one from a backup does. Returns `(created, due_ms)`. If an
    /// identical job exists, keeps it and returns `(created, due_ms, job)`.
    PutJob(Box<Job>),
    CancelJob,
    /// Returns the job if it was dead.
    RetryJob,
    /// Returns the job if it was claimed. It must still belong to `route`.
    Claim {
        token: u64,
        route: String,
    },
    Renew {
        token: u64,
    },
    Finish {
        token: u64,
        result: AttemptResult,
        next: Next,
    },
    /// Sets or removes a hook, and returns the new table.
    SetHook {
        id: String,
        hook: Option<Hook>,
    },
    /// Stores an encoded hook table unless a later revision is present.
    CopyHooks(Bytes),
    /// Deletes a user's key if it still has this version. Hooks do not report the deletion.
    DeleteTransient(Version),
    /// Stores a job or route from a backup, unless it has expired.
    Restore {
        record: Bytes,
        expires_at: Option<UnixMs>,
        replace: bool,
    },
    /// Returns the version of a user's key if it has this value.
    VersionOf(Bytes),
    /// Replaces or deletes a record whose XXH3 is `old`. It also succeeds if the record is already `new`.
    Swap {
        old: Option<u128>,
        new: Option<Bytes>,
    },
    /// Adds an upload to the references of a chunk or blob, or removes it.
    SetReference {
        upload: UploadId,
        is_present: bool,
    },
}

/// The reply to a [`SystemOp`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SystemReply {
    /// The job, route or hook existed before the operation.
    pub(crate) existed: bool,
    /// The job had been claimed for an attempt.
    pub(crate) was_running: bool,
    pub(crate) changed: bool,
    /// The encoded record, for operations that return it.
    pub(crate) record: Option<Bytes>,
}

impl SystemReply {
    /// The stored job, if [`SystemOp::PutJob`] left it unchanged.
    pub(crate) fn unchanged_job(&self) -> Option<Job> {
        decode::<(Version, UnixMs, Job)>(self.record.as_deref()?).map(|(.., job)| job)
    }
}

/// The change that an operation makes to its key.
pub(crate) enum Effect {
    /// Stores a record with an optional expiry time.
    Put(Vec<u8>, Option<UnixMs>),
    Delete,
}

impl Effect {
    fn put_job(job: &Job, now: UnixMs) -> Self {
        if job.expires_at().is_some_and(|at| at <= now) {
            Self::Delete
        } else {
            Self::Put(encode(job), job.expires_at())
        }
    }
}

impl SystemOp {
    pub(crate) fn on(&self, key: Bytes) -> Op {
        Op {
            key,
            act: OpKind::System { writes: !matches!(self, Self::Get | Self::VersionOf(_)) },
            value: encode(self).into(),
        }
    }

    /// Returns true if the operation is refused when memory is full. Stored jobs must be able to run and end.
    pub(crate) fn needs_memory(&self) -> bool {
        matches!(
            self,
            Self::PutJob(_)
                | Self::Restore { .. }
                | Self::Swap { old: None, .. }
                | Self::SetReference { is_present: true, .. }
        )
    }

    /// Evaluates the operation against the key's value and version. `next_version` is unique to this write.
    pub(crate) fn evaluate(
        self,
        stored: Option<(&[u8], Version)>,
        next_version: Version,
        now: UnixMs,
    ) -> (Option<Effect>, SystemReply) {
        let (value, version) = stored.unzip();
        let mut reply = SystemReply { existed: value.is_some(), ..SystemReply::default() };
        if matches!(self, Self::PutJob(_) | Self::CancelJob) {
            reply.was_running = value.and_then(decode::<Header<'_>>).is_some_and(|job| job.state == State::Running);
        }

        let effect = match self {
            Self::CancelJob if injected_bug!(IgnoredCancel) => None,
            Self::DeleteTransient(_) if injected_bug!(KeptTransient) => None,
            Self::DeleteTransient(_) if injected_bug!(UnversionedTransient) => Some(Effect::Delete),
            Self::Get => {
                reply.record = value.map(Bytes::copy_from_slice);
                None
            }
            Self::PutRoute(route) => Some(Effect::Put(encode(&route), None)),
            Self::DeleteRoute => {
                reply.record = value.map(Bytes::copy_from_slice);
                value.map(|_| Effect::Delete)
            }
            Self::CancelJob => value.map(|_| Effect::Delete),
            Self::PutJob(job) => Some(put_job(value, *job, next_version, now, &mut reply)),
            Self::RetryJob => update(value, now, |job| {
                reply.record = job.retry(now).then(|| encode(job).into());
                reply.record.is_some()
            }),
            Self::Claim { token, route } => update(value, now, |job| {
                let changed = job.route == route && job.claim(token, now);
                reply.record = job.is_claimed_by(token).then(|| encode(job).into());
                changed
            }),
            Self::Renew { token } => update(value, now, |job| job.renew(token, now)),
            Self::Finish { token, result, next } => update(value, now, |job| job.finish(token, result, next, now)),
            Self::SetHook { id, hook } => {
                let mut table: HookTable = value.and_then(decode).unwrap_or_default();
                reply.existed = table.hooks.remove(&id).is_some();
                table.hooks.extend(hook.map(|hook| (id, hook)));
                table.revision = next_version.max(table.revision.successor());
                reply.record = (table.hooks.len() <= HOOKS_MAX).then(|| encode(&table).into());
                reply.record.as_ref().map(|table| Effect::Put(table.to_vec(), None))
            }
            Self::Restore { record, expires_at, replace } => {
                let is_stored = (replace || value.is_none()) && expires_at.is_none_or(|at| at > now);
                is_stored.then(|| Effect::Put(record.into(), expires_at))
            }
            Self::VersionOf(expected) => {
                reply.record = version.filter(|_| value == Some(&expected[..])).map(|found| encode(&found).into());
                None
            }
            Self::CopyHooks(table) => {
                let revision = decode::<Version>;
                (revision(&table) > value.and_then(revision)).then(|| Effect::Put(table.to_vec(), None))
            }
            Self::Swap { old, new } => swap(value, old, new),
            Self::SetReference { upload, is_present } => set_reference(value, upload, is_present),
            Self::DeleteTransient(delivered) => (version == Some(delivered)).then_some(Effect::Delete),
        };

        reply.changed = effect.is_some();
        (effect, reply)
    }
}

fn put_job(value: Option<&[u8]>, mut job: Job, version: Version, now: UnixMs, reply: &mut SystemReply) -> Effect {
    if job.created == Version::ZERO {
        if let Some(stored) = value.and_then(decode::<Job>).filter(|stored| stored.is_same_as(&job)) {
            reply.was_running = false;
            reply.record = Some(encode(&(stored.created, stored.due_ms, &stored)).into());
            // It is written again, because the earlier write may not have reached a quorum.
            return Effect::put_job(&stored, now);
        }
        // A job created with a time in the past is not overdue yet.
        job.created = version;
        job.due_ms = job.due_ms.max(now);
    }
    reply.record = Some(encode(&(job.created, job.due_ms)).into());
    Effect::put_job(&job, now)
}

fn swap(value: Option<&[u8]>, old: Option<u128>, new: Option<Bytes>) -> Option<Effect> {
    if value.map(xxhash_rust::xxh3::xxh3_128) != old && value != new.as_deref() {
        return None;
    }
    new.map(|new| Effect::Put(new.into(), None)).or(value.map(|_| Effect::Delete))
}

/// Writes even an unchanged set, because an earlier attempt may not have reached a quorum.
fn set_reference(value: Option<&[u8]>, upload: UploadId, is_present: bool) -> Option<Effect> {
    let mut uploads: References = value.and_then(decode).unwrap_or_default();
    uploads.remove(&upload);
    if is_present {
        uploads.insert(upload);
    }
    if uploads.is_empty() { value.map(|_| Effect::Delete) } else { Some(Effect::Put(encode(&uploads), None)) }
}

fn update(value: Option<&[u8]>, now: UnixMs, transition: impl FnOnce(&mut Job) -> bool) -> Option<Effect> {
    let mut job = decode(value?)?;
    transition(&mut job).then(|| Effect::put_job(&job, now))
}
