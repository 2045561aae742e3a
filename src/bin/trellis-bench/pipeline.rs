//! The I/O-free state of one connection: its output buffer, pending requests and reply parser.

use std::collections::VecDeque;
use std::sync::Arc;

use rand::rngs::SmallRng;

use trellis::base::slot::Slot;

use super::cluster::Slots;
use super::command::{Command, Mix, Protocol};
use super::encode::Encoder;
use super::keys::Keys;
use super::replies::{Expected, ProtocolError, ReplyParser, Step};
use super::sizes::Sizes;
use super::tally::Tally;

/// The workload shared by all connections.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) protocol: Protocol,
    pub(crate) mix: Mix,
    pub(crate) sizes: Sizes,
    pub(crate) encoder: Encoder,
    /// The encoded login request, or empty without authentication.
    pub(crate) login: Vec<u8>,
    /// Values that are read are compared with what was stored.
    pub(crate) verifies: bool,
}

/// Maximum attempts to sample a key in the server's slots. After that, any key is used.
const DRAWS_MAX: usize = 10_000;

/// Returns true if the line reports a successful login.
pub(crate) fn is_login_ok(line: &[u8]) -> bool {
    line.starts_with(b"+") || line.starts_with(b"STORED")
}

struct Pending {
    start: u64,
    key: u64,
    /// Index in the mix.
    command: usize,
}

/// A connection's requests and replies.
pub(crate) struct Pipeline {
    out: Vec<u8>,
    sent: usize,
    /// True until the login reply arrives.
    awaits_login: bool,
    pending: VecDeque<Pending>,
    /// An incomplete line from the previous read.
    tail: Vec<u8>,
    counter: ReplyParser,
    keys: Keys,
    slots: Option<Arc<Slots>>,
    /// Scratch buffer for encoding a candidate key.
    key_buf: Vec<u8>,
}

impl Pipeline {
    /// Creates the state for a connection that requests `keys`, restricted to `slots` if given.
    pub(crate) fn new(workload: &Workload, keys: Keys, slots: Option<Arc<Slots>>, depth: usize) -> Self {
        Self {
            out: workload.login.clone(),
            sent: 0,
            awaits_login: !workload.login.is_empty(),
            pending: VecDeque::with_capacity(depth),
            tail: Vec::new(),
            counter: ReplyParser::new(workload.protocol, workload.verifies),
            keys,
            slots,
            key_buf: Vec::new(),
        }
    }

    /// Queues a request whose latency counts from `start`. Returns false if the keys are exhausted.
    pub(crate) fn queue_request(&mut self, workload: &Workload, rng: &mut SmallRng, start: u64) -> bool {
        let index = workload.mix.sample(rng);
        let command = workload.mix.commands()[index];
        let Some(key) = self.key(workload, rng, command) else { return false };
        let bytes = if command.has_value() { workload.sizes.sample(rng) } else { 0 };
        workload.encoder.request(&mut self.out, command, key, bytes);
        self.pending.push_back(Pending { start, key, command: index });
        true
    }

    fn key(&mut self, workload: &Workload, rng: &mut SmallRng, command: Command) -> Option<u64> {
        let Some(slots) = &self.slots else { return self.keys.next(rng) };
        // Sequential generators are exempt from the attempt limit, so that each key goes only to its owner.
        let is_walk = matches!(self.keys, Keys::Walk { .. });
        let mut draws = 0;
        loop {
            let key = self.keys.next(rng)?;
            draws += 1;
            self.key_buf.clear();
            workload.encoder.key(&mut self.key_buf, command, key);
            if slots.contains(Slot::of(&self.key_buf)) || draws >= DRAWS_MAX && !is_walk {
                return Some(key);
            }
        }
    }

    /// Returns the unsent bytes.
    pub(crate) fn unsent(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    /// Marks `bytes` as sent.
    pub(crate) fn sent(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
        }
    }

    /// Requests without a reply.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Moves leftover input to the front of `buffer` and returns its length.
    pub(crate) fn restore(&mut self, buffer: &mut [u8]) -> usize {
        let leftover = self.tail.len();
        buffer[..leftover].copy_from_slice(&self.tail);
        self.tail.clear();
        leftover
    }

    /// Processes received bytes and returns the number of complete replies.
    ///
    /// # Errors
    /// After [`ProtocolError`], the caller must fail pending requests with [`Self::fail_pending`].
    pub(crate) fn on_input(
        &mut self,
        mut bytes: &[u8],
        now: u64,
        workload: &Workload,
        tally: &mut Tally,
    ) -> Result<u64, ProtocolError> {
        if self.awaits_login {
            let Some(end) = memchr::memchr(b'\n', bytes) else {
                self.tail.extend_from_slice(bytes);
                return Ok(0);
            };
            if !is_login_ok(&bytes[..end]) {
                return Err(ProtocolError);
            }
            bytes = &bytes[end + 1..];
            self.awaits_login = false;
        }

        let mut replies = 0;
        while !bytes.is_empty() {
            // An unsolicited reply is a protocol error.
            let Pending { start, key, command } = self.pending.front().ok_or(ProtocolError)?;
            let expected = Expected { command: workload.mix.commands()[*command], key: *key };
            match self.counter.step(bytes, expected, &workload.encoder)? {
                Step::More(read) => {
                    self.tail.extend_from_slice(&bytes[read..]);
                    break;
                }
                Step::Whole(read, outcome) => {
                    bytes = &bytes[read..];
                    tally.record_reply(*command, *start, now, outcome);
                    self.pending.pop_front();
                    replies += 1;
                }
            }
        }
        Ok(replies)
    }

    /// Fails all pending requests and resets the state for a new connection.
    pub(crate) fn fail_pending(&mut self, reason: &str, workload: &Workload, tally: &mut Tally) {
        for Pending { start, .. } in self.pending.drain(..) {
            tally.record_lost(start, reason);
        }
        self.out.clone_from(&workload.login);
        self.awaits_login = !workload.login.is_empty();
        self.tail.clear();
        self.sent = 0;
        self.counter = ReplyParser::new(workload.protocol, workload.verifies);
    }
}

#[cfg(test)]
mod tests {
    use super::super::keys::{Distribution, Rounds, Share};
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;

    fn workload(protocol: Protocol, mix: &str) -> Workload {
        Workload {
            protocol,
            mix: Mix::new(&mix.parse().unwrap(), protocol).unwrap(),
            sizes: Sizes::Range(0, 40),
            encoder: Encoder::new(protocol, "k:", 40, None),
            login: Vec::new(),
            verifies: true,
        }
    }

    /// Simulates a memcached server on which every read is a hit.
    fn replies(requests: &[u8]) -> Vec<u8> {
        let text = String::from_utf8(requests.to_vec()).unwrap();
        let mut out = String::new();
        let mut lines = text.split("\r\n").filter(|line| !line.is_empty());
        while let Some(line) = lines.next() {
            let words: Vec<&str> = line.split(' ').collect();
            match words[0] {
                "get" => out.push_str(&format!("VALUE {0} 0 {1}\r\n{0}\r\nEND\r\n", words[1], words[1].len())),
                "mg" => out.push_str(&format!("VA {}\r\n{}\r\n", words[1].len(), words[1])),
                "ms" => {
                    out.push_str("HD\r\n");
                    (words[2] != "0").then(|| lines.next());
                }
                other => panic!("{other}"),
            }
        }
        out.into_bytes()
    }

    proptest! {
        #[test]
        fn every_request_is_counted_once_however_replies_arrive(seed: u64, count in 1usize..60, cut in 1usize..50) {
            let workload = workload(Protocol::Memcached, "get,mg:2,ms:3");
            let mut rng = SmallRng::seed_from_u64(seed);
            let keys = Keys::new(Distribution::Uniform, 1000, 1.0, Share { n: 0, of: 1 });
            let mut pipe = Pipeline::new(&workload, keys, None, count);
            let mut tally = Tally::new(3, 0);
            for _ in 0..count {
                prop_assert!(pipe.queue_request(&workload, &mut rng, 5));
            }
            let replies = replies(pipe.unsent());
            let mut buffer = vec![0; 4096];
            let mut whole = 0;
            for chunk in replies.chunks(cut) {
                let leftover = pipe.restore(&mut buffer);
                buffer[leftover..leftover + chunk.len()].copy_from_slice(chunk);
                whole += pipe.on_input(&buffer[..leftover + chunk.len()], 9, &workload, &mut tally).unwrap();
            }
            prop_assert_eq!((whole, tally.successes(), tally.failures()), (count as u64, count as u64, 0));
            prop_assert_eq!(pipe.pending(), 0);
            prop_assert_eq!(tally.latencies().max(), 4);
        }
    }

    #[test]
    fn resets_after_a_broken_connection() {
        let workload = workload(Protocol::Resp, "get");
        let keys = Keys::walk(10, Share { n: 0, of: 1 }, Rounds::Endless);
        let mut pipe = Pipeline::new(&workload, keys, None, 2);
        let mut tally = Tally::new(1, 0);
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..2 {
            assert!(pipe.queue_request(&workload, &mut rng, 1));
        }
        assert_eq!(pipe.on_input(b"$3\r\nk:", 2, &workload, &mut tally), Ok(0));
        pipe.fail_pending("(gone)", &workload, &mut tally);
        assert_eq!((tally.errors["(gone)"], pipe.pending(), pipe.unsent().len()), (2, 0, 0));
        assert!(pipe.queue_request(&workload, &mut rng, 3));
        assert_eq!(pipe.on_input(b"$-1\r\n", 4, &workload, &mut tally), Ok(1));
        assert_eq!(pipe.on_input(b"+OK\r\n", 4, &workload, &mut tally), Err(ProtocolError), "unsolicited reply");
    }

    #[test]
    fn connections_to_owners_ask_for_their_keys_only() {
        let workload = workload(Protocol::Resp, "get");
        let lower = Arc::new(Slots::of([(0, 8191)]));
        let keys = Keys::walk(1000, Share { n: 0, of: 1 }, Rounds::One);
        let mut pipe = Pipeline::new(&workload, keys, Some(lower), 1000);
        let mut rng = SmallRng::seed_from_u64(1);
        while pipe.queue_request(&workload, &mut rng, 1) {}
        let expected = (0..1000).filter(|n| Slot::of(format!("k:{n:012}").as_bytes()).0 < 8192);
        assert!(pipe.pending.iter().map(|pending| pending.key).eq(expected));
    }
}
