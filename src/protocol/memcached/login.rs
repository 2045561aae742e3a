//! Text protocol authentication, as with memcached's `-Y`: the client first sets any key to `username password`.

use bytes::{Buf, BytesMut};

/// Maximum line and value length before authentication.
pub(super) const BYTES_MAX: usize = 2048;

/// The result of decoding an unauthenticated client's input.
#[derive(Debug, PartialEq, Eq)]
pub enum LoginInput {
    /// More input is needed.
    Little,
    /// The input is too long. Close the connection.
    Much,
    /// Not a valid login. Reply with this line.
    Strange(&'static str),
    /// A name and a password.
    Login(Vec<u8>, Vec<u8>),
}

/// Decodes one command from an unauthenticated client.
pub fn take(buf: &mut BytesMut) -> LoginInput {
    let Some(end) = memchr::memchr(b'\n', &buf[..buf.len().min(BYTES_MAX)]) else {
        return if buf.len() >= BYTES_MAX { LoginInput::Much } else { LoginInput::Little };
    };
    let length = data_length(&buf[..end]);
    let Some(length) = length else {
        buf.advance(end + 1);
        return LoginInput::Strange("CLIENT_ERROR unauthenticated");
    };

    if length > BYTES_MAX {
        return LoginInput::Much;
    }
    if buf.len() < end + 1 + length + 2 {
        return LoginInput::Little;
    }

    buf.advance(end + 1);
    let value = buf.split_to(length + 2);
    let Some(value) = value.strip_suffix(b"\r\n") else {
        return LoginInput::Strange("CLIENT_ERROR bad command line termination");
    };

    let mut words = self::words(value);
    match (words.next(), words.next()) {
        (Some(user), Some(password)) => LoginInput::Login(user.to_vec(), password.to_vec()),
        _ => LoginInput::Strange("CLIENT_ERROR bad authentication token format"),
    }
}

/// Returns the data length of a `set` line.
fn data_length(line: &[u8]) -> Option<usize> {
    let mut words = words(line);
    let verb = words.next()?;
    let length = words.nth(3)?;
    std::str::from_utf8(length).ok()?.parse().ok().filter(|_| verb == b"set")
}

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

#[doc(hidden)]
pub use crate::protocol::deprecated::memcached_login::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn all(text: &[u8]) -> (Vec<LoginInput>, usize) {
        let mut buf = BytesMut::from(text);
        let mut inputs = Vec::new();
        loop {
            match take(&mut buf) {
                LoginInput::Little => return (inputs, buf.len()),
                LoginInput::Much => {
                    inputs.push(LoginInput::Much);
                    return (inputs, buf.len());
                }
                other => inputs.push(other),
            }
        }
    }

    #[test]
    fn first_set_carries_the_credentials() {
        let login = LoginInput::Login(b"ada".to_vec(), b"pw".to_vec());
        assert_eq!(all(b"set x 0 0 6\r\nada pw\r\n"), (vec![login], 0));
        let unauthenticated = || LoginInput::Strange("CLIENT_ERROR unauthenticated");
        assert_eq!(
            all(b"get a\r\nset x 0 0\r\nmg a v\r\n").0,
            [unauthenticated(), unauthenticated(), unauthenticated()]
        );
        assert_eq!(
            all(b"set x 0 0 3\r\nada\r\n").0,
            [LoginInput::Strange("CLIENT_ERROR bad authentication token format")]
        );
        assert_eq!(
            all(b"set x 0 0 6\r\nada pw12").0,
            [LoginInput::Strange("CLIENT_ERROR bad command line termination")]
        );
        for cut in 0..b"set x 0 0 6\r\nada pw\r\n".len() {
            assert_eq!(all(&b"set x 0 0 6\r\nada pw\r\n"[..cut]), (vec![], cut));
        }
    }

    #[test]
    fn unauthenticated_input_is_bounded() {
        assert_eq!(all(&[b'a'; BYTES_MAX]).0, [LoginInput::Much]);
        assert_eq!(all(b"set x 0 0 99999999\r\n").0, [LoginInput::Much]);
        assert_eq!(all(b"set x 0 0 -1\r\n").0, [LoginInput::Strange("CLIENT_ERROR unauthenticated")]);
    }
}
