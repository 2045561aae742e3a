//! The `blob` commands.

pub(crate) mod transfer;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::pin::pin;

use clap::Subcommand;
use futures_util::TryStreamExt;
use nix::libc::O_NOFOLLOW;
use serde_json::json;

use trellis::client::ErrorKind;
use trellis::client::blob::{Blob, BlobHash, TransferError, Upload};

use self::transfer::Checksum;
use crate::connection::cluster::Cluster;
use crate::failure::{Failure, file_error};
use crate::output::file::{Output, is_stdout};
use crate::output::progress::Progress;
use crate::output::terminal::{self, line};

/// From this size, the way to resume an upload is printed in advance, because the process may be killed.
const LARGE_FILE_BYTES: u64 = 64 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum BlobCommand {
    /// Upload a file and print its SHA-256
    Put {
        /// The file, or - for standard input
        file: PathBuf,
        /// Continue an interrupted upload of the same content
        #[arg(long, value_name = "UPLOAD")]
        resume: Option<Upload>,
    },
    /// Download and verify a blob; repeat the command to resume an interrupted download
    Get {
        /// The blob's SHA-256
        hash: BlobHash,
        /// The file to write, or - for standard output
        #[arg(default_value = "-")]
        file: PathBuf,
    },
    /// Print a blob's hash and size; exits 1 if it does not exist
    Stat {
        /// The blob's SHA-256
        hash: BlobHash,
    },
    /// Print the hash and size of every blob
    List,
    /// Delete a blob; exits 1 if it does not exist
    Delete {
        /// The blob's SHA-256
        hash: BlobHash,
    },
}

pub(crate) async fn run(cluster: &Cluster, command: BlobCommand) -> Result<(), Failure> {
    match command {
        BlobCommand::Put { file, resume } => put_blob(cluster, &file, resume).await,
        BlobCommand::Get { hash, file } => get_blob(cluster, hash, &file).await,
        BlobCommand::Stat { hash } => {
            print_blob(cluster, transfer::find_blob(cluster, hash).await?.ok_or_else(not_found)?)
        }
        BlobCommand::List => {
            let mut blobs = pin!(cluster.client.list_blobs());
            while let Some(blob) = blobs.try_next().await.map_err(|error| cluster.failure(&error))? {
                print_blob(cluster, blob)?;
            }
            Ok(())
        }
        BlobCommand::Delete { hash } => {
            if !cluster.client.delete_blob(hash).await.map_err(|error| cluster.failure(&error))? {
                return Err(not_found());
            }
            if cluster.json { line(&json!({ "deleted": hash }).to_string()) } else { line("OK") }
        }
    }
}

fn print_blob(cluster: &Cluster, blob: Blob) -> Result<(), Failure> {
    line(&if cluster.json { json!(blob).to_string() } else { format!("{}  {}", blob.hash, blob.size) })
}

async fn put_blob(cluster: &Cluster, path: &Path, resume: Option<Upload>) -> Result<(), Failure> {
    let is_stdin = path.as_os_str() == "-";
    let file = if is_stdin { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
    let file = file.map_err(|error| file_error(path, error))?;
    let metadata = file.metadata()?;
    let size = metadata.is_file().then_some(metadata.len());

    let upload = match resume {
        Some(upload) => upload,
        None => cluster.client.begin_upload(size).await.map_err(|error| cluster.failure(&error))?,
    };
    let hint = format!("repeat the command with --resume {upload}");
    if size >= Some(LARGE_FILE_BYTES) {
        terminal::report(format!("if the upload is interrupted, {hint}"));
    }

    let progress = Progress::of_bytes("uploading", size);
    let sent = cluster.client.send_upload(&upload, tokio::fs::File::from_std(file), |bytes| progress.step(bytes)).await;
    progress.finish();

    let lacks_quorum = matches!(&sent, Err(TransferError::Request(error)) if error.kind() == ErrorKind::NoQuorum);
    match sent.map_err(|error| transfer::transfer_failure(cluster, path, error)) {
        Ok(blob) if cluster.json => print_blob(cluster, blob),
        Ok(blob) => line(&blob.hash.to_string()),
        Err(Failure::Unreachable(reason)) => Err(Failure::Unreachable(format!("{reason}; {hint}"))),
        Err(failure) if lacks_quorum => Err(Failure::Request(format!("{failure}; {hint}"))),
        Err(failure) => Err(failure),
    }
}

async fn get_blob(cluster: &Cluster, hash: BlobHash, path: &Path) -> Result<(), Failure> {
    let blob = transfer::find_blob(cluster, hash).await?.ok_or_else(not_found)?;
    match Output::open(path).map_err(|error| file_error(path, error))? {
        Output::Staged { file, target } => {
            file.close()?;
            download(cluster, blob, &target).await?;
        }
        Output::Stream(file) => {
            if !append_blob(cluster, blob, &file, Checksum::new()).await? {
                return Err(Failure::Request(TransferError::Mismatch.to_string()));
            }
        }
    }
    if cluster.json && !is_stdout(path) { print_blob(cluster, blob) } else { Ok(()) }
}

/// Downloads into a partial file, continuing any earlier attempt, and renames it to `target` once it is verified.
async fn download(cluster: &Cluster, blob: Blob, target: &Path) -> Result<(), Failure> {
    let partial = target.with_file_name(format!("trellis-{}.partial", blob.hash));
    let file = File::options().read(true).append(true).create(true).mode(0o600).custom_flags(O_NOFOLLOW).open(&partial);
    let file = file.map_err(|error| file_error(&partial, error))?;
    file.try_lock().map_err(|error| file_error(&partial, format!("another download is running: {error}")))?;

    if !append_blob(cluster, blob, &file, Checksum::of_file(&partial).await?).await? {
        // The earlier attempt may have left damaged data.
        file.set_len(0)?;
        if !append_blob(cluster, blob, &file, Checksum::new()).await? {
            return Err(Failure::Request(TransferError::Mismatch.to_string()));
        }
    }

    file.sync_all()?;
    fs::rename(&partial, target).map_err(|error| file_error(target, error))
}

/// Writes the part of a blob that follows `checksum`. Returns whether the whole content matches the hash.
async fn append_blob(cluster: &Cluster, blob: Blob, mut to: &File, mut checksum: Checksum) -> Result<bool, Failure> {
    let progress = Progress::of_bytes("downloading", Some(blob.size));
    progress.step(checksum.size);

    let mut parts = pin!(cluster.client.read_blob(blob.hash, checksum.size..blob.size));
    while let Some(part) = parts.try_next().await.map_err(|error| cluster.failure(&error))? {
        checksum.update(&part);
        to.write_all(&part)?;
        progress.step(part.len() as u64);
    }

    progress.finish();
    Ok(checksum.matches(blob.hash))
}

fn not_found() -> Failure {
    Failure::Request("no such blob".into())
}
