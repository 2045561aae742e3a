//! The command-line client.
//!
//! Imports go down this table, or to the right within a row.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `prompt`, `offline`, `dispatch` | Choose the command to run: at the prompt, without a node, or with one |
//! | `invocation`, `arguments` | Parse the command line |
//! | `commands` | A folder for each group of commands |
//! | `scan` | Reads all keys of a cluster, for backup and export |
//! | `archive` | The files of a backup, in a directory or in S3 |
//! | `output`, `input` | The terminal, tables, progress bars and output files |
//! | `formats` | JSON lines, and the configuration and ACL files of Redis |
//! | `connection` | Addresses, logins, requests and typed errors |
//! | `failure` | The error that every command returns |
//!
//! Exit codes: 0 success, 1 request failed or key not found, 2 usage error, 3 node unreachable.

mod archive;
mod arguments;
mod commands;
mod connection;
mod dispatch;
mod failure;
mod formats;
mod input;
mod invocation;
mod offline;
mod output;
mod prompt;
mod scan;

use std::process::ExitCode;

use self::commands::redis::bulk;
use self::failure::Failure;
use self::output::terminal;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    let done = match offline::parse(&args) {
        Some(command) => command.unwrap_or_else(|error| error.exit()).run(),
        None => run_online(invocation::parse(args).unwrap_or_else(|error| error.exit())),
    };

    match done {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, as `head` does.
        Err(Failure::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(Failure::Reported) => ExitCode::from(Failure::Reported.exit_code()),
        Err(failure) => {
            terminal::report(&failure);
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run_online(arguments: arguments::Arguments) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match arguments.command {
        Some(_) if arguments.bulk.is_used() => Err(Failure::Usage("--scan and --pipe take no command".into())),
        None if arguments.bulk.is_used() => {
            runtime.block_on(bulk::run(arguments.global(), arguments.style(), &arguments.bulk))
        }
        Some(_) => runtime.block_on(dispatch::run(arguments)),
        None => prompt::run(runtime, &arguments),
    }
}
