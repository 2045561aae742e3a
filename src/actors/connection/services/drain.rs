//! Records how far a stopping node has come in draining its clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The progress of draining, up to the point at which `ConnectionTracker::stopping` is set.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    begun: AtomicBool,
    closing: AtomicBool,
    http_requests: Arc<()>,
}

impl Drain {
    pub(in crate::actors::connection) fn begin(&self) {
        self.begun.store(true, Relaxed);
    }

    /// Returns true once the node has been asked to stop.
    pub(crate) fn has_begun(&self) -> bool {
        self.begun.load(Relaxed)
    }

    pub(in crate::actors::connection) fn begin_closing(&self) {
        self.closing.store(true, Relaxed);
    }

    /// Returns true once connections close between requests.
    pub(in crate::actors::connection) fn is_closing(&self) -> bool {
        self.closing.load(Relaxed)
    }

    /// Counts an HTTP request as in flight until the result is dropped.
    pub(crate) fn track_http_request(&self) -> Arc<()> {
        self.http_requests.clone()
    }

    pub(in crate::actors::connection) fn has_http_requests(&self) -> bool {
        Arc::strong_count(&self.http_requests) > 1
    }
}
