//! The command-line client.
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
        _ if arguments.bulk.is_used() => runtime.block_on(bulk::run(&arguments)),
        Some(_) => runtime.block_on(dispatch::run(arguments)),
        None => prompt::run(runtime, &arguments),
    }
}
