//! Frees large values on a background thread, so that requests do not wait for the kernel to reclaim pages.
//! `benches/pauses.rs` measures the effect.

use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use bytes::Bytes;

/// Queue capacity. When the queue is full, the caller frees the value.
const WAITING_MAX: usize = 64;

/// The queue to the thread, which starts on first use.
static THREAD: LazyLock<Option<SyncSender<Bytes>>> = LazyLock::new(|| {
    let (sender, values) = sync_channel(WAITING_MAX);
    let thread = std::thread::Builder::new().name("release".into()).spawn(move || {
        for value in values {
            drop(value);
        }
    });
    thread.is_ok().then_some(sender)
});

/// Frees a value in the background.
pub fn release(value: Bytes) {
    if let Some(thread) = &*THREAD {
        // A rejected value is dropped with the error.
        let _ = thread.try_send(value);
    }
}
