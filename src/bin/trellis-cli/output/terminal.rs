//! Escapes control characters in output, so that keys, values and file contents cannot control the user's terminal.

use std::fmt::{Display, Write as _};
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use trellis::config::redact;

use crate::failure::Failure;

/// Escapes all control characters and invalid UTF-8. Those that JSON allows in strings become `\uXXXX`, so that JSON
/// output stays valid.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            let _ = match c {
                '\0'..' ' => write!(out, "{}", (c as u8).escape_ascii()),
                // DEL, C1 controls and bidirectional overrides.
                '\u{7f}'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    write!(out, "\\u{:04x}", u32::from(c))
                }
                _ => out.write_char(c),
            };
        }
        let _ = write!(out, "{}", chunk.invalid().escape_ascii());
    }
    out
}

/// Like [`escape`], but keeps line ends and tabs.
pub(crate) fn escape_text(bytes: &[u8]) -> String {
    let parts = bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\t')).map(|part| match part {
        [text @ .., b'\r', b'\n'] | [text @ .., b'\n'] => escape(text) + "\n",
        [text @ .., b'\t'] => escape(text) + "\t",
        text => escape(text),
    });
    parts.collect()
}

/// Writes to standard output: escaped on a terminal, otherwise byte for byte.
pub(crate) fn print(bytes: &[u8], newline: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        writeln!(out, "{}", escape_text(bytes))?;
    } else {
        out.write_all(bytes)?;
        out.write_all(if newline { b"\n" } else { b"" })?;
    }
    out.flush()
}

/// Writes one line to standard error. It is always escaped, because logs are read on terminals too.
pub(crate) fn report(message: impl Display) {
    // There is nowhere to report a failure of standard error.
    let _ = writeln!(io::stderr(), "{}", escape(redact::message(&message.to_string()).as_bytes()));
}

/// Writes one line to standard output.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    Ok(print(text.as_bytes(), true)?)
}

/// Quotes a path for a shell, and keeps `scp` from taking it for an option or a host.
pub(crate) fn shell_word(path: &Path) -> String {
    let text = path.components().as_path().to_string_lossy();
    let start = if path.is_relative() && (text.starts_with('-') || text.contains(':')) { "./" } else { "" };
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { format!("{start}{text}") } else { format!("'{start}{}'", text.replace('\'', r"'\''")) }
}

/// Asks a question, and fails unless the next line of standard input is `expected`.
pub(crate) fn confirm(question: &str, expected: &str) -> Result<(), Failure> {
    report(question);
    match io::stdin().lines().next() {
        Some(Ok(answer)) if answer.trim() == expected => Ok(()),
        _ => Err(Failure::Request("not confirmed, nothing was done; --yes skips the question".into())),
    }
}
