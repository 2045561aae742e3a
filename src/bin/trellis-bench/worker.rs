//! One worker thread's non-blocking event loop. An event normally costs one read, one write and no allocation.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::arrivals::Arrivals;
use super::clock::Clock;
use super::pipeline::{Pipeline, Workload};
use super::tally::{BROKEN, Tally, UNANSWERED};
use super::timer::Timer;

/// Size of the read buffer. It fits leftover input plus a complete reply line.
const READ_BYTES: usize = 64 << 10;
/// Maximum events per poll.
const EVENTS: usize = 256;
/// Poll timeout.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Nanoseconds between reconnection attempts.
const RECONNECT_EVERY: u64 = 100_000_000;
/// Nanoseconds to wait for pending replies after the run.
const DRAIN_MAX: u64 = 5_000_000_000;

/// Nanoseconds without any reply after which the run is abandoned.
const SILENCE_MAX: u64 = 30_000_000_000;

/// One worker's parameters.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) depth: usize,
    /// `from..end` is the measurement period, in nanoseconds since the start.
    pub(crate) from: u64,
    pub(crate) end: u64,
    /// Maximum measured requests.
    pub(crate) quota: u64,
    /// The open-loop schedule. In a closed loop (`None`), a completed batch triggers the next.
    pub(crate) arrivals: Option<Arrivals>,
    pub(crate) seed: u64,
}

/// Live counters for the progress display.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) replies: AtomicU64,
    pub(crate) errors: AtomicU64,
}

/// A socket and its protocol state.
pub(crate) struct Connection {
    address: SocketAddr,
    stream: Option<TcpStream>,
    is_up: bool,
    /// Time of the next reconnection attempt.
    retry_at: u64,
    /// True once its keys are exhausted.
    is_done: bool,
    pipe: Pipeline,
}

impl Connection {
    /// Wraps a connected socket.
    pub(crate) fn new(address: SocketAddr, stream: TcpStream, pipe: Pipeline) -> Self {
        Self { address, stream: Some(stream), is_up: true, retry_at: 0, is_done: false, pipe }
    }
}

/// The state of one worker thread.
pub(crate) struct Worker<'a> {
    workload: &'a Workload,
    task: Task,
    clock: Clock,
    progress: &'a Progress,
    poll: Poll,
    timer: Timer,
    connections: Vec<Connection>,
    rng: SmallRng,
    tally: Tally,
    /// Measured requests started so far.
    started: u64,
    /// Arrival time of the last reply.
    last_reply_at: u64,
    /// The next connection in the open loop's round robin.
    on_ready: usize,
    /// Connections with newly queued requests.
    filled: Vec<usize>,
}

impl<'a> Worker<'a> {
    /// Creates a worker and registers its connections for polling.
    pub(crate) fn new(
        workload: &'a Workload,
        task: Task,
        clock: Clock,
        progress: &'a Progress,
        mut connections: Vec<Connection>,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        for (n, connection) in connections.iter_mut().enumerate() {
            if let Some(stream) = &mut connection.stream {
                poll.registry().register(stream, Token(n), Interest::READABLE | Interest::WRITABLE)?;
            }
        }

        let timer = Timer::new(poll.registry(), Token(usize::MAX))?;
        let tally = Tally::new(workload.mix.commands().len(), task.from);
        let rng = SmallRng::seed_from_u64(task.seed);
        let filled = Vec::with_capacity(connections.len());
        Ok(Self {
            workload,
            task,
            clock,
            progress,
            poll,
            timer,
            connections,
            rng,
            tally,
            started: 0,
            last_reply_at: clock.now(),
            on_ready: 0,
            filled,
        })
    }

    /// Runs until the task completes or times out. Only poll and timer errors are returned; connection errors are
    /// counted.
    pub(crate) fn run(mut self) -> io::Result<Tally> {
        let mut events = Events::with_capacity(EVENTS);
        let mut buffer = vec![0; READ_BYTES];
        for n in 0..self.connections.len() {
            self.refill(n);
        }

        while !self.is_over() {
            let wait = self.send_due()?;
            match self.poll.poll(&mut events, Some(wait)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }

            // Skip the timer's event, which only wakes the poll.
            let count = self.connections.len();
            for event in events.iter().filter(|event| event.token().0 < count) {
                self.on_ready(event.token().0, &mut buffer);
            }
            self.reconnect();
        }

        for connection in &mut self.connections {
            connection.pipe.fail_pending(UNANSWERED, self.workload, &mut self.tally);
        }
        self.tally.unsent = self.unsent();
        Ok(self.tally)
    }

    /// Returns the number of scheduled or requested operations that never started.
    fn unsent(&self) -> u64 {
        let of_quota = self.task.quota - self.started;
        match self.task.arrivals {
            Some(arrivals) => arrivals.left(self.task.end).min(of_quota),
            None if self.task.quota < u64::MAX => of_quota,
            None => 0,
        }
    }

    /// Returns true if the time or request quota is used up.
    fn is_spent(&self, now: u64) -> bool {
        now >= self.task.end || self.started >= self.task.quota
    }

    fn is_over(&self) -> bool {
        let now = self.clock.now();
        let has_more = match &self.task.arrivals {
            Some(arrivals) => arrivals.due() < self.task.end && self.started < self.task.quota,
            None => !self.is_spent(now) && !self.connections.iter().all(|connection| connection.is_done),
        };
        let pending = self.connections.iter().any(|connection| connection.pipe.pending() > 0);
        let is_late =
            now >= self.task.end.saturating_add(DRAIN_MAX) || now >= self.last_reply_at.saturating_add(SILENCE_MAX);
        !has_more && !pending || is_late
    }

    /// Handles a readiness event on connection `n`.
    fn on_ready(&mut self, n: usize, buffer: &mut [u8]) {
        let connection = &mut self.connections[n];
        let Some(stream) = &mut connection.stream else { return };
        if !connection.is_up {
            match (stream.take_error(), stream.peer_addr()) {
                (Ok(None), Ok(_)) => connection.is_up = stream.set_nodelay(true).is_ok(),
                // Still connecting.
                (Ok(None), Err(error)) if error.kind() == io::ErrorKind::NotConnected => return,
                _ => return self.disconnect(n),
            }
            self.refill(n);
            // Send the login, which `refill` does not do in an open loop.
            return self.write(n);
        }

        loop {
            let connection = &mut self.connections[n];
            let Some(stream) = &mut connection.stream else { return };
            let leftover = connection.pipe.restore(buffer);
            let read = match stream.read(&mut buffer[leftover..]) {
                Ok(0) => return self.disconnect(n),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(_) => return self.disconnect(n),
            };

            let now = self.clock.now();
            let before = self.tally.failures();
            let arrived = connection.pipe.on_input(&buffer[..leftover + read], now, self.workload, &mut self.tally);
            let Ok(replies) = arrived else { return self.disconnect(n) };
            if replies > 0 {
                self.last_reply_at = now;
            }
            self.progress.replies.fetch_add(replies, Ordering::Relaxed);
            self.progress.errors.fetch_add(self.tally.failures() - before, Ordering::Relaxed);

            // A short read has drained the socket. More data raises a new event.
            if leftover + read < buffer.len() {
                break;
            }
        }

        if self.connections[n].pipe.pending() == 0 && self.task.arrivals.is_none() {
            self.refill(n);
        } else if !self.connections[n].pipe.unsent().is_empty() {
            self.write(n);
        }
    }

    /// Sends a full pipeline of requests in a closed loop.
    fn refill(&mut self, n: usize) {
        let now = self.clock.now();
        if self.task.arrivals.is_some() || self.is_spent(now) {
            return;
        }
        for _ in 0..self.task.depth {
            let connection = &mut self.connections[n];
            if self.started >= self.task.quota {
                break;
            }
            if !connection.pipe.queue_request(self.workload, &mut self.rng, now) {
                connection.is_done = true;
                break;
            }
            self.started += u64::from(now >= self.task.from);
        }
        self.write(n);
    }

    /// Sends the requests that are due in an open loop. Returns the poll timeout.
    fn send_due(&mut self) -> io::Result<Duration> {
        let Some(mut arrivals) = self.task.arrivals else { return Ok(POLL_TIMEOUT) };

        let now = self.clock.now();
        let mut is_full = false;
        while arrivals.due() <= now && arrivals.due() < self.task.end && self.started < self.task.quota {
            let Some(n) = self.next_free() else {
                is_full = true;
                break;
            };
            if self.connections[n].pipe.unsent().is_empty() {
                self.filled.push(n);
            }
            if !self.connections[n].pipe.queue_request(self.workload, &mut self.rng, arrivals.due()) {
                self.connections[n].is_done = true;
                continue;
            }
            self.started += u64::from(arrivals.due() >= self.task.from);
            arrivals.advance();
        }
        self.task.arrivals = Some(arrivals);

        while let Some(n) = self.filled.pop() {
            self.write(n);
        }

        let wait = self.clock.until(arrivals.due());
        if !is_full && wait < POLL_TIMEOUT {
            return Ok(self.timer.set(wait)?.min(POLL_TIMEOUT));
        }
        Ok(POLL_TIMEOUT)
    }

    /// The next connection with room for a request.
    fn next_free(&mut self) -> Option<usize> {
        let count = self.connections.len();
        let depth = self.task.depth;
        let free =
            |connection: &Connection| connection.is_up && !connection.is_done && connection.pipe.pending() < depth;
        let n = (self.on_ready..self.on_ready + count).map(|n| n % count).find(|n| free(&self.connections[*n]))?;
        self.on_ready = n + 1;
        Some(n)
    }

    /// Writes until the buffer is empty or the socket would block.
    fn write(&mut self, n: usize) {
        let connection = &mut self.connections[n];
        let Some(stream) = connection.stream.as_mut().filter(|_| connection.is_up) else { return };
        while !connection.pipe.unsent().is_empty() {
            match stream.write(connection.pipe.unsent()) {
                Ok(sent) => connection.pipe.sent(sent),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => return self.disconnect(n),
            }
        }
    }

    /// Closes a connection, fails its pending requests and schedules a reconnection.
    fn disconnect(&mut self, n: usize) {
        let connection = &mut self.connections[n];
        let before = self.tally.failures();
        connection.pipe.fail_pending(BROKEN, self.workload, &mut self.tally);
        connection.stream = None;
        connection.is_up = false;
        connection.retry_at = self.clock.now().saturating_add(RECONNECT_EVERY);
        self.progress.errors.fetch_add(self.tally.failures() - before, Ordering::Relaxed);
    }

    /// Starts reconnections that are due.
    fn reconnect(&mut self) {
        if self.connections.iter().all(|connection| connection.stream.is_some()) {
            return;
        }
        let now = self.clock.now();
        for n in 0..self.connections.len() {
            let connection = &mut self.connections[n];
            if connection.stream.is_some() || connection.retry_at > now {
                continue;
            }
            let made = TcpStream::connect(connection.address).and_then(|mut stream| {
                self.poll.registry().register(&mut stream, Token(n), Interest::READABLE | Interest::WRITABLE)?;
                Ok(stream)
            });
            match made {
                Ok(stream) => connection.stream = Some(stream),
                Err(_) => connection.retry_at = now + RECONNECT_EVERY,
            }
        }
    }
}
