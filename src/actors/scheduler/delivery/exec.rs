//! Runs the command of an `exec` route.

use std::io;
use std::process::{ExitStatus, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::{Delivery, Response};

/// The variables that a command inherits. Others may hold secrets.
const INHERITED: [&str; 5] = ["PATH", "HOME", "LANG", "TZ", "TMPDIR"];
/// How much of a failed command's standard error is logged.
const STDERR_BYTES_MAX: u64 = 1024;

/// A command that leads its own process group. The group is killed if this is dropped before the command has exited.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The child has an ID only until it is reaped, so the ID cannot belong to another process.
        if let Some(id) = self.0.id() {
            let _ = killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
        }
    }
}

pub(super) async fn run(name: &str, argv: &[String], delivery: Delivery<'_>) -> Response {
    let mut stderr = Vec::new();
    match execute(argv, delivery, &mut stderr).await {
        Ok(status) if status.success() => Response::default(),
        Ok(status) => {
            // Only the log gets the output, because users who are not admins can read a job's history.
            tracing::warn!(command = name, %status, stderr = ?String::from_utf8_lossy(&stderr), "command failed");
            Response::failed(format!("the command ended with {status}"))
        }
        Err(error) => Response::failed(format!("cannot run the command: {error}")),
    }
}

async fn execute(argv: &[String], delivery: Delivery<'_>, output: &mut Vec<u8>) -> io::Result<ExitStatus> {
    let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut group = Command::new(program)
        .args(arguments)
        .env_clear()
        .envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .env("TRELLIS_DELIVERY_ID", delivery.id)
        .env("TRELLIS_COLLECTION", delivery.collection)
        .env("TRELLIS_JOB", delivery.job_id)
        .env("TRELLIS_TRIGGER_MS", delivery.trigger_ms.to_string())
        .env("TRELLIS_ATTEMPT", delivery.attempt.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map(ProcessGroup)?;

    let (mut stdin, mut stderr) = group.0.stdin.take().zip(group.0.stderr.take()).expect("both are piped");
    let write = async move { stdin.write_all(delivery.payload).await };
    let read = async {
        (&mut stderr).take(STDERR_BYTES_MAX).read_to_end(output).await?;
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await
    };

    // Only the exit status counts: a command need not read its input, and its children may keep the pipes open.
    tokio::select! {
        biased;
        _ = futures_util::future::join(write, read) => group.0.wait().await,
        status = group.0.wait() => status,
    }
}
