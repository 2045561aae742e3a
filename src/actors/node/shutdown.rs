//! Stops a node in order, and detects the components that hang.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use actix::Arbiter;
use futures_util::future::OptionFuture;

use super::{Node, disk, sentinel};
use crate::actors::connection::drain;
use crate::actors::gossip::SayGoodbye;
use crate::actors::runtime::ending::Ending;
use crate::actors::runtime::task::join_all;
use crate::disk::small_files::SmallFiles;
use crate::net::SocketFile;

/// Maximum wait at shutdown for outboxes and hints to reach live members.
const HAND_OFF_MAX: Duration = Duration::from_millis(750);
/// Additional time for the last frames and datagrams to be sent.
const GRACE: Duration = Duration::from_millis(50);
/// Maximum wait for one component to stop. All waits together stay below a supervisor's 10 s grace period.
const PART_STOP_MAX: Duration = Duration::from_millis(500);
/// A process pause uses at most this much of a timeout.
const SLICE: Duration = Duration::from_millis(50);

/// Shutdown timed out. The hung components run until the process exits.
#[derive(Debug, thiserror::Error)]
#[error("components did not stop in time: {}", parts.join(", "))]
pub struct Hung {
    /// Names of the hung components.
    pub parts: Vec<String>,
}

impl Node {
    /// Stops gracefully: readiness fails, client connections close between requests, outboxes and hints have
    /// `HAND_OFF_MAX` to be sent, and the other nodes are informed. Takes less than 10 s, whatever hangs.
    ///
    /// # Errors
    /// [`Hung`] names what is still running then.
    pub async fn stop(self) -> Result<(), Hung> {
        let began = self.handles.clock.monotonic();
        let mut parts = Vec::new();
        let close_listeners = || {
            if let Some(Err(error)) = self.unix.as_ref().map(SocketFile::remove) {
                tracing::warn!(%error, "cannot remove the unix socket");
            }
            for acceptor in &self.acceptors {
                acceptor.abort();
            }
        };

        self.blob_task.abort();
        let hand_over = OptionFuture::from(self.handles.groups().map(|groups| groups.hand_over()));
        let drained = drain(&self.handles, sentinel::announce_stop(&self.handles), close_listeners);
        futures_util::future::join3(hand_over, drained, self.scheduler.stop()).await;

        // Deliver the writes acknowledged at `one` first: no member waits for those of a node that is down.
        let leaving = self.handles.local.hand_off(self.handles.clock, HAND_OFF_MAX);
        if timeout_ignoring_pauses(HAND_OFF_MAX + PART_STOP_MAX, leaving).await.is_none() {
            parts.push("replication".to_owned());
        }
        if timeout_ignoring_pauses(PART_STOP_MAX, self.handles.gossip.send(SayGoodbye)).await.is_none() {
            parts.push("gossip".to_owned());
        }

        let close = OptionFuture::from(self.handles.groups().map(|groups| groups.close()));
        futures_util::future::join(close, tokio::time::sleep(GRACE)).await;
        parts.extend(join(self.arbiters).await);
        if let Some(disk) = &self.handles.disk {
            disk::close(disk, began.elapsed()).await;
        }

        if let Some((data_dir, ending)) =
            self.handles.live.data_dir.as_deref().zip(self.handles.services().ending.get())
            && parts.is_empty()
            && let Err(error) = prepare_next_start(data_dir, ending)
        {
            tracing::error!(%error, "cannot prepare the data directory for the next start");
        }
        if parts.is_empty() { Ok(()) } else { Err(Hung { parts }) }
    }
}

/// The node still holds the lock of its directory, and no longer writes to it.
fn prepare_next_start(data_dir: &Path, ending: &Ending) -> io::Result<()> {
    match ending {
        Ending::Restart => Ok(()),
        Ending::Yield(address) => SmallFiles::new(data_dir).write_copied(Some(address)).map_err(io::Error::other),
        Ending::Join(joining) => {
            SmallFiles::new(data_dir).write_joining(joining)?;
            crate::disk::reset_data_dir(data_dir)
        }
    }
}

/// Stops the arbiters and returns the names of those that hang. The network and liveness arbiters must be last.
pub(super) async fn join(arbiters: Vec<Arbiter>) -> Vec<String> {
    for arbiter in &arbiters {
        arbiter.stop();
    }

    let count = arbiters.len();
    let name = |n: usize| match count - n {
        1 => "liveness arbiter".to_owned(),
        2 => "network arbiter".to_owned(),
        _ => format!("data or I/O arbiter {n}"),
    };

    let joined = arbiters.into_iter().enumerate().map(async |(n, arbiter)| {
        let handle = arbiter.handle();
        let (ended, wait) = tokio::sync::oneshot::channel();
        // `join` may block forever, so run it on a detached thread.
        std::thread::spawn(move || ended.send(arbiter.join()));
        match timeout_ignoring_pauses(PART_STOP_MAX, wait).await {
            Some(Ok(Ok(()))) => None,
            Some(_) => {
                tracing::error!("an arbiter ended in a panic");
                None
            }
            // The event loop has ended, and the thread is freeing the data. That takes seconds for a large store.
            None if !handle.alive() => None,
            None => Some(name(n)),
        }
    });
    join_all(joined).await.into_iter().flatten().collect()
}

/// Waits up to `limit` for `future`. Time during which the process is paused does not count, because the awaited
/// component cannot run then.
async fn timeout_ignoring_pauses<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..limit.as_millis().div_ceil(SLICE.as_millis()) {
        if let Ok(output) = tokio::time::timeout(SLICE, &mut future).await {
            return Some(output);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::actors::runtime::wait::wait_until_async;

    /// Data whose `drop` lasts until the sender is gone.
    struct SlowToFree(mpsc::Receiver<()>);

    impl Drop for SlowToFree {
        fn drop(&mut self) {
            let _ = self.0.recv();
        }
    }

    #[test]
    fn an_arbiter_that_is_freeing_its_data_is_not_hung() {
        actix::System::new().block_on(async {
            let (_sender, receiver) = mpsc::channel();
            let data = SlowToFree(receiver);
            let arbiter = Arbiter::new();
            arbiter.spawn(async move {
                std::future::pending::<()>().await;
                drop(data);
            });

            arbiter.stop();
            wait_until_async(SLICE, &|| Box::pin(async { !arbiter.alive() })).await;

            assert_eq!(join(vec![arbiter]).await, Vec::<String>::new());
        });
    }
}
