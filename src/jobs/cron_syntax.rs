//! Parses cron expressions. Adds to `croner` the full names of days and months, ranges that wrap around, Vixie cron's
//! rule for the two day fields, and errors that name the field.

use croner::parser::{CronParser, Year};

const EXPRESSION_MAX: usize = 512;
const MONTHS: [&str; 12] = [
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: [&str; 7] = ["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];

/// One field of an expression. `names` stand for the values from `first` on.
struct Field {
    label: &'static str,
    first: usize,
    count: usize,
    names: &'static [&'static str],
}

const FIELDS: [Field; 6] = [
    Field { label: "second", first: 0, count: 60, names: &[] },
    Field { label: "minute", first: 0, count: 60, names: &[] },
    Field { label: "hour", first: 0, count: 24, names: &[] },
    Field { label: "day of the month", first: 1, count: 31, names: &[] },
    Field { label: "month", first: 1, count: 12, names: &MONTHS },
    Field { label: "day of the week", first: 0, count: 7, names: &WEEKDAYS },
];

impl Field {
    /// The index of the name that starts with `word`, which must have three letters or more.
    fn find_name(&self, word: &str) -> Option<usize> {
        self.names.iter().position(|name| word.len() >= 3 && name.starts_with(word))
    }

    /// Rewrites the field in the syntax of `croner`.
    fn rewrite(&self, text: &str) -> String {
        let shorten = |part: &str| {
            let word = part.trim_end_matches(|c: char| !c.is_ascii_alphabetic());
            self.find_name(word).map_or_else(|| part.to_owned(), |_| [&word[..3], &part[word.len()..]].concat())
        };
        let text: String = text.split_inclusive(|c: char| !c.is_ascii_alphabetic()).map(shorten).collect();
        text.split(',').map(|item| self.unwrap_range(item).unwrap_or(item.into())).collect::<Vec<_>>().join(",")
    }

    /// Lists the values of a range that passes the field's last value, such as `FRI-MON` or `22-2/2`.
    fn unwrap_range(&self, item: &str) -> Option<String> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse().ok().filter(|step| *step > 0)?;
        let (from, to) = range.split_once('-')?;
        // Sunday is also 7.
        let count = self.count + usize::from(self.names == WEEKDAYS);
        let index = |text: &str| {
            self.find_name(text).or_else(|| text.parse::<usize>().ok()?.checked_sub(self.first).filter(|n| *n < count))
        };
        let (from, to) = index(from).zip(index(to)).filter(|(from, to)| from > to)?;
        let values = (from..=to + self.count).step_by(step).map(|n| (n % self.count + self.first).to_string());
        Some(values.collect::<Vec<_>>().join(","))
    }

    fn describe_error(&self, text: &str) -> String {
        let Self { label, first, count, names } = self;
        let or_names = if names.is_empty() { "" } else { " or names" };
        let text = text.escape_debug();
        let last = first + count - 1;
        format!(
            "the {label} is `{text}`; expected `*`, or numbers from {first} to {last}{or_names}, with lists, ranges and steps"
        )
    }
}

fn parse_as_is(expression: &str, needs_both_days: bool) -> Option<croner::Cron> {
    let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true).dom_and_dow(needs_both_days).build();
    parser.parse(expression).ok()
}

/// Returns true if release 0.2.0 can read a valid expression.
pub(crate) fn is_known_to_older_nodes(expression: &str) -> bool {
    parse_as_is(expression, false).is_some()
}

pub(super) fn parse(expression: &str) -> Result<croner::Cron, String> {
    if expression.len() > EXPRESSION_MAX {
        return Err(format!("longer than {EXPRESSION_MAX} bytes"));
    }
    let texts: Vec<&str> = expression.split_whitespace().collect();
    let (5 | 6) = texts.len() else {
        let expected = "expected five fields, six with leading seconds, or a name such as @daily";
        return parse_as_is(expression, false).ok_or_else(|| expected.into());
    };
    let fields = &FIELDS[FIELDS.len() - texts.len()..];
    let mut rewritten = vec!["*".to_owned(); texts.len()];
    // Add one field at a time, to find the one that is wrong.
    let mut schedule = Err(String::new());
    let needs_both_days = [3, 1].iter().any(|from_end| texts[texts.len() - from_end].starts_with('*'));
    for (n, (field, text)) in fields.iter().zip(&texts).enumerate() {
        rewritten[n] = field.rewrite(&text.to_ascii_uppercase());
        let parsed = parse_as_is(&rewritten.join(" "), needs_both_days).filter(|_| !text.split(',').any(str::is_empty));
        schedule = Ok(parsed.ok_or_else(|| field.describe_error(text))?);
    }
    schedule
}
