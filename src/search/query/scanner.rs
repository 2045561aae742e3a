//! Splits a query into words, numbers, quoted text and operators.

use crate::base::error::ErrorText;
use crate::search::args::shown;
use crate::search::text::is_separator;

/// The punctuation that has a meaning. Any other is like a space, except for single quotes in pairs in dialect 2.
const OPERATORS: &[u8] = b"(){}[]|-~:;*%@\"$";
/// The bytes of the query that an error quotes.
const NEAR_BYTES_MAX: usize = 32;

/// The parser copies it to look ahead, and to remember a position for an error.
#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    text: &'a [u8],
    offset: usize,
    pub(super) is_first_dialect: bool,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a [u8], is_first_dialect: bool) -> Self {
        Self { text, offset: 0, is_first_dialect }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    /// An error about what comes next.
    pub(super) fn error(&self, what: &str) -> ErrorText {
        let near = self.rest().trim_ascii_start();
        let offset = self.text.len() - near.len();
        let near = near.split(u8::is_ascii_whitespace).next().filter(|near| !near.is_empty()).unwrap_or(b"the end");
        format!("{what} at offset {offset} near {}", shown(&near[..near.len().min(NEAR_BYTES_MAX)])).into()
    }

    pub(super) fn syntax_error(&self) -> ErrorText {
        self.error("Syntax error")
    }

    /// Skips to the next token, and returns its first byte.
    pub(super) fn peek(&mut self) -> Option<u8> {
        loop {
            let &byte = self.rest().first()?;
            let opens_quote = !self.is_first_dialect && byte == b'\'' && self.rest()[1..].contains(&byte);
            let is_operator = OPERATORS.contains(&byte) || opens_quote;
            if is_operator || word_unit(self.rest()) > 0 || self.rest().starts_with(b"=>") {
                return Some(byte);
            }
            self.offset += 1;
        }
    }

    /// Takes `token` if it is next.
    pub(super) fn take(&mut self, token: &str) -> bool {
        self.peek();
        self.take_adjacent(token)
    }

    /// Like [`Self::take`], for punctuation that is skipped elsewhere.
    pub(super) fn take_sign(&mut self, token: &str) -> bool {
        self.offset = self.text.len() - self.rest().trim_ascii_start().len();
        self.take_adjacent(token)
    }

    pub(super) fn take_adjacent(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        if is_next {
            self.offset += token.len();
        }
        is_next
    }

    /// Takes the next operand if it is this word, in any case.
    pub(super) fn take_keyword(&mut self, word: &str) -> bool {
        let mut ahead = *self;
        let is_next = ahead.operand().is_some_and(|operand| operand.eq_ignore_ascii_case(word.as_bytes()));
        if is_next {
            self.offset = ahead.offset;
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), ErrorText> {
        if self.take(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Takes a word or a number that starts right here, whichever is longer, without its escapes.
    pub(super) fn word(&mut self) -> Option<Vec<u8>> {
        let rest = self.rest();
        let mut word = Vec::new();
        let mut length = 0;
        while let unit @ 1.. = word_unit(&rest[length..]) {
            length += unit;
            word.push(rest[length - 1]);
        }

        let number = number_length(rest);
        self.offset += length.max(number);
        if number > length { Some(rest[..number].to_vec()) } else { (length > 0).then_some(word) }
    }

    /// Returns true if a negative number is next, and not a negation.
    pub(super) fn is_at_number(&self) -> bool {
        let length = number_length(self.rest());
        length > 0 && word_unit(&self.rest()[length..]) == 0
    }

    /// Takes the text up to the closing quote. It keeps its escapes.
    pub(super) fn quoted(&mut self, quote: u8) -> Result<&'a [u8], ErrorText> {
        let rest = self.rest();
        let mut length = 0;
        while *rest.get(length).ok_or_else(|| self.syntax_error())? != quote {
            length += if rest[length] == b'\\' { 2 } else { 1 };
        }

        self.offset += length + 1;
        Ok(&rest[..length])
    }

    /// Takes an operand of a range or an attribute.
    pub(super) fn operand(&mut self) -> Option<&'a [u8]> {
        let is_gap = |byte: &u8| byte.is_ascii_whitespace() || *byte == b',';
        self.offset += self.rest().iter().take_while(|byte| is_gap(byte)).count();

        // The parenthesis of an excluded bound may stand apart from its number.
        let lead = self.rest().strip_prefix(b"(").map_or(0, |rest| 1 + rest.len() - rest.trim_ascii_start().len());
        let length = self.rest()[lead..].iter().take_while(|byte| !is_gap(byte) && !b"()]};|".contains(byte)).count();

        let operand = &self.rest()[..lead + length];
        self.offset += operand.len();
        (length > 0).then_some(operand)
    }
}

/// The length of the first character of a word: 2 if it is escaped, and 0 if no word starts here.
fn word_unit(text: &[u8]) -> usize {
    match text {
        [b'\\', next, ..] if next.is_ascii_punctuation() || next.is_ascii_whitespace() => 2,
        [byte, ..] => usize::from(!is_separator(*byte) && !byte.is_ascii_control()),
        [] => 0,
    }
}

/// The length of the decimal number at the start, or 0.
fn number_length(text: &[u8]) -> usize {
    let integer = marked_digits_length(text, &["", "-"]);
    if integer == 0 {
        return 0;
    }

    let fraction = marked_digits_length(&text[integer..], &["."]);
    let exponent = marked_digits_length(&text[integer + fraction..], &["e", "E", "e-", "E-"]);
    integer + fraction + exponent
}

/// If the text starts with one of the marks and some digits, the length of both. Otherwise 0.
#[inline]
fn marked_digits_length(text: &[u8], marks: &[&str]) -> usize {
    for mark in marks {
        let Some(rest) = text.strip_prefix(mark.as_bytes()) else { continue };
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits > 0 {
            return mark.len() + digits;
        }
    }
    0
}

/// Removes the backslashes before punctuation and spaces.
pub(super) fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let Some(unit) = text.split_off(..word_unit(text).max(1)) {
        plain.push(unit[unit.len() - 1]);
    }
    plain
}
