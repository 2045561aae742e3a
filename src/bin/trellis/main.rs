//! The server binary: loads settings, sets up logging, runs the node and handles signals.

#[cfg(target_os = "linux")]
mod allocator;
mod dev;
#[cfg(target_os = "linux")]
mod huge_pages;
mod memory;
mod purging;
mod reload;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::OnceLock;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use trellis::actors::node::{self, Node, World, cli_program};
use trellis::actors::runtime::clock::Clock;
use trellis::base::limits::OUTBOX_BYTES_MAX;
use trellis::config::{AdminPort, CONNECTIONS_DEFAULT, Config, ConfigError, Services};
use trellis::net::descriptors::{self, TooFew};
use trellis::net::tls::Tls;
use trellis::net::{Listener, Net, PlainListener};
use trellis::options::OptionsError;
use trellis::{admin, options, telemetry};

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;
#[cfg(not(target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const WAYS_TO_START: &str = "\
There are three ways to start Trellis:

  trellis dev                   Run three nodes on this machine, to try it out
  trellis init DIR HOST...      Write the files of a secure cluster for these hosts
  trellis <port> [seed ...]     Run one node; a seed is the address of any member to join

`trellis --help` lists all settings.
";

const UNOPTIMIZED: &str = "this build is unoptimised and slow; for real use, run `cargo install --locked --path .`";

const COULD_NOT_START: u8 = 1;
const BAD_SETTINGS: u8 = 2;
const INTERNAL_FAULT: u8 = 70;
/// Longest wait for the admin endpoint to close.
const ADMIN_STOP_MAX: Duration = Duration::from_millis(500);

/// Maximum wait for the log at exit, in case its reader has stalled.
const LOG_FLUSH_MAX: Duration = Duration::from_millis(200);

/// Notified by any panic. A failed actor cannot be replaced, so the node stops.
static FAULT: OnceLock<Notify> = OnceLock::new();

fn main() -> ExitCode {
    match std::env::args_os().nth(1) {
        Some(first) if first == "dev" => return dev::main(),
        Some(first) if first == "init" => return init(),
        _ => {}
    }
    dev::stop_with_parent();

    let mut warnings = Vec::new();
    let (mut config, mut services, only_check) = match options::from_process_with_warnings(&mut warnings) {
        Ok(read) => read,
        Err(OptionsError::Config(ConfigError::NoPort)) if std::env::args_os().len() == 1 => {
            let _ = io::stderr().write_all(WAYS_TO_START.as_bytes());
            return ExitCode::from(BAD_SETTINGS);
        }
        Err(error) => return ExitCode::from(error.report()),
    };

    if let Err(error) = telemetry::init(config.log_format) {
        // A failure of standard error cannot be reported.
        let _ = writeln!(io::stderr(), "trellis: {error}");
        return ExitCode::from(BAD_SETTINGS);
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    let unknown = options::unknown_variables();
    if !unknown.is_empty() {
        tracing::warn!(names = unknown.join(" "), "unknown environment variables, see --help");
    }

    if only_check {
        let code = check(&config);
        telemetry::flush(LOG_FLUSH_MAX);
        return code;
    }

    #[cfg(target_os = "linux")]
    huge_pages::configure();
    purging::configure();
    if let Err(error) = fit_connections(&mut config, &mut services) {
        telemetry::write_line(format_args!("trellis: {error}"));
        telemetry::flush(LOG_FLUSH_MAX);
        return ExitCode::from(COULD_NOT_START);
    }
    if cfg!(unoptimized) {
        tracing::warn!(target: "trellis::build", "{UNOPTIMIZED}");
    }
    memory::warn_about_limit(&config);

    let fault = FAULT.get_or_init(Notify::new);
    std::panic::set_hook(Box::new(move |panic| {
        fault.notify_one();
        let thread = std::thread::current();
        telemetry::write_line(format_args!("thread '{}' {panic}", thread.name().unwrap_or_default()));
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            telemetry::write_line(trace);
        }
        // Flush now, because a panic on the main thread ends the process.
        telemetry::flush(LOG_FLUSH_MAX);
    }));

    let code = node::block_on(run(config, services, fault));
    telemetry::flush(LOG_FLUSH_MAX);
    code
}

/// Leaves `trellis init` to `trellis-cli`, which issues certificates.
fn init() -> ExitCode {
    let error = Command::new(cli_program()).args(std::env::args_os().skip(1)).exec();
    let _ = writeln!(io::stderr(), "trellis init: cannot run {}: {error}", cli_program().display());
    ExitCode::from(COULD_NOT_START)
}

/// Completes `--check-config` by validating the certificate and printing the result.
fn check(config: &Config) -> ExitCode {
    let certificate = config.guard.tls.as_ref().map_or(Ok(()), |texts| {
        let tls = Tls::new(texts, config.guard.insecure)?;
        // Without `--node-id`, the ID comes from the data directory or is random.
        let random = "random-node-id".parse().ok().filter(|_| config.data_dir.is_none());
        config.node_id.clone().or(random).map_or(Ok(()), |node| tls.fits(&node))
    });
    if let Err(error) = certificate {
        telemetry::write_line(format_args!("trellis: {error}"));
        return ExitCode::from(BAD_SETTINGS);
    }
    // The exit code also reports the result.
    let _ = writeln!(io::stdout(), "trellis: the settings are good");
    ExitCode::SUCCESS
}

/// Raises the open file limit and caps client connections and job deliveries to fit, reserving descriptors for peers.
fn fit_connections(config: &mut Config, services: &mut Services) -> Result<(), TooFew> {
    let (fit, deliveries) = match descriptors::raise() {
        Ok(limit) => descriptors::divide(
            descriptors::clients(limit, config.threads + services.io_threads)?,
            config.connections_max,
        ),
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit on open files");
            return Ok(());
        }
    };

    services.deliveries_max = Some(deliveries);
    if fit < config.connections_max {
        let wanted = std::mem::replace(&mut config.connections_max, fit);
        if wanted == CONNECTIONS_DEFAULT {
            // Lowering the default needs no warning.
            tracing::info!(max_connections = fit, "max-connections set to fit the hard limit on open files");
        } else {
            tracing::warn!(
                wanted,
                max_connections = fit,
                "max-connections reduced: the hard limit on open files is too low"
            );
        }
    }
    Ok(())
}

async fn run(config: Config, services: Services, fault: &Notify) -> ExitCode {
    // The path is unknown once an upgrade has replaced the file.
    let program = std::env::current_exe();
    // Always handle SIGHUP, because its default action terminates the process.
    let hangup = signal(SignalKind::hangup());

    let started = async {
        let bound = node::bind(&config, Net::Os).await.map_err(io::Error::other)?;
        let listener = admin_listener(&config)?;
        let grpc = grpc_listener(&config, &services).await?;
        let grpc_address = grpc.as_ref().map_or(Ok(None), Listener::address)?;
        let port = listener.as_ref().map(PlainListener::local_addr).transpose()?.map(|address| address.port());

        let world = World {
            net: Net::Os,
            clock: Clock::os(),
            seed: rand::random(),
            outbox_bytes_max: OUTBOX_BYTES_MAX,
            rounds: true,
            threads: true,
        };
        let node = node::start_with(bound, &config, world, port, services.clone()).await.map_err(io::Error::other)?;
        let admin = listener.map(|listener| admin::serve(listener, node.handles.clone())).transpose()?;
        if let Some(listener) = grpc {
            admin::serve_grpc(listener, node.handles.clone())?;
        }
        announce(&config, &node, port, grpc_address)?;
        Ok::<_, io::Error>((node, admin))
    };

    let (node, admin) = match started.await {
        Ok(started) => started,
        Err(error) => {
            telemetry::write_line(format_args!("trellis: {error}"));
            return ExitCode::from(COULD_NOT_START);
        }
    };

    reload::start(hangup, config, services, node.handles.identity.clone());
    let mut code = wait(fault, &node).await;
    let must_restart = node.must_restart() && code.is_none();
    let refusal = node.refusal();

    let stopped = node.stop().await;
    // Stop the admin endpoint last, so that it completes requests and reports "not ready" during shutdown.
    if let Some(admin) = admin
        && tokio::time::timeout(ADMIN_STOP_MAX, admin.stop(false)).await.is_err()
    {
        tracing::error!("the admin endpoint did not stop in time");
    }

    if let Some(reason) = refusal {
        telemetry::write_line(format_args!("trellis: {reason}"));
        code = Some(ExitCode::from(COULD_NOT_START));
    }
    match stopped {
        Ok(()) if must_restart => restart(program),
        Ok(()) => {
            tracing::info!("stopped");
            code.unwrap_or(ExitCode::SUCCESS)
        }
        Err(hung) => {
            tracing::error!(%hung, "internal fault: unclean shutdown");
            ExitCode::from(INTERNAL_FAULT)
        }
    }
}

/// Replaces this process with a new run of the same command. Returns only if that fails.
fn restart(program: io::Result<PathBuf>) -> ExitCode {
    telemetry::flush(LOG_FLUSH_MAX);
    let exec = |program| Command::new(program).args(std::env::args_os().skip(1)).exec();
    let error = program.map_or_else(|error| error, exec);
    telemetry::write_line(format_args!("trellis: cannot restart by itself: {error}; start the node again"));
    ExitCode::from(COULD_NOT_START)
}

fn admin_listener(config: &Config) -> io::Result<Option<PlainListener>> {
    let port = match config.admin {
        AdminPort::Off => return Ok(None),
        AdminPort::Free => 0,
        AdminPort::At(port) => port,
    };
    let address = SocketAddr::new(config.host, port);
    let bound = PlainListener::bind(address);
    let reason = |error| format!("cannot listen on admin {address}: {error}; set --admin-port (0 disables it)");
    bound.map(Some).map_err(|error| io::Error::other(reason(error)))
}

async fn grpc_listener(config: &Config, services: &Services) -> io::Result<Option<Listener>> {
    let Some(address) = services.grpc_port.map(|port| SocketAddr::new(config.host, port)) else { return Ok(None) };
    let failed = |error| io::Error::other(format!("cannot listen on gRPC {address}: {error}; change --grpc-port"));
    Net::Os.listen(address).await.map(Some).map_err(failed)
}

/// Logs security warnings and prints the ready line to standard output.
fn announce(config: &Config, node: &Node, admin_port: Option<u16>, grpc: Option<SocketAddr>) -> io::Result<()> {
    if config.is_exposed() && config.guard.insecure {
        if config.guard.tls.is_some() {
            tracing::warn!(host = %config.host, "this node accepts plain text as well as TLS (--insecure): that traffic can be intercepted");
        } else if config.guard.secrets.requires_client_auth() {
            tracing::warn!(host = %config.host, "this node listens beyond loopback without TLS: passwords and values can be intercepted");
        }
    }
    if config.is_exposed() && !config.guard.secrets.requires_client_auth() {
        tracing::warn!(host = %config.host, "this node listens beyond loopback without a password: every client has full access");
    }
    for path in options::secrets::readable_by_all(config) {
        tracing::warn!(path = %path.display(), "secret file is world-readable: chmod 600");
    }

    // Scripts expect HOST:PORT, so a disabled admin endpoint is shown as port 0.
    let admin = SocketAddr::new(config.host, admin_port.unwrap_or(0));
    let mut line = format!("trellis ready main={} admin={admin}", node.address);
    if let Some(memcached) = &node.handles.settings.memcached {
        line.push_str(&format!(" memcached={}", memcached.address));
    }
    if let Some(path) = &config.unix {
        line.push_str(&format!(" unix={}", path.display()));
    }
    if let Some(address) = grpc {
        line.push_str(&format!(" grpc={address}"));
    }
    if let Some(address) = node.sentinel_address() {
        line.push_str(&format!(" sentinel={address}"));
    }
    if let Some(address) = node.replica_address() {
        line.push_str(&format!(" replica={address}"));
    }

    let print_ready = move || {
        let mut out = io::stdout().lock();
        // A closed standard output must not stop the node.
        let _ = writeln!(out, "{line}").and_then(|()| out.flush());
    };
    // A blocked standard output must not stall the node.
    std::thread::Builder::new().name("ready line".into()).spawn(print_ready).map(drop)
}

/// Waits for a signal, a panic or the node's own request to stop. Returns the exit code, or `None` for that request.
async fn wait(fault: &Notify, node: &Node) -> Option<ExitCode> {
    let (Ok(mut interrupt), Ok(mut terminate)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        telemetry::write_line("trellis: cannot listen for signals");
        return Some(ExitCode::from(COULD_NOT_START));
    };

    tokio::select! {
        _ = interrupt.recv() => {
            tracing::info!("stopping (SIGINT)");
            Some(ExitCode::SUCCESS)
        }
        _ = terminate.recv() => {
            tracing::info!("stopping (SIGTERM)");
            Some(ExitCode::SUCCESS)
        }
        () = node.handles.departed.notified() => {
            if !node.must_restart() && node.refusal().is_none() {
                tracing::info!("stopping (left the cluster)");
            }
            None
        }
        () = fault.notified() => {
            tracing::error!("internal fault: stopping");
            Some(ExitCode::from(INTERNAL_FAULT))
        }
    }
}
