//! Makes short log writes on a thread that shares the data thread's processor.
//!
//! Waking an idle processor, and being woken in return, costs more than such a write. The data thread therefore yields
//! its processor and then finds the result. If the disk stalls, it gets the processor back and continues. See ADR 0046.

use std::cell::{Cell, LazyCell};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, Thread};

use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::{Pid, gettid};
use tokio::sync::oneshot;

use super::state::Write;
use crate::disk::raft::ReplicaFiles;

/// The scheduler may need more than one hint.
const YIELDS_MAX: usize = 3;

type Job = Box<dyn FnOnce() + Send>;

struct LogThread {
    jobs: mpsc::Sender<Job>,
    thread: Thread,
    id: Pid,
    processor: Cell<Option<usize>>,
    /// Shared with the write in flight.
    in_use: Arc<()>,
}

thread_local! {
    static THREAD: LazyCell<Option<LogThread>> = LazyCell::new(LogThread::spawn);
}

impl LogThread {
    fn spawn() -> Option<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (started, id) = mpsc::channel();
        let run = move || {
            let _ = started.send(gettid());
            loop {
                match queue.try_recv() {
                    Ok(job) => job(),
                    // A blocking `recv` would spin on the channel's lock while the sender is preempted.
                    Err(TryRecvError::Empty) => thread::park(),
                    Err(TryRecvError::Disconnected) => return,
                }
            }
        };

        let thread = thread::Builder::new().name("raft log".into()).spawn(run).ok()?.thread().clone();
        Some(Self { jobs, thread, id: id.recv().ok()?, processor: Cell::new(None), in_use: Arc::default() })
    }

    fn move_to_this_processor(&self) -> nix::Result<()> {
        let processor = sched_getcpu()?;
        let previous = self.processor.replace(Some(processor));
        if previous != Some(processor) {
            let mut set = CpuSet::new();
            set.set(processor)?;
            sched_setaffinity(self.id, &set)?;
        }
        Ok(())
    }
}

impl Drop for LogThread {
    /// Lets the thread end.
    fn drop(&mut self) {
        self.jobs = mpsc::channel().0;
        self.thread.unpark();
    }
}

/// Returns the write itself if the thread is busy with that of another replica.
pub(super) fn start(write: Write) -> Result<oneshot::Receiver<io::Result<ReplicaFiles>>, Write> {
    let result = THREAD.with(|log| {
        let Some(log) = log.as_ref().filter(|log| Arc::strong_count(&log.in_use) == 1) else {
            return Err(write);
        };
        // On another processor, the write is only slower.
        let _ = log.move_to_this_processor();

        let (respond, result) = oneshot::channel();
        let in_use = log.in_use.clone();
        let _ = log.jobs.send(Box::new(move || {
            let files = write();
            drop(in_use);
            let _ = respond.send(files);
        }));
        log.thread.unpark();
        Ok(result)
    })?;

    for _ in 0..YIELDS_MAX {
        if result.is_empty() {
            thread::yield_now();
        }
    }
    Ok(result)
}
