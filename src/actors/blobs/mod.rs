//! The blob service, independent of the protocol (ADR 0031). Callers check permissions.

mod download;
mod records;
mod repair;
mod replicas;
mod requests;
mod sweep;
mod upload;
mod upload_id;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

pub(crate) use self::repair::ClusterChunks;
use crate::actors::connection::handles::Handles;
use crate::actors::ring::SetBlobState;
use crate::actors::runtime::blob_state::{BlobState, TransferPermits};
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::wait::Backoff;
use crate::actors::scheduler::records::Records;
use crate::base::user::User;
use crate::jobs::list::PAGE_MAX;
pub use crate::protocol::blob::UploadId;
use crate::protocol::blob::{Name, State};
pub use crate::protocol::history::Hash;

/// Maximum size of a blob.
pub const BLOB_BYTES_MAX: u64 = 16 << 30;
/// Maximum wait for a permit, or for the next bytes of an upload.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Attempts of a step that fails transiently. Together they outlast a failover.
const ATTEMPTS_MAX: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A failed blob request. Only after `Unavailable` may the blob have been stored or deleted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BlobError {
    #[error("no such blob")]
    NotFound,
    #[error("no such upload; it may have ended or expired")]
    UnknownUpload,
    #[error("the upload continues at offset {0}")]
    WrongOffset(u64),
    #[error("another request changed the upload")]
    Conflict,
    #[error("the content does not have the expected SHA-256")]
    HashMismatch,
    #[error("a blob can have at most {BLOB_BYTES_MAX} bytes")]
    TooLarge,
    #[error("no space left for the blob")]
    NoSpace,
    #[error("too many blob transfers are in progress")]
    Busy,
    #[error("the upload was interrupted: {0}")]
    Interrupted(String),
    #[error("blobs are unavailable: {0}")]
    Unsupported(String),
    #[error("{0}")]
    Unavailable(String),
}

impl From<std::io::Error> for BlobError {
    fn from(error: std::io::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

type Result<T> = std::result::Result<T, BlobError>;

/// Access to the cluster's blobs from any thread.
#[derive(Clone)]
pub struct Blobs {
    handles: Arc<Handles>,
    pub(super) state: Arc<BlobState>,
    /// If set, only this user's uploads are accessible.
    user: Option<Arc<User>>,
}

/// Enables the service and starts its background task.
pub(crate) fn start(handles: &Handles, state: Arc<BlobState>) -> tokio::task::JoinHandle<()> {
    handles.ring.do_send(SetBlobState(handles.services().blobs.get_or_init(|| state).clone()));
    spawn(handles.blobs().maintain())
}

impl Handles {
    #[doc(hidden)]
    pub fn blobs(&self) -> Blobs {
        let state = self.services().blobs.get().expect("set before the node serves").clone();
        Blobs { handles: Arc::new(self.clone()), state, user: None }
    }
}

impl Blobs {
    /// Acts for a client. `user` is `None` if authentication is disabled.
    pub(crate) fn for_user(self, user: Option<Arc<User>>) -> Self {
        Self { user, ..self }
    }

    /// Returns the size of a blob.
    pub async fn stat(&self, hash: Hash) -> Result<Option<u64>> {
        Ok(self.manifest(hash).await?.map(|manifest| manifest.size()))
    }

    /// Returns hashes and sizes in hash order, and a cursor if more may follow.
    pub async fn list(&self, after: Option<Hash>, limit: usize) -> Result<(Vec<(Hash, u64)>, Option<Hash>)> {
        let limit = limit.clamp(1, PAGE_MAX);
        let positions = Records(&self.handles).positions(&records::query(after.map(Name::Blob), limit + 1)).await?;
        let mut page = Vec::new();
        let mut last = None;
        for (n, position) in positions.iter().enumerate() {
            let Some(Name::Blob(hash)) = Name::parse(&position.id) else { break };
            if n == limit {
                return Ok((page, last));
            }
            page.extend(self.stat(hash).await?.map(|size| (hash, size)));
            last = Some(hash);
        }
        Ok((page, None))
    }

    /// Deletes a blob and returns whether it existed.
    pub async fn delete(&self, hash: Hash) -> Result<bool> {
        let existed = self.discard_manifests(hash, None).await?;
        self.request_sweeps().await;
        Ok(existed)
    }

    /// Discards all uploads of a blob, or those that `successor` replaces. Returns true if one was finished.
    async fn discard_manifests(&self, hash: Hash, successor: Option<UploadId>) -> Result<bool> {
        let mut existed = false;
        for id in
            self.references(Name::Blob(hash)).await?.into_iter().filter(|id| successor.is_none_or(|kept| *id < kept))
        {
            let Some(upload) = self.upload(id).await? else { continue };
            // The successor may have been deleted before this upload finished.
            if let Some(kept) = successor
                && self.upload(kept).await?.is_none_or(|kept| kept.state == State::Discarded)
            {
                break;
            }
            existed |= upload.state == State::Finished(hash);
            if [State::Finished(hash), State::Discarded].contains(&upload.state) {
                self.discard(id, &upload).await?;
            }
        }
        Ok(existed)
    }
}

async fn admit(permits: &TransferPermits) -> Result<OwnedSemaphorePermit> {
    tokio::time::timeout(WAIT_MAX, permits.take()).await.ok().flatten().ok_or(BlobError::Busy)
}

/// Repeats an idempotent step while replicas are unavailable.
async fn retry<T, F: Future<Output = Result<T>>>(step: impl Fn() -> F) -> Result<T> {
    let mut backoff = Backoff::new(ATTEMPTS_MAX, |retries| RETRY_DELAY * (retries + 1));
    loop {
        let result = Box::pin(step()).await;
        if !matches!(result, Err(BlobError::Unavailable(_))) || !backoff.wait().await {
            return result;
        }
    }
}
