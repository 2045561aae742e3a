//! Generates shell completions and man pages from the definitions of the command lines.

use std::io::{self, Write};
use std::path::Path;

use clap::{Command, CommandFactory};
use clap_complete::Shell;

use trellis::options;
use trellis::options::dev::DevCommand;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::offline::Offline;

/// The online and offline commands together.
fn client() -> Command {
    let online = Arguments::command();
    let offline = Offline::command();
    let others = offline.get_subcommands().filter(|command| online.find_subcommand(command.get_name()).is_none());
    online.clone().subcommands(others.cloned())
}

fn server() -> Command {
    let init = Offline::command().find_subcommand("init").cloned();
    options::command().subcommand(DevCommand::command().name("dev")).subcommands(init)
}

pub(crate) fn completions(shell: Shell, for_server: bool) -> Result<(), Failure> {
    let mut command = if for_server { server() } else { client() };
    let mut script = Vec::new();
    let name = command.get_name().to_owned();
    clap_complete::generate(shell, &mut command, name, &mut script);
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn man_pages(dir: &Path) -> Result<(), Failure> {
    let write = || {
        std::fs::create_dir_all(dir)?;
        [server(), client()].into_iter().try_for_each(|command| clap_mangen::generate_to(command, dir))
    };
    write().map_err(|error| Failure::Usage(format!("{}: {error}", dir.display())))
}
