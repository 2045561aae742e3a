//! Encodes a store index in a connection's source port, so that a link arrives on the thread that owns its data.
//!
//! Linux gives even ports to `connect` and odd ports to `bind`, so ordinary clients select no store. The choice only
//! affects speed: any thread can serve any connection.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpSocket, TcpStream};

/// Ports to try, per store of the node. With random ports, fewer than one search in a million fails.
const ATTEMPTS_PER_SHARD: usize = 16;

/// One of a node's stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) index: usize,
    pub(crate) count: usize,
}

/// Returns the index of the store, out of `count`, that a source port selects.
pub(crate) fn selected_by(port: u16, count: usize) -> Option<usize> {
    (port % 2 == 1).then(|| usize::from(port / 2) % count)
}

impl Shard {
    /// The store of a single-threaded node, which needs no particular port.
    pub(crate) const ONLY: Self = Self { index: 0, count: 1 };

    /// Connects from a port that selects this store or, if none is found, from any port.
    pub(super) async fn connect(self, address: SocketAddr) -> io::Result<TcpStream> {
        let attempts = if self == Self::ONLY { 0 } else { self.count * ATTEMPTS_PER_SHARD };
        let mut sockets = (0..attempts).map_while(|_| bind_any_port(address).ok());
        match sockets.find(|(_, port)| selected_by(*port, self.count) == Some(self.index)) {
            Some((socket, _)) => socket.connect(address).await,
            None => TcpStream::connect(address).await,
        }
    }
}

fn bind_any_port(remote: SocketAddr) -> io::Result<(TcpSocket, u16)> {
    let (socket, local) = match remote {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, 0).into()),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, (Ipv6Addr::UNSPECIFIED, 0).into()),
    };
    socket.bind(local)?;
    // The port may belong to a server that is restarting, which must be able to listen on it again.
    socket.set_reuseaddr(true)?;
    let port = socket.local_addr()?.port();
    Ok((socket, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn source_port(shard: Shard) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _stream = shard.connect(listener.local_addr().unwrap()).await.unwrap();
        listener.accept().await.unwrap().1.port()
    }

    #[test]
    fn only_odd_ports_select_a_shard() {
        assert_eq!([1, 2, 3, 5, 7].map(|port| selected_by(port, 3)), [Some(0), None, Some(1), Some(2), Some(0)]);
    }

    #[tokio::test]
    async fn the_listener_sees_the_shard_that_dialled() {
        for (index, count) in [(0, 2), (1, 2), (2, 3), (5, 16)] {
            assert_eq!(selected_by(source_port(Shard { index, count }).await, count), Some(index));
        }
    }

    #[tokio::test]
    async fn connects_even_if_no_port_matches() {
        assert_ne!(source_port(Shard { index: 2, count: 2 }).await, 0);
    }
}
