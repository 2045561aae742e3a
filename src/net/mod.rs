//! Sockets and TLS. Uses the operating system's network or, with the `sim` feature, a simulated one chosen at run time.

#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod client;
mod deprecated;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod descriptors;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod handshake;
#[cfg(feature = "server")]
pub(crate) mod http_client;
#[cfg(feature = "server")]
pub(crate) mod probe;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod public_tls;
pub(crate) mod shard_port;
mod stream;
pub mod tls;
mod udp;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod write;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::oneshot;

use crate::base::id::NodeId;
use shard_port::Shard;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub use stream::{Handover, Stream};
use tls::TlsClientConfig;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub use udp::Udp;
#[cfg(any(test, feature = "sim"))]
pub use udp::lose_datagrams;

/// The listen backlog.
const BACKLOG: u32 = 4096;

/// Enables TCP keepalive on a connection, or on the connections that a listener will accept. On Linux a vanished host
/// is detected after 90 s of silence; other systems use their own timing.
pub(crate) fn set_keepalive(socket: &impl AsFd) -> io::Result<()> {
    use nix::sys::socket::{setsockopt, sockopt};
    #[cfg(target_os = "linux")]
    {
        const IDLE_SECS: u32 = 60;
        const INTERVAL_SECS: u32 = 10;
        const PROBES: u32 = 3;
        setsockopt(socket, sockopt::TcpKeepIdle, &IDLE_SECS)?;
        setsockopt(socket, sockopt::TcpKeepInterval, &INTERVAL_SECS)?;
        setsockopt(socket, sockopt::TcpKeepCount, &PROBES)?;
    }
    Ok(setsockopt(socket, sockopt::KeepAlive, &true)?)
}

/// A bound listener outside any runtime, for the admin endpoint: it brings its own server and is never simulated.
pub type PlainListener = std::net::TcpListener;

/// Sets `TCP_USER_TIMEOUT`, so that the kernel closes accepted connections whose clients stop reading for `after`. The
/// admin server has no such timeout. Has no effect outside Linux.
///
/// # Errors
/// `setsockopt` failed.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub fn end_stalled(listener: &PlainListener, after: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let after_ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX);
        nix::sys::socket::setsockopt(listener, nix::sys::socket::sockopt::TcpUserTimeout, &after_ms)?;
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (listener, after);
    Ok(())
}

/// Limits the unsent bytes that the kernel holds for each accepted connection. It would otherwise hold megabytes, and a
/// few hundred stalled downloads would exhaust the host's TCP memory. Has no effect outside Linux.
#[cfg(feature = "server")]
pub(crate) fn limit_unsent(listener: &PlainListener) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        const UNSENT_BYTES_MAX: u32 = 128 << 10;
        socket2::SockRef::from(listener).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    }
    #[cfg(not(target_os = "linux"))]
    let _ = listener;
    Ok(())
}

/// The network implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Net {
    /// The operating system's network.
    Os,
    /// The simulated network. Only valid inside a `turmoil` host.
    #[cfg(any(test, feature = "sim"))]
    Sim,
}

/// Network and TLS settings for outgoing connections.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub struct Connector {
    /// The network.
    pub net: Net,
    /// The TLS configuration, or `None` for plain TCP.
    pub tls: Option<TlsClientConfig>,
}

impl From<Net> for Connector {
    fn from(net: Net) -> Self {
        Self { net, tls: None }
    }
}

impl Connector {
    /// Connects to `address`. With TLS, the certificate must name `node` if one is given.
    ///
    /// # Errors
    /// Connecting or the TLS handshake failed, or either took longer than `timeout` (`TimedOut`).
    pub async fn connect(&self, address: SocketAddr, node: Option<&NodeId>, timeout: Duration) -> io::Result<Stream> {
        self.connect_from(Shard::ONLY, address, node, timeout).await
    }

    /// Like [`Self::connect`], but asks for the thread of the same store (`shard`) on the other node.
    pub(crate) async fn connect_from(
        &self,
        shard: Shard,
        address: SocketAddr,
        node: Option<&NodeId>,
        timeout: Duration,
    ) -> io::Result<Stream> {
        self.secure(self.net.connect_from(shard, address, timeout).await?, node, timeout).await
    }

    /// Performs the client side of the TLS handshake, if TLS is enabled.
    pub(crate) async fn secure(&self, stream: Stream, node: Option<&NodeId>, timeout: Duration) -> io::Result<Stream> {
        let Some(tls) = &self.tls else { return Ok(stream) };
        let secured = tokio::time::timeout(timeout, tls.secure(stream, node)).await;
        secured.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// Resolves `host:port` and tries each address in order, with `timeout` per attempt. A path with a slash names a
    /// Unix socket, which never uses TLS.
    ///
    /// # Errors
    /// The resolver's error, or that of the last attempt.
    pub async fn connect_by_name(&self, host_port: &str, timeout: Duration) -> io::Result<Stream> {
        if is_socket_path(host_port) {
            return tokio::time::timeout(timeout, UnixStream::connect(host_port)).await?.map(Stream::Unix);
        }
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for address in self.net.resolve(host_port).await? {
            match self.connect(address, None, timeout).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

/// Returns true if a client's address is the path of a Unix socket.
pub(crate) fn is_socket_path(address: &str) -> bool {
    address.contains('/') && !address.contains("://")
}

/// A bound TCP or Unix listener.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub enum Listener {
    /// TCP.
    Tcp(TcpListener),
    /// Unix domain.
    Unix(UnixListener),
    /// Simulated TCP.
    #[cfg(any(test, feature = "sim"))]
    Sim(turmoil::net::TcpListener),
}

#[cfg_attr(not(feature = "sim"), doc(hidden))]
impl Net {
    /// Binds a TCP listener; port 0 takes a free one.
    ///
    /// # Errors
    /// Any error from `bind` and `listen`.
    pub async fn listen(self, address: SocketAddr) -> io::Result<Listener> {
        match self {
            Self::Os => {
                let socket = match address {
                    SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4()?,
                    SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6()?,
                };
                // A node restarted at once must get its port back while old connections linger in TIME_WAIT.
                socket.set_reuseaddr(true)?;
                socket.bind(address)?;
                socket.listen(BACKLOG).map(Listener::Tcp)
            }
            #[cfg(any(test, feature = "sim"))]
            Self::Sim => turmoil::net::TcpListener::bind(address).await.map(Listener::Sim),
        }
    }

    /// Opens a TCP connection.
    ///
    /// # Errors
    /// Any error from `connect`; `TimedOut` after `timeout`.
    pub async fn connect(self, address: SocketAddr, timeout: Duration) -> io::Result<Stream> {
        self.connect_from(Shard::ONLY, address, timeout).await
    }

    async fn connect_from(self, shard: Shard, address: SocketAddr, timeout: Duration) -> io::Result<Stream> {
        let dial = async {
            match self {
                Self::Os => shard.connect(address).await.and_then(Stream::tcp),
                #[cfg(any(test, feature = "sim"))]
                Self::Sim => turmoil::net::TcpStream::connect(address).await.map(Stream::Sim),
            }
        };
        tokio::time::timeout(timeout, dial).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// Binds a UDP socket.
    ///
    /// # Errors
    /// Any error from `bind`.
    pub async fn udp(self, address: SocketAddr) -> io::Result<Udp> {
        match self {
            Self::Os => tokio::net::UdpSocket::bind(address).await.map(Udp::Os),
            #[cfg(any(test, feature = "sim"))]
            Self::Sim => turmoil::net::UdpSocket::bind(address).await.map(Udp::Sim),
        }
    }

    /// Resolves `host:port`. If any addresses have the same family as `own`, returns only those.
    ///
    /// # Errors
    /// Name resolution failed.
    pub async fn resolve_for(self, own: SocketAddr, host_port: &str) -> io::Result<Vec<SocketAddr>> {
        let mut found = self.resolve(host_port).await?;
        if found.iter().any(|address| address.is_ipv4() == own.is_ipv4()) {
            found.retain(|address| address.is_ipv4() == own.is_ipv4());
        }
        Ok(found)
    }

    /// Resolves `host:port`.
    async fn resolve(self, host_port: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host_port.parse() {
            return Ok(vec![address]);
        }
        match self {
            Self::Os => {
                let (sender, found) = oneshot::channel();
                let name = host_port.to_owned();
                let lookup = move || sender.send(name.to_socket_addrs().map(Iterator::collect));
                // Use a detached thread. A lookup can block for seconds, which would delay shutdown of the runtime.
                std::thread::Builder::new().name("resolver".into()).spawn(lookup)?;
                found.await.unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
            }
            #[cfg(any(test, feature = "sim"))]
            Self::Sim => Err(io::Error::new(io::ErrorKind::InvalidInput, "simulated hosts are named by address")),
        }
    }
}

/// Listens on a Unix domain socket, replacing a stale socket file.
///
/// # Errors
/// `AddrInUse` if the socket is in use or the path is not a socket; the file is then left in place. Otherwise an error
/// from `connect` or `bind`.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub fn listen_unix(path: &Path) -> io::Result<(Listener, SocketFile)> {
    use std::os::unix::fs::FileTypeExt;
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => {
            match std::os::unix::net::UnixStream::connect(path) {
                // Only a refusal proves that the socket is stale. Other errors may mean it is busy or access is denied.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path)?,
                Err(error) => return Err(error),
                Ok(_) => return Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens there")),
            }
        }
        Ok(_) => return Err(io::Error::new(io::ErrorKind::AddrInUse, "the path exists and is not a socket")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(path).map(Listener::Unix)?;
    Ok((listener, SocketFile::at(path)?))
}

/// Identifies the file of a bound Unix socket. Its inode cannot be reused while the socket is open.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub struct SocketFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketFile {
    fn at(path: &Path) -> io::Result<Self> {
        use std::os::unix::fs::MetadataExt;
        let found = std::fs::symlink_metadata(path)?;
        Ok(Self { path: path.to_owned(), device: found.dev(), inode: found.ino() })
    }

    /// Removes the file unless it was deleted or replaced. Call this while the socket is open.
    ///
    /// # Errors
    /// `lstat` or `unlink` failed. A missing file is not an error.
    pub fn remove(&self) -> io::Result<()> {
        match Self::at(&self.path) {
            Ok(found) if found == *self => std::fs::remove_file(&self.path),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Listener {
    /// Accepts a connection.
    ///
    /// # Errors
    /// `accept` failed. Some errors are transient, such as too many open files.
    pub async fn accept(&self) -> io::Result<Stream> {
        match self {
            Self::Tcp(listener) => listener.accept().await.and_then(|(stream, _)| Stream::tcp(stream)),
            Self::Unix(listener) => listener.accept().await.map(|(stream, _): (UnixStream, _)| Stream::Unix(stream)),
            #[cfg(any(test, feature = "sim"))]
            Self::Sim(listener) => listener.accept().await.map(|(stream, _)| Stream::Sim(stream)),
        }
    }

    /// The bound TCP address; `None` for a Unix socket.
    ///
    /// # Errors
    /// Any error from `getsockname`.
    pub fn address(&self) -> io::Result<Option<SocketAddr>> {
        match self {
            Self::Tcp(listener) => listener.local_addr().map(Some),
            Self::Unix(_) => Ok(None),
            #[cfg(any(test, feature = "sim"))]
            Self::Sim(listener) => listener.local_addr().map(Some),
        }
    }
}

#[doc(hidden)]
pub use self::deprecated::root::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replaced_socket_file_is_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let (_first, of_first) = listen_unix(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        of_first.remove().unwrap();
        let (_second, of_second) = listen_unix(&path).unwrap();
        of_first.remove().unwrap();
        assert!(path.exists());
        of_second.remove().unwrap();
        assert!(!path.exists());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn stalled_client_times_out() {
        use std::io::Write;
        let listener = PlainListener::bind("127.0.0.1:0").unwrap();
        end_stalled(&listener, Duration::from_millis(100)).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_write_timeout(Some(crate::base::test_cases::HANG_DEADLINE)).unwrap();
        let error = std::iter::repeat_with(|| stream.write_all(&[0; 65_536])).find_map(Result::err).unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn kernel_buffers_little_for_a_stalled_client() {
        use std::io::Write;
        let listener = PlainListener::bind("127.0.0.1:0").unwrap();
        limit_unsent(&listener).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        let accepted: usize = std::iter::from_fn(|| stream.write(&[0; 65_536]).ok()).sum();
        assert!(accepted < 1 << 20, "{accepted} bytes");
    }

    #[tokio::test]
    async fn only_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        // Connecting to a datagram socket fails even though it is in use.
        let lives = dir.path().join("lives");
        let _owner = std::os::unix::net::UnixDatagram::bind(&lives).unwrap();
        assert!(listen_unix(&lives).is_err() && lives.exists());
        let dead = dir.path().join("dead");
        drop(std::os::unix::net::UnixListener::bind(&dead).unwrap());
        assert!(dead.exists() && listen_unix(&dead).is_ok());
    }
}
