//! Reads and changes the records of blobs, chunks and uploads at `quorum`.

use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_128;

use super::{ATTEMPTS_MAX, BlobError, Blobs, Hash, Result, retry};
use crate::actors::scheduler::records::Records;
use crate::base::error::{Kind, OwnedError, Reason};
use crate::jobs::list::{Position, Query, Subject};
use crate::jobs::op::{SystemOp, SystemReply};
use crate::protocol::blob::{Name, References, State, Upload, UploadId};
use crate::protocol::record::{decode, encode};

impl From<OwnedError> for BlobError {
    fn from(error: OwnedError) -> Self {
        let is_full = error.get().kind == Kind::OutOfMemory || error.reason == Reason::DiskFull;
        if is_full { Self::NoSpace } else { Self::Unavailable(error.to_string()) }
    }
}

pub(super) fn query(after: Option<Name>, limit: usize) -> Query {
    let after = Position { id: after.map(Name::text).unwrap_or_default(), ..Position::default() };
    Query { subject: Subject::Blobs, after, limit }
}

impl Blobs {
    async fn execute(&self, name: Name, op: &SystemOp) -> Result<SystemReply> {
        retry(|| async { Ok(Records(&self.handles).execute(name.key(), op).await?) }).await
    }

    async fn record<T: DeserializeOwned>(&self, name: Name) -> Result<Option<T>> {
        let unreadable = || BlobError::Unsupported("unreadable record; upgrade every member".into());
        self.execute(name, &SystemOp::Get)
            .await?
            .record
            .map(|record| decode(&record).ok_or_else(unreadable))
            .transpose()
    }

    pub(super) async fn upload(&self, id: UploadId) -> Result<Option<Upload>> {
        self.record(Name::Upload(id)).await
    }

    pub(super) async fn references(&self, name: Name) -> Result<References> {
        Ok(self.record(name).await?.unwrap_or_default())
    }

    pub(super) async fn set_reference(&self, name: Name, upload: UploadId, is_present: bool) -> Result<()> {
        self.execute(name, &SystemOp::SetReference { upload, is_present }).await.map(drop)
    }

    /// Replaces the record of an upload if it is still `old`.
    pub(super) async fn swap(&self, id: UploadId, old: Option<&Upload>, new: Option<&Upload>) -> Result<()> {
        let op = SystemOp::Swap { old: old.map(|old| xxh3_128(&encode(old))), new: new.map(|new| encode(new).into()) };
        match self.execute(Name::Upload(id), &op).await? {
            SystemReply { changed: true, .. } => Ok(()),
            SystemReply { existed: true, .. } => Err(BlobError::Conflict),
            _ => Err(BlobError::UnknownUpload),
        }
    }

    /// Removes an upload unless it has changed. The next sweeps free its chunks.
    pub(super) async fn discard(&self, id: UploadId, upload: &Upload) -> Result<()> {
        let discarded = Upload { state: State::Discarded, chunks: Vec::new() };
        let steps = async {
            self.swap(id, Some(upload), Some(&discarded)).await?;
            self.swap(id, Some(&discarded), None).await
        };
        match steps.await {
            Err(BlobError::UnknownUpload) => Ok(()),
            result => result,
        }
    }

    /// Finds a finished upload of a blob.
    pub(super) async fn manifest(&self, hash: Hash) -> Result<Option<Upload>> {
        let mut examined = References::new();
        // An upload with a higher ID can replace the manifest between the reads.
        for _ in 0..ATTEMPTS_MAX {
            let uploads = self.references(Name::Blob(hash)).await?;
            if uploads.is_subset(&examined) {
                return Ok(None);
            }
            for id in &uploads {
                if let Some(upload) = self.upload(*id).await?.filter(|upload| upload.state == State::Finished(hash)) {
                    return Ok(Some(upload));
                }
            }
            examined = uploads;
        }
        Err(BlobError::Busy)
    }
}
