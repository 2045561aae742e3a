//! Keeps a new node off the port of another test's stopped member, whose cluster would otherwise adopt it.

use std::collections::VecDeque;
use std::net::UdpSocket;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Covers the tests that run at the same time.
const REMEMBERED: usize = 128;

static RECENT: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// The right to start a node. A node with port 0 skips the ports that are taken for UDP.
pub(super) struct Turn {
    _taken: Vec<UdpSocket>,
    recent: MutexGuard<'static, VecDeque<String>>,
}

impl Turn {
    pub(super) fn take(args: &[&str]) -> Self {
        let recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        let stopped = recent.iter().filter(|_| args.first() == Some(&"0")).filter_map(|it| UdpSocket::bind(it).ok());
        Self { _taken: stopped.collect(), recent }
    }

    pub(super) fn finish(mut self, address: String) {
        self.recent.push_front(address);
        self.recent.truncate(REMEMBERED);
    }
}

/// Leaves the port free for a node that restarts by itself, and therefore takes no turn.
pub(super) fn release(address: &str) {
    RECENT.lock().unwrap_or_else(PoisonError::into_inner).retain(|recent| recent != address);
}
