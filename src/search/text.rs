//! Splits text into words and tags as Redis does, and compares terms with patterns.

use std::borrow::Cow;

use rust_stemmers::{Algorithm, Stemmer};

use super::args::{shown, unsupported};
use crate::base::error::ErrorText;
use crate::base::glob;

const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their then \
                          there these they this to was will with";
/// A longer tag is cut, if its field has a separator.
const TAG_BYTES_MAX: usize = 4_096;
/// Starts the term of a stem. No word has a control character.
const STEM_MARK: u8 = 1;
/// Stemming takes time for each byte, and no language has longer words.
const STEMMED_BYTES_MAX: usize = 256;

const LANGUAGES: [(&str, Algorithm); 18] = [
    ("english", Algorithm::English),
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// The default is English.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Language(usize);

impl Language {
    pub(super) fn parse(name: &[u8]) -> Result<Self, ErrorText> {
        let position = LANGUAGES.iter().position(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        position.map(Self).ok_or_else(|| unsupported(&format!("the language `{}`", shown(name))))
    }

    pub(super) fn name(self) -> &'static str {
        let (name, _) = LANGUAGES[self.0];
        name
    }

    pub(super) fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        let (_, algorithm) = LANGUAGES[self.0];
        match str::from_utf8(word) {
            Ok(text) if text.len() <= STEMMED_BYTES_MAX => into_bytes(Stemmer::create(algorithm).stem(text)),
            _ => word.into(),
        }
    }
}

pub(super) fn into_bytes(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => text.as_bytes().into(),
        Cow::Owned(text) => text.into_bytes().into(),
    }
}

/// The term under which the other forms of a stem are indexed.
pub(super) fn stem_term(stem: &[u8]) -> Vec<u8> {
    [&[STEM_MARK], stem].concat()
}

pub(super) fn is_stem_term(term: &[u8]) -> bool {
    term.first() == Some(&STEM_MARK)
}

#[derive(Debug)]
pub(super) struct StopWords {
    /// Sorted.
    pub(super) words: Vec<Vec<u8>>,
    longest: usize,
    pub(super) are_default: bool,
}

impl StopWords {
    pub(super) fn new(words: &mut dyn Iterator<Item = &[u8]>) -> Self {
        let words = Vec::from_iter(words.map(lowercase).collect::<std::collections::BTreeSet<_>>());
        Self { longest: words.iter().map(Vec::len).max().unwrap_or(0), words, are_default: false }
    }

    pub(super) fn contains(&self, word: &[u8]) -> bool {
        word.len() <= self.longest && self.words.binary_search_by(|known| known[..].cmp(word)).is_ok()
    }
}

impl Default for StopWords {
    fn default() -> Self {
        Self { are_default: true, ..Self::new(&mut STOP_WORDS.split_ascii_whitespace().map(str::as_bytes)) }
    }
}

pub(super) fn lowercase(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        // Each character on its own, so that the start of a word is treated like the whole word.
        Ok(text) if !text.is_ascii() => text.chars().flat_map(char::to_lowercase).collect::<String>().into(),
        _ => text.to_ascii_lowercase(),
    }
}

#[inline]
pub(super) fn is_separator(byte: u8) -> bool {
    byte == b' ' || byte == b'\t' || byte.is_ascii_punctuation() && byte != b'_'
}

/// Visits the words in lower case. A backslash keeps a separator in its word. Control characters, even line breaks, are
/// dropped and separate nothing.
pub(super) fn for_each_word(text: &[u8], visit: &mut dyn FnMut(&[u8])) {
    let mut word = Vec::with_capacity(32);
    let mut rest = text.iter().copied().take_while(|byte| *byte != 0);

    loop {
        let byte = rest.next();
        match byte {
            Some(b'\\') => {
                if let Some(escaped) = rest.next()
                    && !escaped.is_ascii_control()
                {
                    word.push(escaped.to_ascii_lowercase());
                }
            }
            Some(byte) if !is_separator(byte) => {
                if !byte.is_ascii_control() {
                    word.push(byte.to_ascii_lowercase());
                }
            }
            // A separator, or the end of the text.
            _ => {
                if !word.is_ascii() {
                    visit(&lowercase(&word));
                } else if !word.is_empty() {
                    visit(&word);
                }
                word.clear();

                if byte.is_none() {
                    return;
                }
            }
        }
    }
}

/// Visits the tags of a value, including empty ones.
pub(super) fn for_each_tag(text: &[u8], separator: Option<u8>, visit: &mut dyn FnMut(&[u8])) {
    let Some(separator) = separator else {
        visit(text);
        return;
    };

    for tag in text.split(|byte| *byte == separator).map(<[u8]>::trim_ascii) {
        visit(&tag[..tag.len().min(TAG_BYTES_MAX)]);
    }
}

/// How a query's word selects terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    Exact,
    Prefix,
    Suffix,
    Infix,
    /// A glob.
    Wildcard,
    /// The most edits of single characters.
    Fuzzy(usize),
}

impl Pattern {
    pub(super) fn matches(self, word: &[u8], term: &[u8]) -> bool {
        match self {
            Self::Exact => term == word,
            Self::Prefix => term.starts_with(word),
            Self::Suffix => term.ends_with(word),
            Self::Infix => memchr::memmem::find(term, word).is_some(),
            Self::Wildcard => glob::matches(word, term),
            Self::Fuzzy(edits) => {
                term.len().abs_diff(word.len()) <= edits * char::MAX.len_utf8()
                    && is_within(&String::from_utf8_lossy(word), &String::from_utf8_lossy(term), edits)
            }
        }
    }

    /// The text that every matching term starts with.
    pub(super) fn literal_prefix(self, word: &[u8]) -> &[u8] {
        match self {
            Self::Exact | Self::Prefix => word,
            Self::Wildcard => word.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            Self::Suffix | Self::Infix | Self::Fuzzy(_) => b"",
        }
    }
}

/// Returns true if the Levenshtein distance is at most `edits`, which must be small.
fn is_within(a: &str, b: &str, edits: usize) -> bool {
    let equal_pairs = a.chars().zip(b.chars()).take_while(|(a, b)| a == b);
    let prefix_bytes: usize = equal_pairs.map(|(character, _)| character.len_utf8()).sum();
    let a = &a[prefix_bytes..];
    let b = &b[prefix_bytes..];
    if a == b {
        return true;
    }
    if edits == 0 {
        return false;
    }

    // The first difference takes a substitution, a deletion or an insertion.
    let rest_a = without_first_char(a);
    let rest_b = without_first_char(b);
    is_within(rest_a, rest_b, edits - 1) || is_within(rest_a, b, edits - 1) || is_within(a, rest_b, edits - 1)
}

fn without_first_char(text: &str) -> &str {
    let first_bytes = text.chars().next().map_or(0, char::len_utf8);
    &text[first_bytes..]
}
