//! Commands that examine the elements in a range of an array: `ARSCAN`, `ARGREP` and `AROP`.

use super::{index, read};
use crate::base::glob;
use crate::base::limits::PATTERN_BYTES_MAX;
use crate::commands::store::Transaction;
use crate::commands::{ErrorText, SYNTAX, check_length, integer, is, wrong_arity};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::float::Extended;

const PREDICATES_MAX: usize = 250;
/// Bounds the time of one `ARGREP`. A step is about one comparison of two bytes.
const STEPS_MAX: usize = 1 << 29;
/// The steps that a test of an empty value counts as.
const STEPS_PER_TEST: usize = 16;

fn limit(arg: &[u8]) -> Result<usize, ErrorText> {
    Ok(usize::try_from(integer(arg)?).ok().filter(|limit| *limit > 0).ok_or("ERR LIMIT must be positive")?)
}

fn write_elements(out: &mut ReplyWriter<'_>, elements: &[(u64, &[u8])], with_values: bool) {
    out.array(elements.len());
    for (index, value) in elements {
        if with_values {
            out.array(2);
            out.unsigned(*index);
            out.bulk(value);
        } else {
            out.unsigned(*index);
        }
    }
}

/// `ARSCAN key start end [LIMIT count]`
pub(super) fn arscan(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = index(args[2])?;
    let end = index(args[3])?;
    let limit = match args[4..] {
        [] => usize::MAX,
        [name, count] if is(name, "limit") => limit(count)?,
        [_, _] => return Err(SYNTAX.into()),
        _ => return Err(wrong_arity("arscan")),
    };
    write_elements(out, &read(tx)?.scan(start, end).take(limit).collect::<Vec<_>>(), true);
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Test {
    Exact,
    Substring,
    Glob,
}

struct Predicate {
    test: Test,
    pattern: Vec<u8>,
}

impl Predicate {
    fn matches(&self, value: &[u8]) -> bool {
        match self.test {
            Test::Substring => {
                self.pattern.len() <= value.len() && memchr::memmem::find(value, &self.pattern).is_some()
            }
            // In Redis, even `*` does not match the empty string.
            Test::Glob if !value.is_empty() => glob::matches(&self.pattern, value),
            Test::Exact | Test::Glob => self.pattern == value,
        }
    }
}

/// The predicates and options of `ARGREP`.
#[derive(Default)]
struct Search {
    predicates: Vec<Predicate>,
    /// The steps that all predicates may take for each byte of a value.
    steps_per_byte: usize,
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: Option<usize>,
}

impl Search {
    fn parse(mut args: &[&[u8]]) -> Result<Self, ErrorText> {
        let mut search = Self::default();
        while let Some(name) = args.split_off_first() {
            let mut value = || args.split_off_first().copied().ok_or(SYNTAX);
            match name {
                _ if is(name, "exact") => search.add(Test::Exact, value()?)?,
                _ if is(name, "match") => search.add(Test::Substring, value()?)?,
                _ if is(name, "glob") => search.add(Test::Glob, value()?)?,
                _ if is(name, "re") => return Err("ERR RE is not supported; use GLOB, MATCH or EXACT".into()),
                _ if is(name, "limit") => search.limit = Some(limit(value()?)?),
                _ if is(name, "and") || is(name, "or") => search.needs_all = is(name, "and"),
                _ if is(name, "nocase") => search.ignores_case = true,
                _ if is(name, "withvalues") => search.with_values = true,
                _ => return Err(SYNTAX.into()),
            }
        }
        if search.ignores_case {
            for predicate in &mut search.predicates {
                predicate.pattern.make_ascii_lowercase();
            }
        }
        if search.predicates.is_empty() { Err(SYNTAX.into()) } else { Ok(search) }
    }

    fn add(&mut self, test: Test, pattern: &[u8]) -> Result<(), ErrorText> {
        if self.predicates.len() == PREDICATES_MAX {
            return Err(format!("ERR too many predicates, maximum is {PREDICATES_MAX}").into());
        }
        if test == Test::Glob {
            check_length("pattern", pattern, PATTERN_BYTES_MAX)?;
        }
        self.steps_per_byte += if test == Test::Glob { pattern.len().max(1) } else { 1 };
        self.predicates.push(Predicate { test, pattern: pattern.to_vec() });
        Ok(())
    }

    fn matches(&self, value: &[u8]) -> bool {
        let lowercase = self.ignores_case.then(|| value.to_ascii_lowercase());
        let value = lowercase.as_deref().unwrap_or(value);
        // One mismatch decides `AND`, and one match decides `OR`.
        self.predicates.iter().any(|predicate| predicate.matches(value) != self.needs_all) != self.needs_all
    }
}

/// `ARGREP key start end (EXACT text | MATCH text | GLOB pattern)... [AND|OR] [LIMIT count] [WITHVALUES] [NOCASE]`
pub(super) fn argrep(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let bound = |arg: &[u8]| match arg {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => index(arg).map(Some),
    };
    let start = bound(args[2])?;
    let end = bound(args[3])?;
    let search = Search::parse(&args[4..])?;
    let array = read(tx)?;

    let last = array.len().saturating_sub(1);
    let mut steps_left = STEPS_MAX;
    let mut found = Vec::new();
    for (index, value) in array.scan(start.unwrap_or(last), end.unwrap_or(last)) {
        steps_left = steps_left
            .checked_sub((value.len() + STEPS_PER_TEST).saturating_mul(search.steps_per_byte))
            .ok_or("ERR the search would take too long; use a smaller range, or fewer or shorter patterns")?;
        if search.matches(value) {
            found.push((index, value));
            if search.limit == Some(found.len()) {
                break;
            }
        }
    }

    write_elements(out, &found, search.with_values);
    Ok(())
}

enum Aggregate<'a> {
    Numbers(fn(Extended, Extended) -> Extended),
    Bits(fn(i64, i64) -> i64),
    Equal(&'a [u8]),
    Used,
}

impl<'a> Aggregate<'a> {
    fn parse(name: &[u8], args: &[&'a [u8]]) -> Result<Self, ErrorText> {
        let aggregate = match args {
            [value] if is(name, "match") => return Ok(Self::Equal(value)),
            _ if is(name, "match") => return Err("ERR MATCH requires a value argument".into()),
            _ if is(name, "sum") => Self::Numbers(Extended::plus),
            _ if is(name, "min") => Self::Numbers(|min, next| if next.is_less_than(min) { next } else { min }),
            _ if is(name, "max") => Self::Numbers(|max, next| if max.is_less_than(next) { next } else { max }),
            _ if is(name, "and") => Self::Bits(|a, b| a & b),
            _ if is(name, "or") => Self::Bits(|a, b| a | b),
            _ if is(name, "xor") => Self::Bits(|a, b| a ^ b),
            _ if is(name, "used") => Self::Used,
            _ => return Err("ERR unknown operation".into()),
        };
        if args.is_empty() { Ok(aggregate) } else { Err(wrong_arity("arop")) }
    }
}

/// `AROP key start end SUM|MIN|MAX|AND|OR|XOR|USED|MATCH value`. Arithmetic skips the elements that are not numbers.
pub(super) fn arop(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let start = index(args[2])?;
    let end = index(args[3])?;
    let aggregate = Aggregate::parse(args[4], &args[5..])?;
    let array = read(tx)?;
    let numbers = array.scan(start, end).filter_map(|(_, value)| Extended::parse_significant(value));
    match aggregate {
        Aggregate::Numbers(combine) => {
            let text = numbers.reduce(combine).map(Extended::to_significant_text);
            out.bulk_or_null(text.as_ref().map(String::as_bytes));
        }
        Aggregate::Bits(combine) => match numbers.filter_map(Extended::truncated).reduce(combine) {
            Some(bits) => out.int(bits),
            None => out.null(),
        },
        Aggregate::Equal(wanted) => out.int(array.scan(start, end).filter(|(_, value)| *value == wanted).count()),
        Aggregate::Used => out.int(array.positions(start, end).len()),
    }
    Ok(())
}
