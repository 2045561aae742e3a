//! An incremental, zero-copy parser that classifies replies and checks that they match their requests.

use memchr::memchr;

use super::command::{Command, Protocol};
use super::encode::Encoder;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A success or a hit.
    Done,
    /// The key was missing or, for `add`, already existed.
    Miss,
    /// An error reply, identified by its first word.
    Refused(String),
    /// A complete reply that does not match the request.
    Wrong,
}

/// A protocol error. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProtocolError;

/// The result of one parsing step, with the number of bytes consumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The reply is incomplete.
    More(usize),
    /// The reply is complete.
    Whole(usize, Outcome),
}

/// The request that the next reply must match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) command: Command,
    pub(crate) key: u64,
}

/// Maximum line length, longer than any known server error.
pub(crate) const LINE_BYTES_MAX: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Line,
    /// A value: its length, the bytes left including CR LF, and whether it has matched so far.
    Value {
        bytes: usize,
        left: usize,
        is_valid: bool,
    },
    /// `END` after a value of memcached's text protocol.
    End {
        is_valid: bool,
    },
}

/// The parsed first line of a reply.
enum Header {
    All(Outcome),
    Value(usize),
}

/// Reads the replies of one connection.
#[derive(Debug)]
pub(crate) struct ReplyParser {
    protocol: Protocol,
    verifies: bool,
    state: State,
}

impl ReplyParser {
    /// Creates a parser. If `verifies` is set, it also checks the contents of values.
    pub(crate) fn new(protocol: Protocol, verifies: bool) -> Self {
        Self { protocol, verifies, state: State::Line }
    }

    /// Continues parsing the reply to `expected` from the unconsumed `bytes`.
    ///
    /// # Errors
    /// After [`ProtocolError`], the parser must not be reused.
    pub(crate) fn step(&mut self, bytes: &[u8], expected: Expected, encoder: &Encoder) -> Result<Step, ProtocolError> {
        let mut at = 0;
        loop {
            match self.state {
                State::Line => {
                    let Some(line) = line(&bytes[at..])? else { return Ok(Step::More(at)) };
                    at += line.len() + 2;
                    match self.parse_header(line, expected.command)? {
                        Header::All(outcome) => return Ok(Step::Whole(at, outcome)),
                        Header::Value(bytes) => self.state = State::Value { bytes, left: bytes + 2, is_valid: true },
                    }
                }
                State::Value { bytes: length, left, is_valid } => {
                    let chunk = &bytes[at..at + left.min(bytes.len() - at)];
                    at += chunk.len();
                    let is_valid = is_valid && self.is_valid(chunk, length, left, expected, encoder)?;
                    if chunk.len() < left {
                        self.state = State::Value { bytes: length, left: left - chunk.len(), is_valid };
                        return Ok(Step::More(at));
                    }
                    if self.protocol == Protocol::Resp || expected.command == Command::MetaGet {
                        self.state = State::Line;
                        return Ok(Step::Whole(at, found(is_valid)));
                    }
                    self.state = State::End { is_valid };
                }
                State::End { is_valid } => {
                    let Some(line) = line(&bytes[at..])? else { return Ok(Step::More(at)) };
                    if line != b"END" {
                        return Err(ProtocolError);
                    }
                    self.state = State::Line;
                    return Ok(Step::Whole(at + 5, found(is_valid)));
                }
            }
        }
    }

    /// Verifies a chunk of a value and its CR LF.
    fn is_valid(
        &self,
        chunk: &[u8],
        length: usize,
        left: usize,
        expected: Expected,
        encoder: &Encoder,
    ) -> Result<bool, ProtocolError> {
        let (value, end) = chunk.split_at(left.saturating_sub(2).min(chunk.len()));
        let from = 2 - (left - value.len()).min(2);
        if b"\r\n".iter().skip(from).zip(end).any(|(own, actual)| own != actual) {
            return Err(ProtocolError);
        }
        Ok(!self.verifies || encoder.is_value(expected.key, length + 2 - left, value))
    }

    fn parse_header(&self, line: &[u8], command: Command) -> Result<Header, ProtocolError> {
        match self.protocol {
            Protocol::Resp => resp(line, command),
            Protocol::Memcached => memcached(line, command),
        }
    }
}

fn found(is_valid: bool) -> Outcome {
    if is_valid { Outcome::Done } else { Outcome::Wrong }
}

/// Returns the first line without CR LF, or `None` if it is incomplete.
fn line(bytes: &[u8]) -> Result<Option<&[u8]>, ProtocolError> {
    match memchr(b'\n', &bytes[..bytes.len().min(LINE_BYTES_MAX)]) {
        Some(end) if end > 0 && bytes[end - 1] == b'\r' => Ok(Some(&bytes[..end - 1])),
        None if bytes.len() < LINE_BYTES_MAX => Ok(None),
        _ => Err(ProtocolError),
    }
}

fn resp(line: &[u8], command: Command) -> Result<Header, ProtocolError> {
    let (kind, rest) = line.split_first().ok_or(ProtocolError)?;
    let right = match (kind, command) {
        (b'-', _) => return Ok(Header::All(refused(rest))),
        (b'$', Command::Get) if rest != b"-1" => return decimal(rest).map(Header::Value).ok_or(ProtocolError),
        // The body of an unexpected value would be parsed as further replies.
        (b'$', _) if rest != b"-1" => return Err(ProtocolError),
        (b'$', Command::Get) => return Ok(Header::All(Outcome::Miss)),
        (b':', Command::Delete) if rest == b"0" => return Ok(Header::All(Outcome::Miss)),
        (b':', Command::Delete) => rest == b"1",
        (b':', Command::Incr) => decimal(rest.strip_prefix(b"-").unwrap_or(rest)).is_some(),
        (b'+', Command::Set) => rest == b"OK",
        (b'+', Command::Ping) => rest == b"PONG",
        (b'+' | b':' | b'$', _) => false,
        _ => return Err(ProtocolError),
    };
    Ok(Header::All(found(right)))
}

fn memcached(line: &[u8], command: Command) -> Result<Header, ProtocolError> {
    let (first, rest) = line.split_at(memchr(b' ', line).unwrap_or(line.len()));
    let value = |words: usize| {
        let word = rest.split(|byte| *byte == b' ').nth(words).ok_or(ProtocolError)?;
        decimal(word).map(Header::Value).ok_or(ProtocolError)
    };

    let outcome = match (first, command) {
        (b"VALUE", Command::Get | Command::Gets) => return value(3),
        (b"VA", Command::MetaGet) => return value(1),
        (b"VALUE" | b"VA", _) => return Err(ProtocolError),
        (b"ERROR" | b"CLIENT_ERROR" | b"SERVER_ERROR", _) => refused(line),
        (b"END", Command::Get | Command::Gets)
        | (b"EN", Command::MetaGet)
        | (b"NOT_STORED", Command::Add)
        | (b"NOT_FOUND", Command::Delete | Command::Incr | Command::Touch)
        | (b"NF", Command::MetaDelete) => Outcome::Miss,
        (b"STORED", Command::Set | Command::Add)
        | (b"DELETED", Command::Delete)
        | (b"TOUCHED", Command::Touch)
        | (b"HD", Command::MetaSet | Command::MetaDelete | Command::MetaArithmetic)
        | (b"MN", Command::MetaNoop) => Outcome::Done,
        (digits, Command::Incr) => found(decimal(digits).is_some()),
        _ => Outcome::Wrong,
    };
    Ok(Header::All(outcome))
}

fn refused(line: &[u8]) -> Outcome {
    let word = line.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').next().unwrap_or_default();
    Outcome::Refused(String::from_utf8_lossy(word).into_owned())
}

/// Parses up to 20 digits. Large lengths are safe because nothing is allocated for them.
fn decimal(text: &[u8]) -> Option<usize> {
    let digits = !text.is_empty() && text.len() <= 20 && text.iter().all(u8::is_ascii_digit);
    let number = std::str::from_utf8(text).ok().filter(|_| digits)?.parse::<u64>().ok()?;
    usize::try_from(number).ok().filter(|number| *number < usize::MAX - 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoder() -> Encoder {
        Encoder::new(Protocol::Resp, "k:", 64, None)
    }

    /// Parses replies that arrive in the given chunks.
    fn parse_all(protocol: Protocol, commands: &[Command], pieces: &[&[u8]]) -> Result<Vec<Outcome>, ProtocolError> {
        let encoder = encoder();
        let mut counter = ReplyParser::new(protocol, true);
        let mut rest = Vec::new();
        let mut outcomes = Vec::new();
        let mut commands = commands.iter().peekable();
        for piece in pieces {
            rest.extend_from_slice(piece);
            while let Some(command) = commands.peek().filter(|_| !rest.is_empty()) {
                match counter.step(&rest, Expected { command: **command, key: 42 }, &encoder)? {
                    Step::More(read) => {
                        rest.drain(..read);
                        break;
                    }
                    Step::Whole(read, outcome) => {
                        rest.drain(..read);
                        commands.next();
                        outcomes.push(outcome);
                    }
                }
            }
        }
        assert!(rest.is_empty() || commands.peek().is_some(), "left over: {rest:?}");
        Ok(outcomes)
    }

    const RESP: [(Command, &str, Outcome); 8] = [
        (Command::Get, "$16\r\nk:000000000042xx\r\n", Outcome::Done),
        (Command::Get, "$16\r\nk:000000000043xx\r\n", Outcome::Wrong),
        (Command::Get, "$0\r\n\r\n", Outcome::Done),
        (Command::Get, "$-1\r\n", Outcome::Miss),
        (Command::Set, "+OK\r\n", Outcome::Done),
        (Command::Incr, ":-17\r\n", Outcome::Done),
        (Command::Delete, ":0\r\n", Outcome::Miss),
        (Command::Ping, "+PONG\r\n", Outcome::Done),
    ];
    const MEMCACHED: [(Command, &str, Outcome); 10] = [
        (Command::Get, "VALUE k:000000000042 0 16\r\nk:000000000042xx\r\nEND\r\n", Outcome::Done),
        (Command::Gets, "VALUE k:000000000042 0 3 77\r\nk:0\r\nEND\r\n", Outcome::Done),
        (Command::Get, "VALUE k:000000000042 0 3\r\nk:1\r\nEND\r\n", Outcome::Wrong),
        (Command::Get, "END\r\n", Outcome::Miss),
        (Command::Set, "STORED\r\n", Outcome::Done),
        (Command::Incr, "17\r\n", Outcome::Done),
        (Command::MetaGet, "VA 3\r\nk:0\r\n", Outcome::Done),
        (Command::MetaGet, "EN\r\n", Outcome::Miss),
        (Command::MetaSet, "HD\r\n", Outcome::Done),
        (Command::MetaNoop, "MN\r\n", Outcome::Done),
    ];

    proptest! {
        #[test]
        fn packet_boundaries_do_not_affect_parsing(picks in prop::collection::vec(0usize..80, 1..12), cuts in prop::collection::vec(0usize..400, 0..12)) {
            let tables = [(Protocol::Resp, &RESP[..]), (Protocol::Memcached, &MEMCACHED[..])];
            for (protocol, table) in tables {
                let picked: Vec<_> = picks.iter().map(|pick| &table[pick % table.len()]).collect();
                let bytes: Vec<u8> = picked.iter().flat_map(|(_, text, _)| text.bytes()).collect();
                let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut % bytes.len()).collect();
                cuts.extend([0, bytes.len()]);
                cuts.sort_unstable();
                let pieces: Vec<&[u8]> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
                let commands: Vec<Command> = picked.iter().map(|(command, ..)| *command).collect();
                let expected: Vec<Outcome> = picked.iter().map(|(.., outcome)| outcome.clone()).collect();
                prop_assert_eq!(parse_all(protocol, &commands, &pieces), Ok(expected));
            }
        }

        #[test]
        fn random_input_does_not_panic_or_hang(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            for protocol in [Protocol::Resp, Protocol::Memcached] {
                let _ = parse_all(protocol, &[Command::Get; 200], &[&bytes]);
            }
        }
    }

    #[test]
    fn mismatched_replies_fail() {
        for (protocol, table) in [(Protocol::Resp, &RESP[..]), (Protocol::Memcached, &MEMCACHED[..])] {
            for (sent, ..) in table {
                for (command, text, _) in table.iter().filter(|(command, ..)| command != sent) {
                    let result = parse_all(protocol, &[*sent], &[text.as_bytes()]);
                    let is_success = |outcome: &Outcome| matches!(outcome, Outcome::Done | Outcome::Miss);
                    // Replies to `get` and `gets` are interchangeable, as are integer replies.
                    let alike = (matches!(sent, Command::Get | Command::Gets)
                        && matches!(command, Command::Get | Command::Gets))
                        || text.starts_with(':');
                    assert!(alike || !result.is_ok_and(|result| result.iter().any(is_success)), "{sent:?}: {text}");
                }
            }
        }
    }

    #[test]
    fn errors_are_classified_by_first_word() {
        for (protocol, command, text, word) in [
            (Protocol::Resp, Command::Set, "-BUSY too much, applied: no\r\n", "BUSY"),
            (Protocol::Memcached, Command::Set, "SERVER_ERROR out of memory\r\n", "SERVER_ERROR"),
            (Protocol::Memcached, Command::MetaGet, "ERROR\r\n", "ERROR"),
        ] {
            let refused = Outcome::Refused(word.to_owned());
            assert_eq!(parse_all(protocol, &[command], &[text.as_bytes()]), Ok(vec![refused]));
        }
    }

    #[test]
    fn malformed_replies_are_fatal() {
        for (protocol, command, text) in [
            (Protocol::Resp, Command::Get, "HTTP/1.1 400 Bad Request\r\n"),
            (Protocol::Resp, Command::Get, "$3\r\nabcd\r\n"),
            (Protocol::Resp, Command::Get, "$99999999999999999999\r\n"),
            (Protocol::Resp, Command::Set, "$3\r\nabc\r\n"),
            (Protocol::Resp, Command::Set, "+OK\n"),
            (Protocol::Memcached, Command::Get, "VALUE k 0 3\r\nk:0\r\nEN\r\n"),
            (Protocol::Memcached, Command::Get, "VALUE k 0\r\n"),
        ] {
            assert_eq!(parse_all(protocol, &[command], &[text.as_bytes()]), Err(ProtocolError), "{text}");
        }
        let endless = vec![b'x'; LINE_BYTES_MAX];
        assert_eq!(parse_all(Protocol::Memcached, &[Command::Set], &[&endless]), Err(ProtocolError));
    }
}
