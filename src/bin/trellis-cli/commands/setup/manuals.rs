//! Generates shell completions and man pages from the definitions of the command lines.

use std::io::{self, Write};
use std::path::Path;

use clap::Command;
use clap_complete::Shell;

use crate::failure::{Failure, file_error};

pub(crate) fn completions(shell: Shell, mut command: Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    let name = command.get_name().to_owned();
    clap_complete::generate(shell, &mut command, name, &mut script);
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn man_pages(dir: &Path, programs: [Command; 2]) -> Result<(), Failure> {
    let failed = |error| file_error(dir, error);
    std::fs::create_dir_all(dir).map_err(failed)?;
    for program in programs {
        clap_mangen::generate_to(program, dir).map_err(failed)?;
    }
    Ok(())
}
