//! `MODULE`, and the attributes of the built-in commands that are modules in Redis. Libraries list the modules to
//! detect those commands.

use super::introspect::MODULES;
use super::spec::{Command, Parse, Run};
use super::{Context, ErrorText, Parsed, answer};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

pub(super) const COMMANDS: &[Command] =
    &[Command::container("module", "server", "4.0.0", "A container for module commands").subcommands(&[
        subcommand("module|list", 2, |_, _| answer(list()), "List the built-in modules"),
        subcommand("module|load", -3, refuse, "Refused: use FUNCTION LOAD"),
        subcommand("module|loadex", -3, refuse, "Refused: use FUNCTION LOAD"),
        subcommand("module|unload", 3, refuse, "Refused: use FUNCTION DELETE"),
        Command::help("module|help", HELP, "@slow", "server", "4.0.0").summary("List the subcommands"),
    ])];

/// Release 8.8.0, whose commands they have.
pub(super) const VERSION: i64 = 80_800;

/// The flags and key flags of a command. Its categories follow from them.
pub(super) struct Class(&'static str, &'static str);

pub(super) const READ: Class = Class("readonly module", "RO access");
pub(super) const FAST_READ: Class = Class("readonly module fast", "RO access");
pub(super) const WRITE: Class = Class("write denyoom module", "RW update");
pub(super) const UPDATE: Class = Class("write module", "RW access update");

impl Class {
    pub(super) const fn json(self, name: &'static str, arity: i32, run: Run, summary: &'static str) -> Command {
        self.command(Command::generic(name, arity, run), ["@read @json", "@write @json"], summary)
    }

    pub(super) const fn bloom(self, name: &'static str, arity: i32, run: Run, summary: &'static str) -> Command {
        self.command(Command::generic(name, arity, run), ["@read @bloom", "@write @bloom"], summary)
    }

    const fn command(self, command: Command, categories: [&'static str; 2], summary: &'static str) -> Command {
        let writes = command.flags(self.0, "").writes();
        command
            .flags(self.0, categories[writes as usize])
            .keys(1, 1, 1, self.1)
            .extended()
            .about("module", "8.0.0", "O(N)", summary)
    }
}

/// The reply of `MODULE LIST`.
pub(super) fn list() -> Value {
    let describe = |(name, _)| {
        let values = [Value::bulk(name), Value::Int(VERSION), Value::bulk(""), Value::Array(Vec::new())];
        Value::Map(["name", "ver", "path", "args"].map(Value::bulk).into_iter().zip(values).collect())
    };
    Value::Array(MODULES.map(describe).into())
}

const fn subcommand(name: &'static str, arity: i32, parse: Parse, summary: &'static str) -> Command {
    Command::new(name, arity, parse)
        .flags("admin noscript", "@admin @slow @dangerous")
        .about("server", "4.0.0", "O(1)", summary)
}

fn refuse(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Err("ERR modules cannot be loaded or unloaded; use Lua with FUNCTION LOAD or EVAL".into())
}

const HELP: &[&str] = &["LIST", "    List the built-in modules."];
