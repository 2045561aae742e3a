//! Limits how many tests run nodes at once, whatever `--test-threads` says.
//!
//! An idle node of an unoptimised build needs about 5% of a core for its timers. With too many, messages between
//! members time out and no cluster settles, however long a test waits.

use std::sync::{Condvar, Mutex};

static RUNNING: Mutex<usize> = Mutex::new(0);
static FINISHED: Condvar = Condvar::new();

thread_local! {
    /// Each test has its own thread, so the permit is returned when the test ends.
    static PERMIT: Permit = Permit::acquire();
}

/// Waits until the current test may run nodes. This needs no deadline, because the waits of the other tests have one.
pub(crate) fn admit() {
    // A thread that a test has spawned has no name. It must not wait for the permit that its test holds.
    if std::thread::current().name().is_some() {
        PERMIT.with(|_| ());
    }
}

fn tests_max() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cfg!(unoptimized) { cores + 1 } else { 2 * cores }
}

struct Permit;

impl Permit {
    fn acquire() -> Self {
        let limit = tests_max();
        let running = RUNNING.lock().expect("no holder panics");
        let mut running = FINISHED.wait_while(running, |running| *running >= limit).expect("no holder panics");
        *running += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING.lock().expect("no holder panics") -= 1;
        FINISHED.notify_one();
    }
}
