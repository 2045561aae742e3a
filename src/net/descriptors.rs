//! Raises the file descriptor limit and divides it among peers, clients and job deliveries.

use std::io;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Descriptors for standard streams, listeners, signals and the main, liveness, network, scheduler and admin runtimes:
/// about 30, plus one for each optional listener. The rest covers briefly opened files.
const OWN: u64 = 32;
/// Descriptors used by the runtime of each data or I/O thread.
const OWN_PER_THREAD: u64 = 4;
/// Minimum reserve per data thread for links to and from two peers and for unidentified connections.
const OTHERS_PER_THREAD: u64 = 8;
/// The reserve when the limit is high.
const OTHERS: u64 = 1024;
/// Descriptors per job delivery. A command has two pipes and a process handle. A webhook has one connection, and may
/// leave it in the pool.
const PER_DELIVERY: usize = 4;
/// The highest soft limit that macOS always accepts. Its hard limit is usually infinite.
const APPLE_OPEN_MAX: u64 = 10_240;

/// The file descriptor limit is too low to run a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the hard limit on open files, {limit}, is too low: with {threads} threads at least {least} are needed")]
pub struct TooFew {
    /// The limit.
    pub limit: u64,
    /// Number of data and I/O threads.
    pub threads: usize,
    /// The minimum limit required.
    pub least: u64,
}

/// Raises the soft limit on open files to the hard limit, or on macOS to at most 10,240, and returns it. A low limit
/// only benefits programs that use `select`.
///
/// # Errors
/// `getrlimit` or `setrlimit` failed. The limit is unchanged.
pub fn raise() -> io::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let wanted = if cfg!(target_vendor = "apple") { hard.min(soft.max(APPLE_OPEN_MAX)) } else { hard };
    if soft < wanted {
        setrlimit(Resource::RLIMIT_NOFILE, wanted, hard)?;
    }
    Ok(wanted)
}

/// The maximum number of clients for `limit` descriptors. After the node's own, a quarter (at most 1024, but at least 8
/// per thread) is reserved, so that clients cannot lock out peers and the admin endpoint.
///
/// # Errors
/// [`TooFew`] if no client fits.
pub fn clients(limit: u64, threads: usize) -> Result<usize, TooFew> {
    let own = OWN + OWN_PER_THREAD * threads as u64;
    let others = OTHERS_PER_THREAD * threads as u64;
    let least = own + others + 1;
    if limit < least {
        return Err(TooFew { limit, threads, least });
    }
    let left = limit - own;
    let clients = left - others.max(OTHERS.min(left / 4));
    Ok(usize::try_from(clients).unwrap_or(usize::MAX))
}

/// Divides the result of [`clients`] into a maximum of clients and a maximum of simultaneous job deliveries. Deliveries
/// get an eighth of the descriptors, and any others that `wanted_clients` leaves.
#[doc(hidden)]
pub fn divide(available: usize, wanted_clients: usize) -> (usize, usize) {
    let clients = wanted_clients.min(available - available / 8);
    (clients, ((available - clients) / PER_DELIVERY).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_for_peers_and_files() {
        let fit = [57, 64, 1024, 1 << 20].map(|limit| clients(limit, 2));
        assert_eq!(fit, [Ok(1), Ok(8), Ok(738), Ok((1 << 20) - 40 - 1024)]);
        assert_eq!(clients(1024, 64), Ok(1024 - 32 - 64 * 12));
        assert_eq!(clients(56, 2), Err(TooFew { limit: 56, threads: 2, least: 57 }));
        assert!(clients(0, 256).is_err());
    }

    #[test]
    fn deliveries_have_a_reserve_and_get_what_clients_leave() {
        assert_eq!([divide(800, 20_000), divide(800, 400), divide(1, 20_000)], [(700, 25), (400, 100), (1, 1)]);
    }
}
