//! Keeps a node from starting while an earlier process has its ID, as when its data directory is a copy.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use super::disk::Recovered;
use super::{CannotJoin, DiskError, StartError, time};
use crate::actors::control::duplicates::{ANSWER_MAX, PROCESS_PAGE, Process, read_page};
use crate::actors::paths::Dialer;
use crate::actors::runtime::task::join_all;
use crate::config::{Config, Services};
use crate::disk::OpenError;
use crate::disk::small_files::SmallFiles;
use crate::net::Net;
use crate::net::client::{Client, ClientError};

/// How long to wait for a process whose port accepts a connection, because it may be busy or paused.
const PAUSED_MAX: Duration = Duration::from_secs(5);
const HOW_TO_USE_A_COPY: &str = "make another cluster from a copy with `trellis-cli disk backup`; if the other process \
    is permanently gone and this directory is to replace it, start with --allow-copied-data-dir";

/// Where a starting node is.
pub(super) struct Addresses<'a> {
    /// Empty for an outbound-only node.
    pub(super) advertised: &'a str,
    /// The bound address, and the one for gossip.
    pub(super) own: [SocketAddr; 2],
}

/// Fails if an earlier process with this ID answers, at the stored address or through one of `members`, or did at an
/// earlier start.
pub(super) async fn check(
    dialer: &Dialer,
    config: &Config,
    services: &Services,
    at: &Addresses<'_>,
    recovered: Option<&Recovered>,
    members: &[SocketAddr],
) -> Result<(), StartError> {
    let stored = recovered.and_then(Recovered::me);
    let directory = config.data_dir.as_deref().filter(|_| stored.is_some());
    let files = directory.map(SmallFiles::new);
    let refuse = |address: &str| match directory {
        Some(path) => {
            let error = io::Error::other(copy_refusal(address));
            StartError::Disk(DiskError::Open(OpenError::Io { place: path.display().to_string(), error }))
        }
        None => StartError::Listen { what: "the cluster".into(), error: io::Error::other(CannotJoin(in_use(address))) },
    };

    let refused = files.as_ref().map(SmallFiles::read_copied).transpose().map_err(DiskError::Open)?.flatten();
    if let Some(address) = refused.as_ref().filter(|_| !services.allow_copied_data_dir) {
        return Err(refuse(address));
    }

    let stored_address = stored.filter(|me| !me.is_outbound_only()).map(|me| me.address.as_str());
    let bootstrap = recovered.and_then(Recovered::held).map(|held| held.founding);
    let is_original =
        |process: &Process| !process.is_stopping && bootstrap.zip(process.bootstrap).is_none_or(|(a, b)| a == b);
    let earlier = find_earlier(dialer, at, stored_address, members).await.into_iter().find(is_original);

    if let Some(files) = files.filter(|_| earlier.is_some() || refused.is_some()) {
        files.write_copied(earlier.as_ref().map(|it| it.address.as_str())).map_err(DiskError::Open)?;
    }
    earlier.map_or(Ok(()), |process| Err(refuse(&process.address.escape_debug().to_string())))
}

pub(super) fn in_use(address: &str) -> String {
    format!("another process uses this node's id, at {address}, and it started first")
}

pub(super) fn copy_refusal(address: &str) -> String {
    format!("it is a copy: {}; {HOW_TO_USE_A_COPY}", in_use(address))
}

async fn find_earlier(
    dialer: &Dialer,
    at: &Addresses<'_>,
    stored: Option<&str>,
    members: &[SocketAddr],
) -> Vec<Process> {
    // No other process can be at an address that this one has bound. A copied `--advertise` names another machine.
    let has_address = is_local(dialer.identity.net, at.own, at.own[1]).await;
    if has_address && stored == Some(at.advertised) {
        return Vec::new();
    }
    let request = format!("{PROCESS_PAGE}/{}/{}", dialer.identity.node, if has_address { at.advertised } else { "" });
    let ask_member = async |address: &SocketAddr| {
        let ask = async { read_page(&mut dialer.client(*address).await.ok()?, &request).await.ok()? };
        serde_json::from_value(
            timeout(time::query_timeout(dialer) + dialer.round_trip.allow(ANSWER_MAX, 4), ask).await.ok()??,
        )
        .ok()
    };
    let moved_from = stored.filter(|stored| *stored != at.advertised);
    let direct = async { ask_directly(dialer, at.own, moved_from?).await };
    let (direct, through_members) = tokio::join!(direct, join_all(members.iter().map(&ask_member)));
    through_members.into_iter().chain([direct]).flatten().collect()
}

async fn ask_directly(dialer: &Dialer, own: [SocketAddr; 2], name: &str) -> Option<Process> {
    let identity = &dialer.identity;
    let address = time::resolve_seed(identity, own, name).await?;
    if own[0].ip().is_unspecified() && address.port() == own[0].port() && is_local(identity.net, own, address).await {
        return None;
    }
    let stream = identity.net.connect(address, time::query_timeout(dialer)).await.ok()?;
    let ask = async {
        let stream = identity.connector().secure(stream, None, PAUSED_MAX).await.map_err(ClientError::Unreachable)?;
        let mut client = Client::over(stream, (identity.pass(), identity.cluster.as_str())).await?;
        if client.welcomed.node != identity.node.as_str() {
            return Ok(None);
        }
        let process = read_page(&mut client, PROCESS_PAGE).await?.and_then(|page| serde_json::from_value(page).ok());
        Ok::<_, ClientError>(Some(Process { address: name.to_owned(), ..process.unwrap_or_default() }))
    };
    timeout(PAUSED_MAX, ask).await.ok()?.ok()?
}

/// Returns true if `address` belongs to this machine.
async fn is_local(net: Net, own: [SocketAddr; 2], address: SocketAddr) -> bool {
    match net {
        Net::Os => address.ip() == own[0].ip() || net.udp(SocketAddr::new(address.ip(), 0)).await.is_ok(),
        #[cfg(any(test, feature = "sim"))]
        Net::Sim => address.ip() == own[1].ip(),
    }
}
