//! Runs the `trellis-cli` beside this program against a private Unix socket, on which it is an admin and needs neither
//! a password nor TLS. As a separate process, it cannot block the node's threads.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use tempfile::TempDir;
use tokio::process::{Child, ChildStdout, Command};

use super::handles::Handles;
use super::{Serve, Service};
use crate::net::{Listener, SocketFile, listen_unix};

/// The path of `trellis-cli`, which is installed beside this program.
#[doc(hidden)]
pub fn cli_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("trellis-cli")
}

/// A running `trellis-cli --json`. Dropping it kills the process and removes the socket.
pub(in crate::actors) struct LocalCli {
    child: Child,
    listener: Listener,
    _socket: (SocketFile, TempDir),
}

impl LocalCli {
    /// The socket goes into `spare_dir` if there is no directory for temporary files, as in some containers.
    pub(in crate::actors) fn start(handles: &Handles, args: &[&Path], spare_dir: Option<&Path>) -> io::Result<Self> {
        let private = |parent: &Path| {
            let mut folder = tempfile::Builder::new();
            folder.prefix("trellis-socket-").permissions(Permissions::from_mode(0o700));
            let folder = folder.tempdir_in(parent)?;
            let path = std::path::absolute(folder.path().join("socket"))?;
            Ok::<_, io::Error>((listen_unix(&path)?, path, folder))
        };
        let socket = private(&std::env::temp_dir()).or_else(|error| spare_dir.map_or(Err(error), private));
        let ((listener, file), path, folder) = socket.map_err(|error| context("cannot create a socket", &error))?;

        let mut command = Command::new(cli_program());
        command.arg(path).args(["--json", "--cluster-name", handles.identity.cluster.as_str()]).args(args).env_clear();
        // A backup to S3 finds its endpoint, credentials and CA certificates through these.
        for (name, value) in std::env::vars_os() {
            if name.to_str().is_some_and(|it| it == "HOME" || it.starts_with("AWS_") || it.starts_with("SSL_CERT_")) {
                command.env(name, value);
            }
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);

        let child = command.spawn().map_err(|error| context("cannot run trellis-cli", &error))?;
        if let Some(pid) = child.id() {
            // If memory runs out, Linux then kills the program and not the node.
            let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), "1000");
        }
        Ok(Self { child, listener, _socket: (file, folder) })
    }

    /// Lets the caller read standard output while [`Self::finish`] runs.
    pub(super) fn take_stdout(&mut self) -> ChildStdout {
        self.child.stdout.take().expect("standard output is a pipe, and is taken once")
    }

    /// Serves the program until it ends. If it fails, the error is its last line on standard error.
    pub(in crate::actors) async fn finish(self, handles: &Handles) -> io::Result<Output> {
        let Self { child, listener, _socket } = self;
        let serve = async {
            for actor in handles.connection_actors().iter().cycle() {
                actor.do_send(Serve(listener.accept().await?.hand_over()?, Service::Backup));
            }
            Err(io::ErrorKind::NotConnected.into())
        };
        let output = tokio::select! {
            biased;
            output = child.wait_with_output() => output?,
            failed = serve => return failed.map_err(|error| context("cannot serve trellis-cli", &error)),
        };
        if output.status.success() {
            return Ok(output);
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        let reason = errors.lines().last().filter(|_| output.status.code().is_some()).map(str::to_owned);
        Err(io::Error::other(reason.unwrap_or_else(|| format!("trellis-cli ended with {}", output.status))))
    }
}

fn context(what: &str, error: &io::Error) -> io::Error {
    io::Error::other(format!("{what}: {error}"))
}
