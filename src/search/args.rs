//! Reads the options of a search command, and words the errors about them as Redis does.

use bytes::Bytes;

use crate::base::error::ErrorText;
use crate::base::number::{self, c_text};
use crate::types::double;

/// The bytes of a user's text that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;
const KEYWORD_BYTES_MAX: usize = 32;

/// A user's text in an error.
pub(super) fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(c_text(text, QUOTED_BYTES_MAX)).into_owned()
}

pub(super) fn unsupported(what: &str) -> ErrorText {
    format!("ERR {what} is not supported").into()
}

pub(super) fn bad(option: &str, reason: &str) -> ErrorText {
    format!("Bad arguments for {option}: {reason}").into()
}

/// An argument in upper case, for matching it against keywords.
pub(super) fn keyword(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(KEYWORD_BYTES_MAX)]).to_ascii_uppercase()
}

/// The arguments that have not been read yet.
pub(super) struct Args<'a>(pub(super) &'a [Bytes]);

impl<'a> Args<'a> {
    pub(super) fn take(&mut self) -> Option<&'a Bytes> {
        self.0.split_off_first()
    }

    /// Takes the next argument if it is this keyword.
    pub(super) fn take_if(&mut self, word: &str) -> bool {
        let is_next = self.0.first().is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        if is_next {
            self.take();
        }
        is_next
    }

    /// Takes an optional `ASC` or `DESC`, and returns true for `DESC`.
    pub(super) fn take_descending(&mut self) -> bool {
        if self.take_if("ASC") {
            return false;
        }
        self.take_if("DESC")
    }

    pub(super) fn value(&mut self, option: &str) -> Result<&'a Bytes, ErrorText> {
        self.take().ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    pub(super) fn count(&mut self, option: &str) -> Result<usize, ErrorText> {
        let count = number::integer(self.value(option)?).and_then(|count| usize::try_from(count).ok());
        count.ok_or_else(|| bad(option, "Expected an integer that is not negative"))
    }

    pub(super) fn number(&mut self, option: &str) -> Result<f64, ErrorText> {
        double::parse(self.value(option)?).ok_or_else(|| bad(option, "Could not convert argument to expected type"))
    }

    /// A count, and that many arguments.
    pub(super) fn list(&mut self, option: &str) -> Result<&'a [Bytes], ErrorText> {
        let count = self.count(option)?;
        self.0.split_off(..count).ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    /// The offset and the count after `LIMIT`.
    pub(super) fn limit(&mut self) -> Result<(usize, usize), ErrorText> {
        let offset = self.count("LIMIT")?;
        let count = self.count("LIMIT")?;
        if offset > 0 && count == 0 {
            return Err("The `offset` of the LIMIT must be 0 when `num` is 0".into());
        }
        Ok((offset, count))
    }

    /// The name after an optional `AS`.
    pub(super) fn alias(&mut self) -> Result<Option<&'a Bytes>, ErrorText> {
        if self.take_if("AS") { self.value("AS").map(Some) } else { Ok(None) }
    }
}
