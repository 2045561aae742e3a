//! The regular expressions of filters, in the syntax of Rust's `regex` crate, which Redis uses.
//!
//! That crate takes long to compile. Its parser alone expands Unicode classes and case folding, and the small engine of
//! `regex-lite` runs the result in linear time.

use regex_lite::Regex;
use regex_syntax::hir::{Capture, Class, Hir, HirKind};

use super::select::Selector;
use super::text;
use crate::base::error::ErrorText;

const PATTERN_BYTES_MAX: usize = 4_096;
/// The memory of the compiled patterns of one path.
const COMPILED_BYTES_MAX: usize = 32 << 20;
/// The work of compiling a byte of a pattern, and of folding the case of a class.
const COMPILE_WORK: usize = 4_096;
const FOLD_WORK: usize = 1 << 22;
/// The work of one state of the pattern for one byte of the text.
const STEP_WORK: usize = 4;
const BOUNDARY: &str = r"ERR \b cannot be used on text with non-ASCII letters; use (?-u:\b), or \W";

struct Pattern {
    /// As canonical text.
    source: Vec<u8>,
    /// As in Redis, an invalid pattern matches nothing.
    regex: Option<Regex>,
    states: usize,
    /// The character ranges in all states. An ASCII character is compared with only the first few of each.
    ranges: usize,
    bytes: usize,
    has_unicode_boundary: bool,
}

/// The patterns that a command has compiled.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

/// The size of a pattern once its repetitions are written out. A class counts as 1, or as its number of ranges.
fn expanded_size(hir: &Hir, counts_ranges: bool) -> usize {
    let inner = hir.kind().subs().iter().map(|sub| expanded_size(sub, counts_ranges)).fold(0, usize::saturating_add);
    match hir.kind() {
        HirKind::Class(Class::Unicode(class)) if counts_ranges => class.ranges().len().max(1),
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repeat) => inner.saturating_mul(repeat.max.unwrap_or(repeat.min).max(1) as usize),
        _ => inner.max(1),
    }
}

/// Puts a group around each repetition that is itself repeated. Without one, `(?:a+)?` would be printed as `a+?`.
fn group_repetitions(hir: &Hir) -> Hir {
    let group = |sub: Hir| Hir::capture(Capture { index: 0, name: None, sub: Box::new(sub) });
    let all = |subs: &[Hir]| subs.iter().map(group_repetitions).collect();
    match hir.kind() {
        HirKind::Repetition(repeat) => {
            let sub = group_repetitions(&repeat.sub);
            let sub = if matches!(sub.kind(), HirKind::Repetition(_)) { group(sub) } else { sub };
            Hir::repetition(repeat.with(sub))
        }
        HirKind::Capture(capture) => group(group_repetitions(&capture.sub)),
        HirKind::Concat(subs) => Hir::concat(all(subs)),
        HirKind::Alternation(subs) => Hir::alternation(all(subs)),
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) | HirKind::Look(_) => hir.clone(),
    }
}

impl Selector<'_> {
    /// Returns true if both values are strings, and the second matches a part of the first.
    pub(super) fn matches(&mut self, value: &[u8], source: &[u8]) -> Result<bool, ErrorText> {
        self.charge(value.len() + self.patterns.0.len() * source.len())?;
        let Some(content) = text::string(value) else { return Ok(false) };
        let known = self.patterns.0.iter().position(|pattern| pattern.source == source);
        let index = known.map_or_else(|| self.compile(source), Ok)?;
        let Pattern { states, ranges, .. } = self.patterns.0[index];
        self.charge(
            states * STEP_WORK * content.len() + ranges / 4 * content.chars().filter(|it| !it.is_ascii()).count(),
        )?;
        let Pattern { regex, has_unicode_boundary, .. } = &self.patterns.0[index];
        if *has_unicode_boundary && content.chars().any(|it| !it.is_ascii() && it.is_alphanumeric()) {
            return Err(BOUNDARY.into());
        }
        Ok(regex.as_ref().is_some_and(|regex| regex.is_match(&content)))
    }

    fn compile(&mut self, source: &[u8]) -> Result<usize, ErrorText> {
        let mut pattern =
            Pattern { source: source.into(), regex: None, states: 0, ranges: 0, bytes: 0, has_unicode_boundary: false };
        if let Some(content) = text::string(source) {
            if content.len() > PATTERN_BYTES_MAX {
                return Err(format!("ERR a regular expression may have at most {PATTERN_BYTES_MAX} bytes").into());
            }

            // An operator folds the case of both its operands.
            let folds = [("[", 1), (r"\p", 1), (r"\P", 1), ("&&", 2), ("--", 2), ("~~", 2)];
            let classes: usize = folds.iter().map(|(text, folds)| folds * content.matches(text).count()).sum();
            let may_fold = content
                .split('?')
                .skip(1)
                .any(|group| group.trim_start_matches(['m', 's', 'x', 'u', 'U', 'R']).starts_with('i'));
            self.charge(COMPILE_WORK * content.len() + if may_fold { FOLD_WORK * classes } else { 0 })?;

            if let Ok(hir) = regex_syntax::parse(&content).map(|hir| group_repetitions(&hir)) {
                let expanded = hir.to_string();
                [pattern.states, pattern.ranges] = [false, true].map(|ranges| expanded_size(&hir, ranges));
                // The engine keeps the position of each group for each state.
                let state_bytes = 64 + 32 * hir.properties().explicit_captures_len();
                pattern.bytes =
                    pattern.states.saturating_mul(state_bytes).saturating_add(pattern.ranges.saturating_mul(8));
                if pattern.bytes > COMPILED_BYTES_MAX {
                    return Err("ERR the regular expression is too large once its repetitions are expanded".into());
                }
                pattern.has_unicode_boundary = hir.properties().look_set().contains_word_unicode();
                self.charge(pattern.bytes + 64 * expanded.len())?;
                pattern.regex =
                    Some(Regex::new(&expanded).map_err(|error| format!("ERR regular expression: {error}"))?);
            }
        }

        if self.patterns.0.iter().map(|known| known.bytes).sum::<usize>() + pattern.bytes > COMPILED_BYTES_MAX {
            self.patterns.0.clear();
        }
        self.patterns.0.push(pattern);
        Ok(self.patterns.0.len() - 1)
    }
}
