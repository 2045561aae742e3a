//! The prompt's `help` command.

use bytes::Bytes;
use clap::CommandFactory;

use trellis::commands::lookup;

use crate::arguments::Arguments;

/// Built-in commands available at the prompt. Others, such as `get` and `keys`, are sent as Redis commands.
pub(super) const BUILT_IN: [&str; 17] = [
    "put", "delete", "health", "status", "ring", "plan", "leave", "share", "forget", "import", "export", "job",
    "route", "hook", "history", "keyspace", "blob",
];

/// Each line has the names of Redis commands, a colon, and their arguments.
const SYNTAX: &str = include_str!("syntax.txt");

pub(super) fn about(name: Option<&Bytes>) -> String {
    let Some(name) = name else {
        let built_in = BUILT_IN.join(", ");
        return format!(
            "Built-in commands: {built_in}, help [COMMAND], quit.\n\
             Other input is sent as a Redis command: GET, SET, KEYS, SCAN, INFO ...; `help COMMAND` describes one.\n\
             \"double\" and 'single' quotes work as in redis-cli. Tab completes commands and keys."
        );
    };

    let text = String::from_utf8_lossy(name).to_lowercase();
    if BUILT_IN.contains(&text.as_str()) {
        let mut command = Arguments::command();
        return command
            .find_subcommand_mut(&text)
            .map_or(text, |found| found.render_help().to_string().trim_end().to_owned());
    }

    let Some(command) = lookup(name) else { return format!("there is no command `{text}`") };
    let name = command.name.to_uppercase();
    let mut lines = vec![format!("{name}: {}", command.summary)];
    if let Some(syntax) = syntax(command.name) {
        lines.push(format!("  {name} {syntax}"));
    }
    let subcommands = command.subcommands.iter();
    lines.extend(subcommands.map(|it| format!("  {}: {}", it.name.replace('|', " ").to_uppercase(), it.summary)));
    lines.join("\n")
}

fn syntax(name: &str) -> Option<&'static str> {
    let mut entries = SYNTAX.lines().filter_map(|line| line.split_once(": "));
    entries.find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, syntax)| syntax)
}

#[cfg(test)]
mod tests {
    use trellis::commands::COMMANDS;

    use super::*;

    #[test]
    fn every_command_with_arguments_has_a_syntax() {
        let needs_syntax = COMMANDS.iter().filter(|it| it.arity.abs() > 1 && it.subcommands.is_empty());
        let missing = Vec::from_iter(needs_syntax.map(|it| it.name).filter(|name| syntax(name).is_none()));
        assert_eq!(missing, [""; 0]);
        assert!(about(Some(&"set".into())).contains("\n  SET key value [NX|XX"));
    }
}
