//! Encodes requests into a buffer without per-request allocation. A key is a prefix and twelve digits, as in
//! `redis-benchmark`. A value is its key, truncated or padded to size.

use std::time::Duration;

use super::command::{Command, Protocol};

/// Digits in a key's number.
const DIGITS: usize = 12;
/// Appended to the prefix of counter keys.
const COUNTER: &[u8] = b"counter:";

/// Encodes the login request, which is sent first and has a one-line reply.
pub(crate) fn login(protocol: Protocol, user: &str, password: &str) -> Vec<u8> {
    let login_request = match protocol {
        Protocol::Resp => {
            format!("*3\r\n$4\r\nAUTH\r\n${}\r\n{user}\r\n${}\r\n{password}\r\n", user.len(), password.len())
        }
        // With `memcached --auth-file`, the first `set` of any key carries the credentials.
        Protocol::Memcached => format!("set login 0 0 {}\r\n{user} {password}\r\n", user.len() + 1 + password.len()),
    };
    login_request.into_bytes()
}

/// Encodes for one protocol.
#[derive(Debug)]
pub(crate) struct Encoder {
    protocol: Protocol,
    /// Prefixes of value keys and counter keys.
    prefixes: [Vec<u8>; 2],
    /// Padding for values.
    filler: Vec<u8>,
    lifetime: Lifetime,
}

/// The pre-encoded TTL of write commands. The default means no expiry.
#[derive(Debug, Default)]
struct Lifetime {
    /// The arguments after the value of a `SET`.
    set: Vec<u8>,
    /// The memcached TTL in seconds, rounded up; 0 means no expiry.
    seconds: usize,
}

impl Lifetime {
    fn of(lifetime: Option<Duration>) -> Self {
        let Some(lifetime) = lifetime else { return Self::default() };
        let millis = lifetime.as_millis().to_string();
        let set = format!("\r\n$2\r\nPX\r\n${}\r\n{millis}", millis.len()).into_bytes();
        Self { set, seconds: lifetime.as_millis().div_ceil(1_000) as usize }
    }
}

impl Encoder {
    /// Creates an encoder for values of up to `value_bytes_max` with an optional TTL.
    pub(crate) fn new(protocol: Protocol, prefix: &str, value_bytes_max: usize, lifetime: Option<Duration>) -> Self {
        let prefixes = [prefix.as_bytes().to_vec(), [prefix.as_bytes(), COUNTER].concat()];
        Self { protocol, prefixes, filler: vec![b'x'; value_bytes_max], lifetime: Lifetime::of(lifetime) }
    }

    /// Appends the key of a command.
    pub(crate) fn key(&self, out: &mut Vec<u8>, command: Command, key: u64) {
        out.extend_from_slice(&self.prefixes[usize::from(command.is_counter())]);
        out.extend_from_slice(&digits(key));
    }

    /// Appends a request. `value_bytes` applies only to commands that carry a value.
    pub(crate) fn request(&self, out: &mut Vec<u8>, command: Command, key: u64, value_bytes: usize) {
        match self.protocol {
            Protocol::Resp => self.resp(out, command, key, value_bytes),
            Protocol::Memcached => self.memcached(out, command, key, value_bytes),
        }
    }

    fn resp(&self, out: &mut Vec<u8>, command: Command, key: u64, value_bytes: usize) {
        out.extend_from_slice(match command {
            Command::Get => b"*2\r\n$3\r\nGET\r\n$",
            Command::Set if !self.lifetime.set.is_empty() => b"*5\r\n$3\r\nSET\r\n$",
            Command::Set => b"*3\r\n$3\r\nSET\r\n$",
            Command::Incr => b"*2\r\n$4\r\nINCR\r\n$",
            Command::Delete => b"*2\r\n$3\r\nDEL\r\n$",
            Command::Ping => return out.extend_from_slice(b"*1\r\n$4\r\nPING\r\n"),
            other => unreachable!("{other:?} is a memcached command"),
        });
        number(out, self.prefixes[usize::from(command.is_counter())].len() + DIGITS);
        out.extend_from_slice(b"\r\n");
        self.key(out, command, key);
        if command.has_value() {
            out.extend_from_slice(b"\r\n$");
            number(out, value_bytes);
            out.extend_from_slice(b"\r\n");
            self.value(out, command, key, value_bytes);
            out.extend_from_slice(&self.lifetime.set);
        }
        out.extend_from_slice(b"\r\n");
    }

    fn memcached(&self, out: &mut Vec<u8>, command: Command, key: u64, value_bytes: usize) {
        let (before, after): (&[u8], &[u8]) = match command {
            Command::Get => (b"get ", b"\r\n"),
            Command::Gets => (b"gets ", b"\r\n"),
            Command::Set => (b"set ", b" 0 "),
            Command::Add => (b"add ", b" 0 "),
            Command::Delete => (b"delete ", b"\r\n"),
            Command::Incr => (b"incr ", b" 1\r\n"),
            Command::Touch => (b"touch ", b" 0\r\n"),
            Command::MetaGet => (b"mg ", b" v\r\n"),
            Command::MetaSet => (b"ms ", b" "),
            Command::MetaDelete => (b"md ", b"\r\n"),
            // `N0` creates a missing counter at 0 without expiry.
            Command::MetaArithmetic => (b"ma ", b" N0\r\n"),
            Command::MetaNoop => return out.extend_from_slice(b"mn\r\n"),
            Command::Ping => unreachable!("PING is a Redis command"),
        };

        out.extend_from_slice(before);
        self.key(out, command, key);
        out.extend_from_slice(after);
        if command.has_value() {
            if command != Command::MetaSet {
                number(out, self.lifetime.seconds);
                out.push(b' ');
            }
            number(out, value_bytes);
            if command == Command::MetaSet && self.lifetime.seconds > 0 {
                out.extend_from_slice(b" T");
                number(out, self.lifetime.seconds);
            }
            out.extend_from_slice(b"\r\n");
            self.value(out, command, key, value_bytes);
            out.extend_from_slice(b"\r\n");
        }
    }

    fn value(&self, out: &mut Vec<u8>, command: Command, key: u64, bytes: usize) {
        let start = out.len();
        let end = out.len() + bytes;
        self.key(out, command, key);
        match out.len() {
            filled if filled < end => out.extend_from_slice(&self.filler[filled - start..bytes]),
            _ => out.truncate(end),
        }
    }

    /// Returns true if `chunk` matches the key's expected value at offset `at`.
    pub(crate) fn is_value(&self, key: u64, at: usize, chunk: &[u8]) -> bool {
        let prefix = &self.prefixes[0];
        let digits = digits(key);
        let own = prefix.iter().chain(&digits).skip(at);
        let in_key = (prefix.len() + DIGITS).saturating_sub(at).min(chunk.len());
        own.zip(chunk).all(|(own, actual)| own == actual) && chunk[in_key..].iter().all(|byte| *byte == b'x')
    }
}

/// The last twelve digits of a number.
fn digits(number: u64) -> [u8; DIGITS] {
    let mut digits = [b'0'; DIGITS];
    let mut rest = number;
    for digit in digits.iter_mut().rev() {
        if rest == 0 {
            break;
        }
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    digits
}

fn number(out: &mut Vec<u8>, number: usize) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(protocol: Protocol, command: Command, value_bytes: usize) -> String {
        let mut out = Vec::new();
        Encoder::new(protocol, "k:", 64, None).request(&mut out, command, 42, value_bytes);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn encodes_ttls() {
        let encoded = |protocol, command| {
            let mut out = Vec::new();
            Encoder::new(protocol, "k:", 64, Some(Duration::from_millis(1_500))).request(&mut out, command, 42, 1);
            String::from_utf8(out).unwrap()
        };
        let set = "*5\r\n$3\r\nSET\r\n$14\r\nk:000000000042\r\n$1\r\nk\r\n$2\r\nPX\r\n$4\r\n1500\r\n";
        assert_eq!(encoded(Protocol::Resp, Command::Set), set);
        assert_eq!(encoded(Protocol::Memcached, Command::Set), "set k:000000000042 0 2 1\r\nk\r\n");
        assert_eq!(encoded(Protocol::Memcached, Command::MetaSet), "ms k:000000000042 1 T2\r\nk\r\n");
    }

    #[test]
    fn encodes_requests() {
        for (command, expected) in [
            (Command::Get, "*2\r\n$3\r\nGET\r\n$14\r\nk:000000000042\r\n"),
            (Command::Set, "*3\r\n$3\r\nSET\r\n$14\r\nk:000000000042\r\n$16\r\nk:000000000042xx\r\n"),
            (Command::Incr, "*2\r\n$4\r\nINCR\r\n$22\r\nk:counter:000000000042\r\n"),
            (Command::Delete, "*2\r\n$3\r\nDEL\r\n$14\r\nk:000000000042\r\n"),
            (Command::Ping, "*1\r\n$4\r\nPING\r\n"),
        ] {
            assert_eq!(encoded(Protocol::Resp, command, 16), expected);
        }
        for (command, expected) in [
            (Command::Get, "get k:000000000042\r\n"),
            (Command::Set, "set k:000000000042 0 0 3\r\nk:0\r\n"),
            (Command::Add, "add k:000000000042 0 0 3\r\nk:0\r\n"),
            (Command::Incr, "incr k:counter:000000000042 1\r\n"),
            (Command::Touch, "touch k:000000000042 0\r\n"),
            (Command::MetaGet, "mg k:000000000042 v\r\n"),
            (Command::MetaSet, "ms k:000000000042 3\r\nk:0\r\n"),
            (Command::MetaArithmetic, "ma k:counter:000000000042 N0\r\n"),
            (Command::MetaNoop, "mn\r\n"),
        ] {
            assert_eq!(encoded(Protocol::Memcached, command, 3), expected);
        }
    }

    proptest! {
        #[test]
        fn digits_are_those_of_the_number(number in 0u64..1_000_000_000_000) {
            prop_assert_eq!(digits(number).to_vec(), format!("{number:012}").into_bytes());
        }

        #[test]
        fn verifies_values_in_chunks(key in 0u64..1_000_000, bytes in 0usize..64, at in 0usize..64, broken in 0usize..64) {
            let encoder = Encoder::new(Protocol::Resp, "k:", 64, None);
            let mut value = Vec::new();
            encoder.value(&mut value, Command::Set, key, bytes);
            prop_assert_eq!(value.len(), bytes);
            let at = at.min(bytes);
            prop_assert!(encoder.is_value(key, 0, &value[..at]) && encoder.is_value(key, at, &value[at..]));
            if let Some(byte) = value.get_mut(broken) {
                *byte ^= 1;
                prop_assert!(!encoder.is_value(key, 0, &value));
            }
        }
    }
}
