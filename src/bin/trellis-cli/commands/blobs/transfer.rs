//! Finds and verifies blobs, for the `blob` commands and for backups.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use ring::digest::{Context, SHA256};

use trellis::client::blob::{Blob, BlobHash, TransferError};

use crate::connection::cluster::Cluster;
use crate::failure::{Failure, file_error};

const HASH_BUFFER_BYTES: usize = 1 << 20;

/// The SHA-256 and size of the content seen so far.
pub(crate) struct Checksum {
    digest: Context,
    pub(super) size: u64,
}

impl Checksum {
    pub(crate) fn new() -> Self {
        Self { digest: Context::new(&SHA256), size: 0 }
    }

    pub(super) async fn of_file(path: &Path) -> Result<Self, Failure> {
        let mut file = File::open(path).map_err(|error| file_error(path, error))?;
        let hashed = tokio::task::spawn_blocking(move || {
            let mut checksum = Self::new();
            let mut buffer = vec![0; HASH_BUFFER_BYTES];
            while let read @ 1.. = file.read(&mut buffer)? {
                checksum.update(&buffer[..read]);
            }
            io::Result::Ok(checksum)
        });
        hashed.await.map_err(io::Error::other)?.map_err(|error| file_error(path, error))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
        self.size += bytes.len() as u64;
    }

    pub(crate) fn matches(self, hash: BlobHash) -> bool {
        self.digest.finish().as_ref() == hash.0
    }
}

pub(crate) async fn find_blob(cluster: &Cluster, hash: BlobHash) -> Result<Option<Blob>, Failure> {
    cluster.client.stat_blob(hash).await.map_err(|error| cluster.failure(&error))
}

pub(crate) fn transfer_failure(cluster: &Cluster, path: &Path, error: TransferError) -> Failure {
    match error {
        TransferError::Request(error) => cluster.failure(&error),
        error => file_error(path, error),
    }
}
