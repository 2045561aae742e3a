//! One run against one server: connects, starts workers, samples CPU time around the measurement and merges the
//! results.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use trellis::options::secrets;

use super::arrivals::Arrivals;
use super::clock::{Clock, nanos};
use super::cluster::{self, CONNECT_MAX, Slots};
use super::command::{Command, Mix, Protocol};
use super::cpu;
use super::encode::{self, Encoder};
use super::keys::{Keys, Rounds, Share};
use super::pipeline::{Pipeline, Workload, is_login_ok};
use super::tally::Tally;
use super::worker::{Connection, Progress, Task, Worker};
use super::{Failure, arguments::Arguments};

/// Minimum pipeline depth of the load phase.
const LOAD_DEPTH: usize = 64;
/// Maximum length of a login reply.
const LINE_BYTES_MAX: u64 = 4096;
/// Interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// One server, or the nodes of one cluster.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) addresses: Vec<SocketAddr>,
    /// The process ID from `--pid`.
    pid: Option<u32>,
}

/// Addresses to connect to, with their slots in cluster mode.
type Endpoints = Vec<(SocketAddr, Option<Arc<Slots>>)>;

/// The results of a run.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) tally: Tally,
    /// CPU time during the measurement.
    pub(crate) server: Option<Duration>,
    pub(crate) own: Option<Duration>,
}

/// The phase of a benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Stores every key, and counters where the mix has commands that need them.
    Load(Command),
    /// Measures the requested workload.
    Measure,
}

impl Server {
    /// Resolves a server's addresses. An invalid address is a usage error.
    pub(crate) fn find(name: &str, addresses: &[String], pid: Option<u32>) -> Result<Self, Failure> {
        let resolved = addresses.iter().map(|address| {
            let found = address.to_socket_addrs().ok().and_then(|mut found| found.next());
            found.ok_or_else(|| Failure::Usage(format!("`{address}` is not a valid address: expected host:port")))
        });
        let addresses = resolved.collect::<Result<Vec<_>, _>>()?;
        Ok(Self { name: name.to_owned(), addresses, pid })
    }

    /// Returns the PIDs of all endpoints, or none if any is unknown, because a partial CPU total would mislead.
    fn processes(&self, endpoints: &Endpoints) -> Vec<u32> {
        if let Some(pid) = self.pid {
            return vec![pid];
        }
        let found: Option<Vec<u32>> = endpoints.iter().map(|(address, _)| cpu::listener(*address)).collect();
        let mut pids = found.unwrap_or_default();
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    fn endpoints(&self, cluster: bool, login: &[u8]) -> Result<Endpoints, Failure> {
        if !login.is_empty() {
            for address in &self.addresses {
                try_login(*address, login)?;
            }
        }
        if cluster {
            let owners = cluster::owners(self.addresses[0], login).map_err(Failure::Unreachable)?;
            return Ok(owners.into_iter().map(|(address, slots)| (address, Some(Arc::new(slots)))).collect());
        }
        Ok(self.addresses.iter().map(|address| (*address, None)).collect())
    }
}

/// Returns the total CPU time of the processes, or `None` if it is unknown.
fn cpu_time(pids: &[u32]) -> Option<Duration> {
    let used = pids.iter().map(|pid| cpu::of(*pid)).sum::<Option<Duration>>();
    used.filter(|_| !pids.is_empty())
}

impl Phase {
    /// Returns the load phases that `mix` needs.
    pub(crate) fn loads(protocol: Protocol, mix: &Mix) -> Vec<Self> {
        let counts = protocol == Protocol::Memcached && mix.commands().contains(&Command::Incr);
        let counters = counts.then_some(Self::Load(Command::MetaArithmetic));
        [Self::Load(Command::Set)].into_iter().chain(counters).collect()
    }
}

/// Runs `phase` and passes the reply and error totals to `watch` once per second.
///
/// # Errors
/// Connecting fails or a system resource is exhausted.
pub(crate) fn run(
    arguments: &Arguments,
    server: &Server,
    phase: Phase,
    watch: &mut dyn FnMut(u64, u64),
) -> Result<Run, Failure> {
    let workload = workload(arguments, phase)?;
    let endpoints = server.endpoints(arguments.cluster, &workload.login)?;
    let pids = server.processes(&endpoints);

    let count = usize::try_from(arguments.connections).expect("a u32").max(endpoints.len());
    let threads = usize::try_from(arguments.threads).expect("a u32").min(count);
    let depth = usize::try_from(arguments.pipeline).expect("a u32");
    let depth = if phase == Phase::Measure { depth } else { depth.max(LOAD_DEPTH) };

    let mut groups: Vec<Vec<Connection>> = (0..threads).map(|_| Vec::new()).collect();
    for n in 0..count {
        let (address, slots) = &endpoints[n % endpoints.len()];
        // In cluster mode, the connections to each owner divide the key space. Otherwise all connections do.
        let (place, of) = if slots.is_some() {
            (n / endpoints.len(), (count - 1 - n % endpoints.len()) / endpoints.len() + 1)
        } else {
            (n, count)
        };
        let share = Share { n: place as u64, of: of as u64 };
        let pipe = Pipeline::new(&workload, keys(arguments, phase, share), slots.clone(), depth);
        let stream = connect(*address).map_err(|error| Failure::Unreachable(format!("{address}: {error}")))?;
        groups[n * threads / count].push(Connection::new(*address, stream, pipe));
    }

    let progress: Vec<Progress> = groups.iter().map(|_| Progress::default()).collect();
    let (sender, receiver) = channel();
    let clock = Clock::start();
    let task = |n| task(arguments, phase, depth, Share { n: n as u64, of: threads as u64 });
    let from = task(0).from;

    thread::scope(|scope| {
        let mut before = (from == 0).then(|| (cpu_time(&pids), cpu::own()));
        for (n, connections) in groups.into_iter().enumerate() {
            let workload = &workload;
            let progress = &progress[n];
            let sender = sender.clone();
            scope.spawn(move || work(workload, task(n), clock, progress, connections, &sender));
        }
        drop(sender);

        let mut tally = Tally::new(workload.mix.commands().len(), from);
        let mut left = threads;
        let mut report_at = 0;
        while left > 0 {
            let wake_at = if before.is_none() { from } else { report_at };
            match receiver.recv_timeout(clock.until(wake_at).min(PROGRESS_INTERVAL)) {
                Ok(result) => {
                    tally.merge(&result?);
                    left -= 1;
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Failure::System("a worker thread exited unexpectedly".into()));
                }
                Err(RecvTimeoutError::Timeout) if before.is_none() && clock.now() >= from => {
                    before = Some((cpu_time(&pids), cpu::own()));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            if clock.now() >= report_at {
                report_at = clock.now() + nanos(PROGRESS_INTERVAL);
                let sum = |of: fn(&Progress) -> u64| progress.iter().map(of).sum();
                watch(sum(|of| of.replies.load(Ordering::Relaxed)), sum(|of| of.errors.load(Ordering::Relaxed)));
            }
        }

        let (server_before, own_before) = before.unwrap_or_default();
        let used = |now: Option<Duration>, before: Option<Duration>| now?.checked_sub(before?);
        let server = used(cpu_time(&pids), server_before);
        let own = used(cpu::own(), own_before);
        Ok(Run { tally, server, own })
    })
}

fn work(
    workload: &Workload,
    task: Task,
    clock: Clock,
    progress: &Progress,
    connections: Vec<Connection>,
    sender: &Sender<Result<Tally, Failure>>,
) {
    let worker = Worker::new(workload, task, clock, progress, connections);
    let result = worker.and_then(Worker::run).map_err(|error| Failure::System(error.to_string()));
    // The result is not needed if another worker has failed.
    let _ = sender.send(result);
}

fn workload(arguments: &Arguments, phase: Phase) -> Result<Workload, Failure> {
    let mix = match phase {
        Phase::Load(command) => Mix::only(command),
        Phase::Measure => Mix::new(&arguments.mix, arguments.protocol).map_err(Failure::Usage)?,
    };
    Ok(Workload {
        protocol: arguments.protocol,
        mix,
        sizes: arguments.value_size.clone(),
        encoder: Encoder::new(arguments.protocol, &arguments.prefix, arguments.value_size.max(), arguments.ttl),
        login: login(arguments)?,
        verifies: arguments.verify,
    })
}

/// Encodes the login request, if any.
fn login(arguments: &Arguments) -> Result<Vec<u8>, Failure> {
    let login = secrets::login(arguments.user.as_deref(), arguments.password_file.as_deref());
    let login = login.map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(login.map_or_else(Vec::new, |(user, password)| encode::login(arguments.protocol, &user, &password)))
}

/// Tests the credentials, so that a rejection is reported with its reason.
fn try_login(address: SocketAddr, login: &[u8]) -> Result<(), Failure> {
    let line = (|| {
        let mut stream = TcpStream::connect_timeout(&address, CONNECT_MAX)?;
        stream.set_read_timeout(Some(CONNECT_MAX))?;
        stream.write_all(login)?;
        let mut line = String::new();
        BufReader::new(stream).take(LINE_BYTES_MAX).read_line(&mut line)?;
        Ok(line)
    })();
    match line.map_err(|error: std::io::Error| Failure::Unreachable(format!("{address}: {error}")))? {
        line if is_login_ok(line.as_bytes()) => Ok(()),
        line => Err(Failure::Unreachable(format!("{address} rejected the login: {}", line.trim_end()))),
    }
}

fn keys(arguments: &Arguments, phase: Phase, share: Share) -> Keys {
    match phase {
        Phase::Load(_) => Keys::walk(arguments.keys, share, Rounds::One),
        Phase::Measure => Keys::new(arguments.distribution, arguments.keys, arguments.exponent, share),
    }
}

fn task(arguments: &Arguments, phase: Phase, depth: usize, share: Share) -> Task {
    let seed = arguments.seed.wrapping_mul(1000).wrapping_add(share.n);
    if phase != Phase::Measure {
        return Task { depth, from: 0, end: u64::MAX, quota: u64::MAX, arrivals: None, seed };
    }
    let from = nanos(arguments.warm_up);
    let (end, quota) = match arguments.requests {
        // The first threads take the remainder.
        Some(requests) => (u64::MAX, requests / share.of + u64::from(share.n < requests % share.of)),
        None => (from + nanos(arguments.duration), u64::MAX),
    };
    let arrivals = arguments.rate.map(|rate| Arrivals::new(rate, share));
    Task { depth, from, end, quota, arrivals, seed }
}

fn connect(address: SocketAddr) -> std::io::Result<mio::net::TcpStream> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_MAX)?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(mio::net::TcpStream::from_std(stream))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn threads_share_a_number_of_requests_exactly(requests in 1u64..100_000, threads in 1u64..20) {
            let line = format!("trellis-bench h:1 -n {requests}");
            let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
            let shares = (0..threads).map(|n| task(&arguments, Phase::Measure, 1, Share { n, of: threads }).quota);
            prop_assert_eq!(shares.sum::<u64>(), requests);
        }
    }

    #[test]
    fn memcached_counters_are_preloaded() {
        let loads = |protocol, mix: &str| Phase::loads(protocol, &Mix::new(&mix.parse().unwrap(), protocol).unwrap());
        assert_eq!(loads(Protocol::Resp, "incr"), [Phase::Load(Command::Set)]);
        let both = [Phase::Load(Command::Set), Phase::Load(Command::MetaArithmetic)];
        assert_eq!(loads(Protocol::Memcached, "get,incr"), both);
    }
}
