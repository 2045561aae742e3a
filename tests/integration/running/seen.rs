//! Remembers the last replies that a thread has received, and prints them if it panics.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Once;

/// Enough for one poll of each node of a cluster.
const REPLIES_MAX: usize = 5;
/// Enough for a status page.
const REPLY_BYTES_MAX: usize = 8 * 1024;

thread_local! {
    static REPLIES: RefCell<VecDeque<String>> = const { RefCell::new(VecDeque::new()) };
}

pub(super) fn record(request: &str, reply: impl AsRef<[u8]>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(print_on_panic);

    let reply = reply.as_ref();
    let text = String::from_utf8_lossy(&reply[..reply.len().min(REPLY_BYTES_MAX)]);
    let line = format!("{request:.200} => {}", text.trim_end());
    REPLIES.with_borrow_mut(|replies| {
        if replies.len() == REPLIES_MAX {
            replies.pop_front();
        }
        replies.push_back(line);
    });
}

fn print_on_panic() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        for line in REPLIES.try_with(RefCell::take).unwrap_or_default() {
            eprintln!("last seen: {line}");
        }
        previous(panic);
    }));
}
