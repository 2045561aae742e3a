//! Lua 5.1 patterns. Lua's own matcher can backtrack for hours and cannot be interrupted; this one counts its work.

use std::ops::Range;

use smallvec::SmallVec;

use super::Error;
use super::run::Run;

const CAPTURES_MAX: usize = 32;
const RECURSION_MAX: usize = 200;

#[derive(Clone, Copy)]
pub(super) enum Capture<'a> {
    /// Started at this offset and not closed yet.
    Open(usize),
    Text(&'a [u8]),
    /// The offset of `()`.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pub(super) captures: SmallVec<[Capture<'a>; 4]>,
}

/// The end of a match.
type Matched = Result<Option<usize>, Error>;

impl<'a> Matcher<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { text, captures: SmallVec::new() }
    }

    /// Finds the first match that starts at `from` or, unless it is anchored, later.
    pub(super) fn find(
        &mut self,
        run: &mut Run<'_>,
        pattern: &[u8],
        from: usize,
        is_anchored: bool,
    ) -> Result<Option<Range<usize>>, Error> {
        for start in from..=if is_anchored { from } else { self.text.len() } {
            self.captures.clear();
            if let Some(end) = self.match_at(run, pattern, start, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    fn match_at(&mut self, run: &mut Run<'_>, mut pattern: &[u8], mut at: usize, depth: usize) -> Matched {
        if depth > RECURSION_MAX {
            return Err("pattern too complex".into());
        }

        loop {
            let text = &self.text[at..];
            let (len, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(text.is_empty().then_some(at)),
                [b'(' | b')', ..] => return self.capture(run, pattern, at, depth + 1),
                [b'%', b'b', open, close, rest @ ..] => {
                    run.work(if text.first() == Some(open) { text.len() } else { 1 })?;
                    (balanced(text, *open, *close), rest)
                }
                [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_item(run, &pattern[2..])?;
                    let has = |byte: Option<&u8>| item_matches(set, byte.copied().unwrap_or(0));
                    ((!has(self.text[..at].last()) && has(text.first())).then_some(0), rest)
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
                        Some(Capture::Text(earlier)) => {
                            run.work(1 + earlier.len())?;
                            (text.starts_with(earlier).then_some(earlier.len()), rest)
                        }
                        Some(Capture::Position(_)) => return Ok(None),
                        Some(Capture::Open(_)) | None => return Err("invalid capture index".into()),
                    }
                }
                _ => match split_item(run, pattern)? {
                    (item, rest @ [b'?' | b'*' | b'+' | b'-', ..]) => {
                        return self.repeat(run, item, rest, at, depth + 1);
                    }
                    (item, rest) => (text.first().filter(|byte| item_matches(item, **byte)).map(|_| 1), rest),
                },
            };

            let Some(len) = len else { return Ok(None) };
            at += len;
            pattern = rest;
        }
    }

    /// Matches a pattern that starts with a parenthesis. Restores the captures if it fails.
    fn capture(&mut self, run: &mut Run<'_>, pattern: &[u8], at: usize, depth: usize) -> Matched {
        run.work(1)?;
        if let [b')', rest @ ..] = pattern {
            let open = self.captures.iter().enumerate().rev().find_map(|(n, capture)| match capture {
                Capture::Open(start) => Some((n, *start)),
                _ => None,
            });
            let (n, start) = open.ok_or("invalid pattern capture")?;

            self.captures[n] = Capture::Text(&self.text[start..at]);
            let end = self.match_at(run, rest, at, depth)?;
            if end.is_none() {
                self.captures[n] = Capture::Open(start);
            }
            return Ok(end);
        }

        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures".into());
        }
        let (capture, len) =
            if pattern.starts_with(b"()") { (Capture::Position(at), 2) } else { (Capture::Open(at), 1) };

        self.captures.push(capture);
        let end = self.match_at(run, &pattern[len..], at, depth)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    /// Matches `item` as often as the quantifier at the start of `rest` allows, and then the remaining pattern.
    fn repeat(&mut self, run: &mut Run<'_>, item: &[u8], rest: &[u8], at: usize, depth: usize) -> Matched {
        let quantifier = rest[0];
        let rest = &rest[1..];
        let mut last = at;

        loop {
            run.work(item.len())?;
            if quantifier == b'-'
                && let Some(end) = self.match_at(run, rest, last, depth)?
            {
                return Ok(Some(end));
            }
            if quantifier == b'?' && last > at || !self.text.get(last).is_some_and(|byte| item_matches(item, *byte)) {
                break;
            }
            last += 1;
        }

        if quantifier != b'-' {
            for next in (at + usize::from(quantifier == b'+')..=last).rev() {
                if let Some(end) = self.match_at(run, rest, next, depth)? {
                    return Ok(Some(end));
                }
            }
        }
        Ok(None)
    }
}

/// The length of the bracketed text at the start.
fn balanced(text: &[u8], open: u8, close: u8) -> Option<usize> {
    let mut depth = 1;
    let inner = text.strip_prefix(&[open])?.iter().position(|byte| {
        depth += if *byte == close { -1 } else { i32::from(*byte == open) };
        depth == 0
    });
    Some(inner? + 2)
}

/// Splits off the first character, class or set of a pattern that is not empty.
fn split_item<'p>(run: &mut Run<'_>, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8]), Error> {
    let len = match pattern {
        [b'%'] => return Err("malformed pattern (ends with '%')".into()),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            let mut at = 1 + usize::from(rest.starts_with(b"^"));
            loop {
                at += 1 + usize::from(*pattern.get(at).ok_or("malformed pattern (missing ']')")? == b'%');
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    run.work(len)?;
    Ok(pattern.split_at(len))
}

fn item_matches(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => in_class(*class, byte),
        [b'[', b'^', set @ .., _] => !in_set(set, byte),
        [b'[', set @ .., _] => in_set(set, byte),
        _ => item == [byte],
    }
}

fn in_set(mut set: &[u8], byte: u8) -> bool {
    let mut found = false;
    while !found {
        (found, set) = match set {
            [] => break,
            [b'%', class, rest @ ..] => (in_class(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
    }
    found
}

fn in_class(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member != class.is_ascii_uppercase()
}
