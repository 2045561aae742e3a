//! Reads values and passwords from standard input.

use std::io::{self, BufRead, IsTerminal, Read, Write};

use trellis::base::limits::{PASSWORD_BYTES_MAX, VALUE_BYTES_MAX};
use trellis::options::text::Text;

use crate::failure::Failure;

pub(crate) fn standard_input() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let most = VALUE_BYTES_MAX as u64 + 1;
    let read = io::stdin().lock().take(most).read_to_end(&mut value);
    read.map_err(|error| Failure::Usage(format!("standard input: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Failure::Usage("standard input: exceeds the maximum value size".into()));
    }
    Ok(value)
}

/// Reads a password from standard input without echo.
pub(crate) fn password() -> Result<String, Failure> {
    let input = io::stdin();
    let hidden = if input.is_terminal() {
        let _ = write!(io::stderr(), "Password: ");
        Some(NoEcho::new())
    } else {
        None
    };

    let mut text = String::new();
    let read = match hidden {
        Some(_) => input.lock().read_line(&mut text),
        None => read_piped_line(&mut text),
    };
    if hidden.is_some() {
        let _ = writeln!(io::stderr());
    }
    drop(hidden);

    read.map_err(|error| Failure::Usage(format!("standard input: {error}")))?;
    let text = text.trim_end_matches(['\r', '\n']);
    match text.len() {
        1..=PASSWORD_BYTES_MAX => Ok(text.to_owned()),
        _ => Err(Failure::Usage(format!(
            "user: the password is a line of 1 to {PASSWORD_BYTES_MAX} bytes on standard input"
        ))),
    }
}

/// Decodes the first line without waiting for the writer to close the pipe.
fn read_piped_line(line: &mut String) -> io::Result<usize> {
    let mut input = io::stdin().lock();
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    if std::str::from_utf8(&bytes).is_err() {
        // In UTF-16 that byte is only half of a character.
        input.read_to_end(&mut bytes)?;
    }
    Text::new(io::Cursor::new(bytes))?.into_reader().read_line(line)
}

/// Disables terminal echo until dropped.
struct NoEcho(Option<nix::sys::termios::Termios>);

impl NoEcho {
    fn new() -> Self {
        use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
        let before = tcgetattr(io::stdin()).ok();
        if let Some(mut quiet) = before.clone() {
            quiet.local_flags.remove(LocalFlags::ECHO);
            let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &quiet);
        }
        Self(before)
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = nix::sys::termios::tcsetattr(io::stdin(), nix::sys::termios::SetArg::TCSANOW, before);
        }
    }
}
