//! The command-line client.
//!
//! Exit codes: 0 success, 1 request failed or key not found, 2 usage error, 3 node unreachable.

mod address;
mod archive;
mod arguments;
mod backup;
mod blob;
mod bulk;
mod causal;
mod certs;
mod changes;
mod cluster;
mod commands;
mod connect_options;
mod disk;
mod export;
mod history;
mod import;
mod import_config;
mod init;
mod installed;
mod invocation;
mod items;
mod keyspace;
mod libraries;
mod lines;
mod main_shard;
mod manuals;
mod members;
mod migrate;
mod mode;
mod offline;
mod output;
mod progress;
mod prompt;
mod redis;
mod redis_files;
mod replies;
mod resp;
mod scheduler;
mod settings;
mod show;
mod signing;
mod terminal;
mod users;
mod watch;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A command failure, displayed to the user.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The request failed or the key does not exist.
    #[error("{0}")]
    Request(String),
    /// A negative result that has already been printed.
    #[error("")]
    Reported,
    /// Invalid arguments or input.
    #[error("trellis-cli: {0}")]
    Usage(String),
    /// No node was reached, or the connection broke before the answer.
    #[error("trellis-cli: {0}")]
    Unreachable(String),
    /// Local I/O failed.
    #[error("trellis-cli: {0}")]
    Output(#[from] std::io::Error),
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Request(_) | Self::Reported | Self::Output(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
        }
    }
}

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
        Some(_) => runtime.block_on(commands::run(arguments)),
        None => prompt::run(runtime, &arguments),
    }
}
