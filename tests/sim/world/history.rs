//! The history of client operations, with a running hash for checking determinism.

use std::cell::{Cell, RefCell};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// An operation on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// `SET key value`. Values are unique within a run.
    Set(String),
    /// `SET key value PX ms`.
    SetFor(String, u64),
    /// `GET key`.
    Get,
    /// `DEL key`.
    Delete,
    /// `INCR key`.
    Increment,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// The reply, `None` for null.
    Done(Option<String>),
    /// An error that guarantees the operation was not applied.
    Refused(String),
    /// No reply, or an error that leaves the outcome unknown.
    Unknown(String),
}

/// One operation, times in simulated microseconds.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// The client's number.
    pub(crate) worker: usize,
    pub(crate) key: String,
    pub(crate) action: Action,
    /// When the operation started.
    pub(crate) start_us: u64,
    /// When the reply arrived or the client timed out.
    pub(crate) end_us: u64,
    pub(crate) response: Response,
}

impl Event {
    /// Returns true if the operation was acknowledged.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.response, Response::Done(_))
    }

    /// Formats the event for the trace.
    pub(crate) fn line(&self) -> String {
        let Self { worker, key, action, start_us, end_us, response } = self;
        format!("{start_us:>11} {end_us:>11} client {worker} {key} {action:?} -> {response:?}")
    }

    /// Returns true if the operation may have been applied.
    pub(crate) fn may_be_done(&self) -> bool {
        !matches!(self.response, Response::Refused(_))
    }
}

/// Everything observed in a run.
#[derive(Default)]
pub(crate) struct History {
    events: RefCell<Vec<Event>>,
    hash: Cell<u64>,
    values: Cell<u64>,
    trace: bool,
}

impl History {
    /// Creates an empty history. With `trace`, every record is also printed.
    pub(crate) fn new(trace: bool) -> Self {
        Self { trace, ..Self::default() }
    }

    /// Records an operation.
    pub(crate) fn push(&self, event: Event) {
        self.record(&event.line());
        self.events.borrow_mut().push(event);
    }

    /// Adds a line to the trace and the hash. The line must be deterministic.
    pub(crate) fn record(&self, line: &str) {
        if self.trace {
            println!("{line}");
        }
        self.hash.set(xxh3_64_with_seed(line.as_bytes(), self.hash.get()));
    }

    /// Adds text to the trace without hashing it.
    pub(crate) fn remark(&self, text: &str) {
        if self.trace {
            println!("{text}");
        }
    }

    /// Returns the hash of everything recorded so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash.get()
    }

    /// Returns a number that is unique within the run.
    pub(crate) fn next_id(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    /// The operations so far.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.borrow().clone()
    }
}
