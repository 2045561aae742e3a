//! Completes commands and keys at the prompt.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use clap::CommandFactory;
use futures_util::TryStreamExt;
use rustyline::Helper;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use tokio::runtime::Handle;

use trellis::client::Client;
use trellis::commands::COMMANDS;

use super::help::BUILT_IN;
use crate::arguments::Arguments;
use crate::output::replies::quoted;

/// Count and time limits for key completion.
const COMPLETIONS_MAX: usize = 100;
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) struct Completion {
    /// Without it, keys are not completed.
    pub(super) client: Option<Client>,
    pub(super) handle: Handle,
}

impl Completion {
    /// Returns completion candidates for a key prefix.
    fn keys(&self, prefix: &str) -> Vec<String> {
        let escaped: String =
            prefix.chars().flat_map(|c| "*?[]\\".contains(c).then_some('\\').into_iter().chain([c])).collect();
        let Some(client) = &self.client else { return Vec::new() };
        let scan = client.scan(format!("{escaped}*"));

        let found = async move {
            let mut keys = BTreeSet::new();
            let mut scan = std::pin::pin!(scan);
            while let Ok(Some(key)) = scan.try_next().await {
                keys.insert(key);
                if keys.len() >= COMPLETIONS_MAX {
                    break;
                }
            }
            keys
        };

        let keys = self.handle.block_on(async { tokio::time::timeout(COMPLETION_TIMEOUT, found).await });
        keys.unwrap_or_default().iter().map(as_word).collect()
    }
}

/// Formats a key for input, quoting it if necessary.
fn as_word(key: &Bytes) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
    let text = std::str::from_utf8(key).ok().filter(|key| !key.is_empty() && key.bytes().all(|byte| is_plain(&byte)));
    text.map_or_else(|| quoted(key), str::to_owned)
}

impl Helper for Completion {}
impl Highlighter for Completion {}
impl Validator for Completion {}
impl Hinter for Completion {
    type Hint = String;
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &rustyline::Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let start = line[..at].rfind(' ').map_or(0, |space| space + 1);
        let word = &line[start..at];
        let before = line[..start].trim();

        let mut found = match word {
            _ if before.is_empty() || before.eq_ignore_ascii_case("help") => commands(word),
            _ if ["job", "route", "hook", "keyspace", "blob"].contains(&before) => subcommands(before, word),
            _ if word.starts_with(['"', '\'']) => Vec::new(),
            _ => self.keys(word),
        };

        // A unique match completes the word.
        if let [only] = &mut found[..] {
            only.push(' ');
        }
        Ok((start, found))
    }
}

/// Returns the subcommands of a built-in command that start with a prefix.
fn subcommands(command: &str, prefix: &str) -> Vec<String> {
    let root = Arguments::command();
    let subcommands = root.find_subcommand(command).into_iter().flat_map(clap::Command::get_subcommands);
    let names = subcommands.flat_map(clap::Command::get_name_and_visible_aliases);
    names.filter(|name| name.starts_with(prefix)).map(str::to_owned).collect()
}

/// Returns the commands that start with a prefix, matching its case.
fn commands(prefix: &str) -> Vec<String> {
    let lower = prefix.to_lowercase();
    let is_upper = prefix.chars().any(char::is_uppercase);
    let built_in = BUILT_IN.into_iter().chain(["help", "quit"]);
    let names: BTreeSet<&str> = built_in.chain(COMMANDS.iter().map(|command| command.name)).collect();
    let fitting = names.into_iter().filter(|name| name.starts_with(&lower));
    fitting.map(|name| if is_upper { name.to_uppercase() } else { name.to_owned() }).collect()
}

#[cfg(test)]
mod tests {
    use trellis::protocol::resp::inline;

    use super::*;

    #[test]
    fn commands_are_completed_in_the_case_they_are_typed_in() {
        assert_eq!(commands("stat"), ["status"]);
        assert_eq!(subcommands("job", "c"), ["create", "cancel"]);
        assert_eq!(commands("HEAL"), ["HEALTH"]);
        assert!(commands("inc").contains(&"incrbyfloat".to_owned()));
        assert!(commands("").len() > 50 && commands("nosuch").is_empty());
    }

    #[test]
    fn key_completions_are_quoted() {
        for key in ["user:1", "a b", "", "\"", "\u{1F600}", "x\n"] {
            let key = Bytes::from(key);
            assert_eq!(&inline::split(as_word(&key).as_bytes()).unwrap()[..], &[key][..]);
        }
        assert_eq!(as_word(&Bytes::from_static(b"user:1")), "user:1");
    }
}
