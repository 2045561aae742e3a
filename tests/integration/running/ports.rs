//! Keeps a new node off the ports of another test's stopped node. That node may restart on them, and its cluster would
//! adopt a new node at its address.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::net::TcpSocket;

/// Covers the tests that run at the same time.
const REMEMBERED: usize = 128;

static RECENT: Mutex<VecDeque<SocketAddr>> = Mutex::new(VecDeque::new());

/// The right to start a node. Meanwhile, the kernel does not choose a recent node's port as a free one.
pub(super) struct Turn {
    _reserved: Vec<TcpSocket>,
    recent: MutexGuard<'static, VecDeque<SocketAddr>>,
}

impl Turn {
    /// Waits for the turn of the node that `command` starts with `args`.
    pub(super) fn take(command: &mut Command, args: &[&str]) -> Self {
        let recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        let of_others = recent.iter().filter(|address| !args.contains(&address.port().to_string().as_str()));
        let reserved = of_others.filter_map(|address| reserve(*address).ok()).collect();

        // The default admin port has a fixed distance from the main port, so another test may be using it.
        let has_fixed_port = args.first().is_some_and(|port| port.parse::<u16>().is_ok_and(|port| port != 0));
        if has_fixed_port && !args.contains(&"--admin-port") {
            command.env("TRELLIS_ADMIN_PORT", free_port().to_string());
        }

        Self { _reserved: reserved, recent }
    }

    /// Remembers the addresses of the node that has started.
    pub(super) fn finish(mut self, addresses: &[String]) {
        for address in addresses.iter().filter_map(|address| address.parse().ok()) {
            self.recent.push_front(address);
        }
        self.recent.truncate(REMEMBERED);
    }
}

/// Binds a port without listening on it, so that connections to a stopped node are still refused.
fn reserve(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn free_port() -> u16 {
    let socket = reserve((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
    socket.local_addr().expect("a bound socket").port()
}

/// Leaves the port free for a node that restarts by itself, and therefore takes no turn.
pub(super) fn release(address: &str) {
    RECENT.lock().unwrap_or_else(PoisonError::into_inner).retain(|recent| recent.to_string() != address);
}
