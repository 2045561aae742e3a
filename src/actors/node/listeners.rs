//! Binds a node's sockets and accepts connections on them.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Addr;

use super::{StartError, sentinel};
use crate::actors::connection::handles::Handles;
use crate::actors::connection::{Connections, Serve, Service};
use crate::config::Config;
use crate::net::{self, Listener, Net, SocketFile, Udp, shard_port};

/// Attempts to find an ephemeral port that is free for both TCP and UDP.
const PORT_ATTEMPTS_MAX: usize = 16;
/// Pause after a failed `accept`, usually caused by a temporary lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The bound sockets: TCP and UDP on the main port, and the optional memcached listener.
pub struct Bound {
    pub(super) listener: Listener,
    pub(super) udp: Udp,
    pub(super) memcached: Option<Listener>,
    pub(super) address: SocketAddr,
}

/// Binds the main port, then the memcached port. Call this before binding any other port, so that a conflict on the
/// main port is reported first.
///
/// # Errors
/// [`StartError::Listen`] or [`StartError::ListenMemcached`].
pub async fn bind(config: &Config, net: Net) -> Result<Bound, StartError> {
    let listen = |what: String| move |error| StartError::Listen { what, error };
    let wanted = SocketAddr::new(config.host, config.port);
    let mut attempts = if config.port == 0 { PORT_ATTEMPTS_MAX } else { 1 };
    let (listener, udp, address) = loop {
        let listener = net.listen(wanted).await.map_err(listen(format!("tcp {wanted}")))?;
        let address = listener.address().ok().flatten().unwrap_or(wanted);
        attempts -= 1;
        match net.udp(address).await {
            Ok(udp) => break (listener, udp, address),
            // A free TCP port may be in use for UDP.
            Err(error) if attempts > 0 && error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(listen(format!("udp {address}"))(error)),
        }
    };
    let memcached = bind_memcached(config, net).await?;
    Ok(Bound { listener, udp, memcached, address })
}

async fn bind_memcached(config: &Config, net: Net) -> Result<Option<Listener>, StartError> {
    let Some(memcached) = &config.memcached else { return Ok(None) };
    let wanted = SocketAddr::new(config.host, memcached.port);
    let refused = |error| StartError::ListenMemcached { address: wanted, error };
    net.listen(wanted).await.map(Some).map_err(refused)
}

pub(super) fn bind_unix(config: &Config) -> Result<Option<(Listener, SocketFile)>, StartError> {
    let Some(path) = &config.unix else { return Ok(None) };
    let refused = |error| StartError::Listen { what: format!("unix {}", path.display()), error };
    net::listen_unix(path).map(Some).map_err(refused)
}

/// Hands connections to the arbiter that their source port selects, or else to each in turn.
pub(super) async fn accept(
    listener: Listener,
    service: Service,
    connections: Vec<Addr<Connections>>,
    handles: Handles,
) {
    if service == Service::Sentinel {
        sentinel::wait_for_statuses(&handles).await;
    }

    let mut next = 0;
    loop {
        match listener.accept().await.and_then(|stream| Ok((stream.peer_address(), stream.hand_over()?))) {
            Ok((from, stream)) => {
                let selected = from.and_then(|from| shard_port::selected_by(from.port(), connections.len()));
                connections[selected.unwrap_or(next)].do_send(Serve(stream, service));
                if selected.is_none() {
                    next = (next + 1) % connections.len();
                }
            }
            Err(error) => {
                handles.census.accepts_failed.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
