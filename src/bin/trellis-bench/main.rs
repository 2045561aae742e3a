//! A load generator that measures the throughput, latency and CPU time of Redis and memcached servers.
//!
//! Exit codes: 0 success, 1 some requests failed, 2 usage error, 3 server unreachable.

mod arguments;
mod arrivals;
mod clock;
mod cluster;
mod command;
mod cpu;
mod encode;
mod keys;
mod pipeline;
mod replies;
mod report;
mod run;
mod sizes;
mod stats;
mod tally;
mod timer;
mod worker;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use serde_json::json;

use arguments::Arguments;
use command::Mix;
use run::{Phase, Run, Server, run};
use trellis::config::redact;
use trellis::net::descriptors;
use trellis::options::parse_redacted;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A fatal error, displayed to the user.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// Invalid arguments.
    #[error("trellis-bench: {0}")]
    Usage(String),
    /// Connecting or logging in failed.
    #[error("trellis-bench: {0}")]
    Unreachable(String),
    /// A worker thread or the load phase failed.
    #[error("trellis-bench: {0}")]
    System(String),
    /// The report could not be written.
    #[error("trellis-bench: {0}")]
    Output(#[from] io::Error),
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Output(_) | Self::System(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
        }
    }
}

fn main() -> ExitCode {
    // Each connection needs a descriptor. If the limit stays too low, connecting reports the error.
    let _ = descriptors::raise();
    let arguments = parse_redacted(std::env::args_os()).unwrap_or_else(|error| error.exit());
    match run_benchmark(&arguments) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(1),
        // The reader closed the pipe.
        Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(failure) => {
            // The exit code reports the failure even if standard error is closed.
            let _ = writeln!(io::stderr(), "{}", redact::message(&failure.to_string()));
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Runs the benchmark, prints the report and returns the number of failed requests.
fn run_benchmark(arguments: &Arguments) -> Result<u64, Failure> {
    arguments.check().map_err(Failure::Usage)?;
    let mix = Mix::new(&arguments.mix, arguments.protocol).map_err(Failure::Usage)?;
    let servers = servers(arguments)?;

    if arguments.load || arguments.load_only {
        for server in &servers {
            for phase in Phase::loads(arguments.protocol, &mix) {
                let loaded = run_with_progress(arguments, server, phase, "loading")?;
                let stored = loaded.tally.successes();
                let errors = &loaded.tally.errors;
                if stored != arguments.keys {
                    let message =
                        format!("{}: {stored} of {} keys were stored; {errors:?}", server.name, arguments.keys);
                    return Err(Failure::System(message));
                }
                if arguments.load_only && !arguments.json {
                    writeln!(io::stdout(), "{}: {stored} stored in {:.2} s", server.name, loaded.tally.seconds())?;
                }
            }
        }
    }
    if arguments.load_only {
        return Ok(0);
    }

    let mut failures = 0;
    let mut rounds: Vec<(Server, Vec<Run>)> = servers.into_iter().map(|server| (server, Vec::new())).collect();
    let round_count = if arguments.compare.is_empty() { 1 } else { arguments.rounds as usize };
    for round in 0..round_count {
        for n in 0..rounds.len() {
            // Rotate the first server of each round to reduce ordering bias.
            let n = (n + round) % rounds.len();
            let label = format!("round {} of {round_count}", round + 1);
            let done = run_with_progress(arguments, &rounds[n].0, Phase::Measure, &label)?;
            failures += done.tally.failures() + done.tally.unsent;
            rounds[n].1.push(done);
        }
    }

    print(arguments, &mix, &rounds)?;
    Ok(failures)
}

fn servers(arguments: &Arguments) -> Result<Vec<Server>, Failure> {
    let mut addresses = arguments.servers.iter().chain(arguments.compare.iter().flat_map(|(_, addresses)| addresses));
    if addresses.any(|address| address.contains(['@', '/'])) {
        return Err(Failure::Usage(redact::NOT_A_URL.into()));
    }
    if arguments.compare.is_empty() {
        return Ok(vec![Server::find("server", &arguments.servers, arguments.pid.first().copied())?]);
    }
    let find = |(n, (name, addresses)): (usize, &(String, Vec<String>))| {
        Server::find(name, addresses, arguments.pid.get(n).copied())
    };
    arguments.compare.iter().enumerate().map(find).collect()
}

/// Runs a phase, showing progress on a terminal.
fn run_with_progress(arguments: &Arguments, server: &Server, phase: Phase, label: &str) -> Result<Run, Failure> {
    let mut last = 0;
    let is_terminal = io::stderr().is_terminal();
    let done = run(arguments, server, phase, &mut |replies, errors| {
        if is_terminal {
            // Overwrite the previous progress line. Write errors are harmless.
            let _ =
                write!(io::stderr(), "\r\x1b[K{} {label}: {} replies/s, {errors} errors", server.name, replies - last);
            last = replies;
        }
    });
    if is_terminal {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    done
}

fn print(arguments: &Arguments, mix: &Mix, rounds: &[(Server, Vec<Run>)]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    if !arguments.json {
        let message = match rounds {
            [(_, runs)] => report::run_table(&runs[0], arguments, mix),
            compared => report::comparison(compared),
        };
        return Ok(write!(out, "{message}")?);
    }

    let runs: Vec<_> = rounds
        .iter()
        .flat_map(|(server, runs)| runs.iter().map(|run| report::json_of(run, server, arguments, mix)))
        .collect();
    let compared = if rounds.len() > 1 { report::json_compared(rounds) } else { json!(null) };
    let message = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "connections": arguments.connections,
        "threads": arguments.threads,
        "pipeline": arguments.pipeline,
        "rate": arguments.rate,
        "keys": arguments.keys,
        "compared": compared,
        "runs": runs,
    });
    Ok(writeln!(out, "{message}")?)
}
