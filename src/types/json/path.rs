//! Parses paths in Redis's dialect of JSONPath, and in its legacy syntax.
//!
//! The dialect predates RFC 9535. It has `=~`, allows more characters in a bare name, and compares any selection.

use super::{parse, text};
use crate::base::error::ErrorText;

const PATH_BYTES_MAX: usize = 1 << 20;
/// The most filters and parentheses that may enclose each other.
const NESTING_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// The value itself and all values inside it, for the next step to select from.
    Descendants,
    All,
    /// Each name has its quotes.
    Names(Vec<Vec<u8>>),
    Indices(Vec<i64>),
    Slice {
        start: i64,
        end: i64,
        stride: usize,
    },
    Filter(Condition),
}

#[derive(Clone, Debug)]
pub(crate) enum Condition {
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Exists(Term),
    Compare(Term, Operator, Term),
}

#[derive(Clone, Debug)]
pub(crate) enum Term {
    /// Canonical text.
    Literal(Vec<u8>),
    Current(Vec<Step>),
    Root(Vec<Step>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=~", Operator::Matches),
];

/// Returns true for a path whose command replies with one result instead of an array of them.
pub(crate) fn is_legacy(path: &[u8]) -> bool {
    !matches!(path, [b'$'] | [b'$', b'.' | b'[', ..])
}

pub(crate) fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

/// Parses a path in either syntax.
pub(crate) fn parse(path: &[u8]) -> Result<Vec<Step>, ErrorText> {
    if is_root(path) {
        return Ok(Vec::new());
    } else if path.len() > PATH_BYTES_MAX {
        return Err(format!("ERR a path may have at most {PATH_BYTES_MAX} bytes").into());
    }
    let text = str::from_utf8(path).map_err(|_| "ERR a path must be UTF-8")?;
    let mut parser = Parser { rest: &text[usize::from(!is_legacy(path))..], nesting: 0 };
    match parser.steps() {
        Some(steps) if !steps.is_empty() && parser.rest.trim_start_matches(' ').is_empty() => Ok(steps),
        _ if parser.nesting > NESTING_MAX => Err(format!("ERR a path may nest at most {NESTING_MAX} filters").into()),
        _ => Err(format!("ERR invalid path: syntax error at position {}", text.len() - parser.rest.len()).into()),
    }
}

/// A method returns `None` at a syntax error, which is then at the start of `rest`.
struct Parser<'a> {
    rest: &'a str,
    nesting: usize,
}

impl<'a> Parser<'a> {
    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(' ');
    }

    fn accept(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, is_part: fn(char) -> bool) -> &'a str {
        self.skip_spaces();
        let word;
        (word, self.rest) = self.rest.split_at(self.rest.find(|it| !is_part(it)).unwrap_or(self.rest.len()));
        word
    }

    fn steps(&mut self) -> Option<Vec<Step>> {
        let mut steps = Vec::from_iter(self.bare_step());
        loop {
            let descends = self.accept("..");
            if descends {
                steps.push(Step::Descendants);
            }
            let has_dot = descends || self.accept(".");
            if self.accept("[") {
                steps.push(self.bracketed_step()?);
                self.accept("]").then_some(())?;
            } else if has_dot {
                steps.push(self.bare_step()?);
            } else {
                return Some(steps);
            }
        }
    }

    fn bare_step(&mut self) -> Option<Step> {
        if self.accept("*") {
            return Some(Step::All);
        }
        let name = self.take_while(|it| it.is_alphanumeric() || "-_`~+#%$^/:".contains(it));
        (!name.is_empty()).then(|| Step::Names(vec![[b"\"", name.as_bytes(), b"\""].concat()]))
    }

    fn bracketed_step(&mut self) -> Option<Step> {
        if self.accept("*") {
            return Some(Step::All);
        } else if self.accept("?") {
            return self.condition().map(Step::Filter);
        } else if self.rest.starts_with(['"', '\'']) {
            let mut names = vec![self.string()?];
            while self.accept(",") {
                names.push(self.string()?);
            }
            return Some(Step::Names(names));
        }

        let first = self.index();
        if self.accept(":") {
            let start = first.unwrap_or(0);
            let end = self.index().unwrap_or(i64::MAX);
            let stride = if self.accept(":") { self.index().unwrap_or(1) } else { 1 };
            return Some(Step::Slice { start, end, stride: usize::try_from(stride).ok().filter(|it| *it > 0)? });
        }

        let mut indices = vec![first?];
        while self.accept(",") {
            indices.push(self.index()?);
        }
        Some(Step::Indices(indices))
    }

    /// Saturates. Takes nothing unless there is a number.
    fn index(&mut self) -> Option<i64> {
        let before = self.rest;
        let is_negative = self.accept("-");
        let digits = self.take_while(|it| it.is_ascii_digit());
        if digits.is_empty() {
            self.rest = before;
            return None;
        }
        let index = digits.parse().unwrap_or(i64::MAX);
        Some(if is_negative { -index } else { index })
    }

    /// Returns canonical text. A backslash may precede only the quote and another backslash.
    fn string(&mut self) -> Option<Vec<u8>> {
        self.skip_spaces();
        let mut chars = self.rest.chars();
        let mut content = String::new();
        let mut out = Vec::new();
        let quote = chars.next().filter(|it| matches!(it, '"' | '\''))?;
        loop {
            content.push(match chars.next()? {
                '\\' => chars.next().filter(|it| [quote, '\\'].contains(it))?,
                other if other == quote => break,
                other => other,
            });
        }
        self.rest = chars.as_str();
        text::put_string(&mut out, &content);
        Some(out)
    }

    fn condition(&mut self) -> Option<Condition> {
        self.nesting += 1;
        (self.nesting <= NESTING_MAX).then_some(())?;
        let mut any = Vec::new();
        let mut all = Vec::new();
        loop {
            all.push(self.operand()?);
            if !self.accept("&&") {
                any.push(Condition::All(std::mem::take(&mut all)));
                if !self.accept("||") {
                    self.nesting -= 1;
                    return Some(Condition::Any(any));
                }
            }
        }
    }

    fn operand(&mut self) -> Option<Condition> {
        if self.accept("(") {
            return self.condition().filter(|_| self.accept(")"));
        }
        let left = self.term()?;
        Some(match OPERATORS.into_iter().find(|(token, _)| self.accept(token)) {
            Some((_, operator)) => Condition::Compare(left, operator, self.term()?),
            None => Condition::Exists(left),
        })
    }

    fn term(&mut self) -> Option<Term> {
        if self.accept("@") {
            self.steps().map(Term::Current)
        } else if self.accept("$") {
            self.steps().map(Term::Root)
        } else if self.rest.starts_with(['"', '\'']) {
            self.string().map(Term::Literal)
        } else {
            let word = self.take_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
            parse::parse(word.as_bytes(), None).ok().map(|parsed| Term::Literal(parsed.text))
        }
    }
}
