//! Reads the configuration and users files as TOML, with one-line errors that name the likely mistake.

use std::path::Path;

use serde::de::DeserializeOwned;

use super::{OptionsError, redis_names, text};

/// Reads and parses a file.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, OptionsError> {
    let content = text::read(path)?;
    toml::from_str(&content).map_err(|error| {
        let line = text::line_at(content.as_bytes(), error.span().map_or(0, |span| span.start));
        let mut reason = one_line(error.message());
        let is_syntax_error = content.parse::<toml::Table>().is_err();
        let text = content.lines().nth(line - 1);
        if is_syntax_error && let Some(hint) = text.and_then(hint) {
            reason = format!("{reason}; {hint}");
        } else if text.is_some_and(|text| text.trim_start().starts_with("[keyspace")) {
            reason = format!("{reason}; start each keyspace with the line [[keyspace]]");
        }
        OptionsError::Malformed { path: path.to_owned(), line, reason }
    })
}

/// An error in the `[[keyspace]]` table with this index.
pub(super) fn invalid_keyspace(path: &Path, index: usize, reason: String) -> OptionsError {
    #[derive(serde::Deserialize)]
    struct Tables {
        keyspace: Vec<toml::Spanned<toml::Table>>,
    }
    let content = text::read(path).unwrap_or_default();
    let start =
        toml::from_str::<Tables>(&content).ok().and_then(|tables| Some(tables.keyspace.get(index)?.span().start));
    OptionsError::Malformed {
        path: path.to_owned(),
        line: text::line_at(content.as_bytes(), start.unwrap_or(0)),
        reason,
    }
}

fn one_line(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((unknown, names)) if let Some(name) = unknown.strip_prefix("unknown field ") => {
            if let Some(advice) = redis_names::advice(name.trim_matches('`')).filter(|_| names.contains("`max-memory`"))
            {
                return advice.replace("--", "");
            }
            format!("{unknown}, expected one of: {}", names.trim_start_matches("one of ").replace('`', ""))
        }
        // A misplaced string may be a password.
        Some((found, wanted)) if found.starts_with("invalid type: string") => {
            format!("invalid type: string, expected {wanted}")
        }
        _ => message.lines().collect::<Vec<_>>().join(", "),
    }
}

fn hint(line: &str) -> Option<&'static str> {
    const NOT_TOML: &str = "the file must be TOML (name = \"value\"), not a Redis configuration, YAML or JSON";
    let is_other_format = !line.contains('=') && !line.trim_start().starts_with(['[', ']', '"', '\'', '#']);
    text::hint(line.as_bytes()).or(is_other_format.then_some(NOT_TOML))
}
