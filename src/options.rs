//! Loads settings. The command line takes precedence over `TRELLIS_*` variables, which take precedence over the
//! `--config` file. `config` validates the values.

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};

use crate::actors::control::keyspaces::declared;
use crate::config::{Config, ConfigError, FileSettings, Services, Settings, redact};
use crate::jobs::backup::Schedule;

/// With more threads, scripts, transactions and multi-key commands need locks, and become slower. See ADR 0041.
const THREADS_DEFAULT: usize = 1;

#[doc(hidden)]
pub mod dev;
mod redis_names;
pub mod secrets;
#[doc(hidden)]
pub mod text;
mod toml_file;

/// Maximum size of a configuration or secret file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A replicated, fault-tolerant cache and key-value store. Any node serves any key.
#[derive(Debug, Parser)]
#[command(name = "trellis", version, max_term_width = 110, after_help = AFTER_HELP)]
struct Flags {
    /// Main port for clients and members (RESP, native protocol, UDP gossip); 0 picks a free port
    #[arg(env = "TRELLIS_PORT")]
    port: Option<String>,
    /// Addresses of existing members; without any, the node starts a new cluster
    #[arg(value_name = "SEED", env = "TRELLIS_SEEDS", hide_env_values = true, value_delimiter = ',')]
    seeds: Option<Vec<String>>,
    /// The main port, if it is not the first argument
    #[arg(long = "port", short = 'p', value_name = "PORT")]
    port_flag: Option<String>,
    /// Configuration file in TOML
    #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
    config: Option<PathBuf>,
    /// Address to bind [default: 127.0.0.1]
    #[arg(long, value_name = "ADDR", env = "TRELLIS_HOST")]
    host: Option<String>,
    /// Address advertised to members and clients [default: the bound address]
    #[arg(long, value_name = "HOST[:PORT]", env = "TRELLIS_ADVERTISE")]
    advertise: Option<String>,
    /// HTTP admin port; 0 disables it [default: port + 10000, or a free port if that is out of range]
    #[arg(long, value_name = "PORT", env = "TRELLIS_ADMIN_PORT")]
    admin_port: Option<String>,
    /// Port for memcached clients; 0 picks a free port [default: none]
    #[arg(long, value_name = "PORT", env = "TRELLIS_MEMCACHED_PORT")]
    memcached_port: Option<String>,
    /// Maximum memcached item size, including key and overhead, like `memcached -I` [default: 1mb]
    #[arg(long, value_name = "SIZE", env = "TRELLIS_MEMCACHED_MAX_ITEM_SIZE")]
    memcached_max_item_size: Option<String>,
    /// Size of memcached CAS tokens: 64, or 32 for clients that cannot read more, such as meta-memcache [default: 64]
    #[arg(long, value_name = "BITS", env = "TRELLIS_MEMCACHED_CAS_BITS")]
    memcached_cas_bits: Option<String>,
    /// Port for gRPC clients; 0 picks a free port [default: none]
    #[arg(long, value_name = "PORT", env = "TRELLIS_GRPC_PORT")]
    grpc_port: Option<String>,
    /// Port for Redis Sentinel clients, usually 26379; 0 picks a free port [default: none]
    #[arg(long, value_name = "PORT", env = "TRELLIS_SENTINEL_PORT")]
    sentinel_port: Option<String>,
    /// Master name that Sentinel clients ask for; repeat it, or separate names with commas [default: mymaster]
    #[arg(long, value_name = "NAME", env = "TRELLIS_SENTINEL_NAME")]
    sentinel_name: Option<Vec<String>>,
    /// Whether the node's passwords also apply to the Sentinel port: required or none [default: required]
    #[arg(long, value_name = "MODE", env = "TRELLIS_SENTINEL_AUTH")]
    sentinel_auth: Option<String>,
    /// Port with the role of a replica, which Sentinel lists; 0 picks a free port [default: none]
    #[arg(long, value_name = "PORT", env = "TRELLIS_REPLICA_PORT")]
    replica_port: Option<String>,
    /// Refuse writes on the replica port with READONLY, instead of forwarding them
    #[arg(long, value_name = "BOOL", env = "TRELLIS_REPLICA_READ_ONLY", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    replica_read_only: Option<String>,
    /// How strong reads are kept current: confirmed by a majority, or lease, which is faster [default: confirmed]
    #[arg(long, value_name = "METHOD", env = "TRELLIS_STRONG_READS")]
    strong_reads: Option<String>,
    /// Whether CLUSTER answers: on, or off to be taken for a standalone Redis [default: on in lww mode, off in strong]
    #[arg(long, value_name = "SWITCH", env = "TRELLIS_CLUSTER_COMMANDS")]
    cluster_commands: Option<String>,
    /// Refuse key requests until a new node has joined its cluster; use it with keyspaces
    #[arg(long, value_name = "BOOL", env = "TRELLIS_REQUIRE_JOIN", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    require_join: Option<String>,
    /// Use a data directory that was refused as a copy, unless the node that it was copied from still answers
    #[arg(long, value_name = "BOOL", env = "TRELLIS_ALLOW_COPIED_DATA_DIR", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    allow_copied_data_dir: Option<String>,
    /// Accept no connections or datagrams from other members, as behind NAT; needs a seed
    #[arg(long, value_name = "BOOL", env = "TRELLIS_OUTBOUND_ONLY", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    outbound_only: Option<String>,
    /// The longest round trip between members, at most 500ms; use the same value on all nodes [default: 100ms]
    #[arg(long, value_name = "DURATION", env = "TRELLIS_MAX_ROUND_TRIP")]
    max_round_trip: Option<String>,
    /// Where reads at level one are answered: coordinator, or local for this node's replica [default: coordinator]
    #[arg(long, value_name = "SOURCE", env = "TRELLIS_READ_FROM")]
    read_from: Option<String>,
    /// Order of pipelined commands on different keys: relaxed, or strict for one after another [default: relaxed]
    #[arg(long, value_name = "ORDER", env = "TRELLIS_PIPELINE_ORDER")]
    pipeline_order: Option<String>,
    /// How long a Lua script may run before it is stopped and undone, at most 5m [default: 10s]
    #[arg(long, value_name = "DURATION", env = "TRELLIS_SCRIPT_TIME_LIMIT")]
    script_time_limit: Option<String>,
    /// Hosts and networks that HTTP routes may call, such as api.example.com,10.0.0.0/8 [default: all except link-local
    /// addresses; loopback only if the node listens on loopback]
    #[arg(long, value_name = "LIST", env = "TRELLIS_WEBHOOK_ALLOW")]
    webhook_allow: Option<Vec<String>>,
    /// Cluster name; must match on all members [default: trellis]
    #[arg(long, value_name = "NAME", env = "TRELLIS_CLUSTER_NAME")]
    cluster_name: Option<String>,
    /// Serve the main port's protocols on a Unix socket as well
    #[arg(long, value_name = "PATH", env = "TRELLIS_UNIX")]
    unix: Option<String>,
    /// Mode of a new cluster: lww for a leaderless cache, strong for one Redis server on Raft [default: lww]
    #[arg(long, value_name = "MODE", env = "TRELLIS_MODE")]
    mode: Option<String>,
    /// Copies of each key, a number or `all` [default: 3]
    #[arg(long, value_name = "N", env = "TRELLIS_REPLICATION_FACTOR")]
    replication_factor: Option<String>,
    /// Default consistency level: one, quorum or all [default: one]
    #[arg(long, value_name = "LEVEL", env = "TRELLIS_CONSISTENCY")]
    consistency: Option<String>,
    /// Memory limit for all data of the node, at least 1mb per thread; 0 is unlimited [default: 0]
    #[arg(long, value_name = "SIZE", env = "TRELLIS_MAX_MEMORY")]
    max_memory: Option<String>,
    /// Policy at the memory limit: `lru` or `lfu` evicts the least recently or least frequently used keys,
    /// `volatile-lru`, `volatile-lfu` or `volatile-ttl` only keys with a TTL, `none` rejects writes, `disk` offloads
    /// cold values to disk [default: lru]
    #[arg(long, value_name = "POLICY", env = "TRELLIS_EVICTION")]
    eviction: Option<String>,
    /// Memory limit for hinted handoff, split evenly among threads; 0 disables hints [default: 64mb, or an eighth of
    /// --max-memory if that is less]
    #[arg(long, value_name = "SIZE", env = "TRELLIS_MAX_HINTS")]
    max_hints: Option<String>,
    /// Maximum value size, 64kb to 512mb [default: 512mb]
    #[arg(long, value_name = "SIZE", env = "TRELLIS_MAX_VALUE_SIZE")]
    max_value_size: Option<String>,
    /// Maximum client connections [default: 20000]
    #[arg(long, value_name = "N", env = "TRELLIS_MAX_CONNECTIONS")]
    max_connections: Option<String>,
    /// Disconnect clients idle for this long; 0 is never [default: 0]
    #[arg(long, value_name = "DURATION", env = "TRELLIS_CLIENT_TIMEOUT")]
    client_timeout: Option<String>,
    /// Keyspace events sent to this node's subscribers, as Redis flags such as KEA [default: none]
    #[arg(long, value_name = "LETTERS", env = "TRELLIS_NOTIFY_KEYSPACE_EVENTS")]
    notify_keyspace_events: Option<String>,
    /// Keep data and identity on disk [default: none, in memory only]
    #[arg(long, value_name = "DIR", env = "TRELLIS_DATA_DIR")]
    data_dir: Option<String>,
    /// When to sync writes to disk: always (before replying), everysec or os [default: everysec]
    #[arg(long, value_name = "WHEN", env = "TRELLIS_FSYNC")]
    fsync: Option<String>,
    /// Where one member writes each scheduled backup: s3://BUCKET/PREFIX, or a directory [default: none]
    #[arg(long, value_name = "DIR", env = "TRELLIS_BACKUP_DIR")]
    backup_dir: Option<String>,
    /// When to take a backup: a duration such as 6h, or a cron expression in UTC such as "0 3 * * *"
    #[arg(long, value_name = "WHEN", env = "TRELLIS_BACKUP_EVERY")]
    backup_every: Option<String>,
    /// Scheduled backups to keep [default: 7]
    #[arg(long, value_name = "N", env = "TRELLIS_BACKUP_KEEP")]
    backup_keep: Option<String>,
    /// Threads that read, parse and write for connections; with 0, the data threads do [default: 0]
    #[arg(long, value_name = "N", env = "TRELLIS_IO_THREADS")]
    io_threads: Option<String>,
    /// Data threads, each with one shard of the store [default: 1]
    #[arg(long, value_name = "N", env = "TRELLIS_THREADS")]
    threads: Option<String>,
    /// Virtual nodes per unit of weight [default: 128]
    #[arg(long, value_name = "N", env = "TRELLIS_VNODES")]
    vnodes: Option<String>,
    /// Relative share of the ring; 0 makes the node a gateway without data [default: 1]
    #[arg(long, value_name = "W", env = "TRELLIS_WEIGHT")]
    weight: Option<String>,
    /// Failure domain; replicas are spread across zones
    #[arg(long, value_name = "ZONE", env = "TRELLIS_ZONE")]
    zone: Option<String>,
    /// Gossip interval; members are probed at least five times as often [default: 1000]
    #[arg(long, value_name = "MS", env = "TRELLIS_HEARTBEAT_INTERVAL")]
    heartbeat_interval: Option<String>,
    /// Maximum time before an unresponsive member is marked down [default: 5000]
    #[arg(long, value_name = "MS", env = "TRELLIS_FAILURE_TIMEOUT")]
    failure_timeout: Option<String>,
    /// A member down for this long is taken out of the ring; 0 is never [default: 10m]
    #[arg(long, value_name = "DURATION", env = "TRELLIS_FORGET_AFTER")]
    forget_after: Option<String>,
    /// Stable node identity, independent of its address [default: random]
    #[arg(long, value_name = "ID", env = "TRELLIS_NODE_ID")]
    node_id: Option<String>,
    /// text or json; RUST_LOG sets levels [default: text]
    #[arg(long, value_name = "FORMAT", env = "TRELLIS_LOG_FORMAT")]
    log_format: Option<String>,
    /// File with the password of the admin user `default`; enables authentication
    #[arg(long, value_name = "FILE", env = "TRELLIS_PASSWORD_FILE")]
    password_file: Option<String>,
    /// File with a second password of `default`, accepted while the file exists
    #[arg(long, value_name = "FILE", env = "TRELLIS_PREVIOUS_PASSWORD_FILE")]
    previous_password_file: Option<String>,
    /// File of users, password hashes and permissions (see `trellis-cli user`); enables authentication
    #[arg(long, value_name = "FILE", env = "TRELLIS_USERS_FILE")]
    users_file: Option<String>,
    /// Certificate in PEM; enables TLS on all ports
    #[arg(long, value_name = "FILE", env = "TRELLIS_TLS_CERT")]
    tls_cert: Option<String>,
    /// Private key for --tls-cert, in PEM
    #[arg(long, value_name = "FILE", env = "TRELLIS_TLS_KEY")]
    tls_key: Option<String>,
    /// CA certificate in PEM, for mutual TLS between members and for client certificates
    #[arg(long, value_name = "FILE", env = "TRELLIS_TLS_CA")]
    tls_ca: Option<String>,
    /// The oldest TLS version that clients may use: 1.2 or 1.3 [default: 1.3]
    #[arg(long, value_name = "VERSION", env = "TRELLIS_TLS_MIN_VERSION")]
    tls_min_version: Option<String>,
    /// File with the key shared by all members: a line of at least 32 random characters [default: derived from the
    /// password, if set]
    #[arg(long, value_name = "FILE", env = "TRELLIS_CLUSTER_KEY_FILE")]
    cluster_key_file: Option<String>,
    /// Accept unencrypted connections from other machines, even if TLS is configured
    #[arg(long, value_name = "BOOL", env = "TRELLIS_INSECURE", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    insecure: Option<String>,
    /// Validate the settings and files, then exit with 0 (valid) or 2; command line only
    #[arg(long)]
    check_config: bool,
}

const AFTER_HELP: &str = "`trellis dev` runs a local three-node cluster, and `trellis init` prepares one for production.\n\n\
Each option is also an environment variable (--node-id: TRELLIS_NODE_ID) and a key of the --config file \
(node-id = \"a\");\nflags come first, then the environment, then the file. Durations: 500ms 60s 1h30m 7d. Sizes: bytes, 512kb 64mb 1.5gb.";

/// Limits on the number and length of unknown variable names that are reported.
const UNKNOWN_MAX: usize = 8;
const UNKNOWN_CHARS_MAX: usize = 64;

/// A failure to load a [`Config`], displayed to the user.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// A usage error, or the output of `--help` or `--version`.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// The file could not be read.
    #[error("{}: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        reason: std::io::Error,
    },
    /// The file exceeds 1 MiB.
    #[error("{}: larger than {FILE_BYTES_MAX} bytes", path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// The file has a syntax error or an unknown setting.
    #[error("{}: line {line}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The line number, counted from 1.
        line: usize,
        /// A description of the error.
        reason: String,
    },
    /// A value is wrong, or two contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A secret or the backup schedule is invalid or missing.
    #[error("{name}: {reason}")]
    Secret {
        /// The option.
        name: &'static str,
        /// A description of the error.
        reason: String,
    },
}

impl OptionsError {
    /// Prints the error and returns the exit code: 0 for `--help` and `--version`, otherwise 2.
    pub fn report(&self) -> u8 {
        // A failure to print cannot be reported.
        match self {
            Self::Usage(usage) => {
                let _ = usage.print();
                u8::try_from(usage.exit_code()).unwrap_or(2)
            }
            other => {
                let _ = writeln!(std::io::stderr(), "trellis: {}", redact::message(&other.to_string()));
                2
            }
        }
    }
}

/// Loads the configuration of this process. The flag is true if `--check-config` was given.
///
/// # Errors
/// Returns the first invalid setting or file. [`OptionsError::report`] prints it.
pub fn from_process() -> Result<(Config, bool), OptionsError> {
    from_process_with_warnings(&mut Vec::new()).map(|(config, _, only_check)| (config, only_check))
}

/// Like [`from_process`], but also returns the [`Services`] and collects warnings about probable mistakes.
#[doc(hidden)]
pub fn from_process_with_warnings(warnings: &mut Vec<String>) -> Result<(Config, Services, bool), OptionsError> {
    let flags = parse_flags(std::env::args_os())?;
    let only_check = flags.check_config;
    let (config, services) = from_flags(flags, THREADS_DEFAULT, warnings)?;
    Ok((config, services, only_check))
}

/// The server's command line, for completions and the man page.
#[doc(hidden)]
pub fn command() -> clap::Command {
    Flags::command()
}

/// Parses a command line. A usage error quotes arguments without credentials or control characters.
#[doc(hidden)]
pub fn parse_redacted<P: Parser>(args: impl IntoIterator<Item = OsString>) -> Result<P, clap::Error> {
    P::try_parse_from(args).map_err(|mut error| {
        for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
            let Some(ContextValue::String(given)) = error.get(kind) else { continue };
            let shown = redact::address(given).replace(char::is_control, "?");
            if shown != *given {
                error.insert(kind, ContextValue::String(shown));
                // Suggestions repeat the argument.
                error.remove(ContextKind::Suggested);
            }
        }
        error
    })
}

/// Like [`parse_redacted`], and names the equivalent of a flag of `redis-server`.
fn parse_flags(args: impl IntoIterator<Item = OsString>) -> Result<Flags, clap::Error> {
    parse_redacted(args).map_err(|error: clap::Error| match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(flag)) if let Some(advice) = redis_names::advice(flag) => {
            clap::Error::raw(ErrorKind::UnknownArgument, advice + "\n")
        }
        _ => error,
    })
}

/// Loads a configuration from the given arguments, which start with the program name.
///
/// # Errors
/// See [`from_process`].
pub fn from_args(args: impl IntoIterator<Item = OsString>, threads: usize) -> Result<Config, OptionsError> {
    from_flags(parse_flags(args)?, threads, &mut Vec::new()).map(|(config, _)| config)
}

fn from_flags(
    mut flags: Flags,
    threads: usize,
    warnings: &mut Vec<String>,
) -> Result<(Config, Services), OptionsError> {
    if let Some(advice) = flags.port.as_deref().and_then(redis_names::file_advice) {
        return Err(clap::Error::raw(ErrorKind::InvalidValue, format!("{advice}\n")).into());
    }
    if let Some(port) = flags.port_flag.take() {
        // With `--port`, the first argument is a seed. A number there is a port, which the flag overrides.
        if let Some(seed) = flags.port.replace(port).filter(|first| first.parse::<u16>().is_err()) {
            flags.seeds.get_or_insert_default().splice(..0, seed.split(',').map(str::to_owned));
        }
    }
    let file: FileSettings = flags.config.as_deref().map(toml_file::read).transpose()?.unwrap_or_default();
    let (mut file, mut services) = file.split();
    if let Some(path) = &flags.config {
        secrets::locate(path, &mut file, &mut services);
    }
    if let (Some(path), Err((index, reason))) = (&flags.config, declared::check(&services.keyspaces)) {
        return Err(toml_file::invalid_keyspace(path, index, reason));
    }
    services.grpc_port = flags.grpc_port.take().or(services.grpc_port);
    let sentinel = &mut services.sentinel;
    sentinel.port = flags.sentinel_port.take().or(sentinel.port.take());
    sentinel.names = flags.sentinel_name.take().or(sentinel.names.take());
    sentinel.auth = flags.sentinel_auth.take().or(sentinel.auth.take());
    if sentinel.port.is_none() && (sentinel.names.is_some() || sentinel.auth.is_some()) {
        warnings.push("sentinel-name and sentinel-auth have no effect without sentinel-port".into());
    }
    services.replica_port = flags.replica_port.take().or(services.replica_port);
    services.replica_read_only = flags.replica_read_only.take().or(services.replica_read_only);
    services.strong_reads = flags.strong_reads.take().or(services.strong_reads);
    services.tls_min_version = flags.tls_min_version.take().or(services.tls_min_version);
    services.cluster_commands = flags.cluster_commands.take().or(services.cluster_commands);
    services.io_threads = flags.io_threads.take().or(services.io_threads);
    services.require_join = flags.require_join.take().or(services.require_join);
    services.allow_copied_data_dir = flags.allow_copied_data_dir.take().or(services.allow_copied_data_dir);
    services.mode = flags.mode.take().or(services.mode);
    services.read_from = flags.read_from.take().or(services.read_from);
    services.pipeline_order = flags.pipeline_order.take().or(services.pipeline_order);
    services.memcached_cas_bits = flags.memcached_cas_bits.take().or(services.memcached_cas_bits);
    services.script_time_limit = flags.script_time_limit.take().or(services.script_time_limit);
    services.webhook_allow = flags.webhook_allow.take().or(services.webhook_allow);
    services.outbound_only = flags.outbound_only.take().or(services.outbound_only);
    services.max_round_trip = flags.max_round_trip.take().or(services.max_round_trip);
    services.previous_password_file = flags.previous_password_file.take().or(services.previous_password_file);
    let backups = &mut services.backups;
    backups.dir = flags.backup_dir.take().or(backups.dir.take());
    backups.every = flags.backup_every.take().or(backups.every.take());
    backups.keep = flags.backup_keep.take().or(backups.keep.take());
    let mut settings = Settings::from(flags).over(file);
    // `Config` requires an address for a wildcard host, although an outbound-only node advertises none.
    if services.is_outbound_only() && settings.advertise.replace("localhost".into()).is_some() {
        warnings.push("advertise has no effect with outbound-only".into());
    }
    let mut config = Config::new(&settings, threads)?;
    config.guard.secrets = secrets::read(&config)?;
    config.guard.tls = secrets::read_tls(&config)?;
    if settings.fsync.is_some() && config.data_dir.is_none() {
        warnings.push("fsync has no effect without data-dir: this node keeps nothing on disk".into());
    }
    warnings.extend(secrets::warnings(&config.guard.secrets));
    let mut services = Services::new(services, &config)?;
    if let Some(Err(reason)) = services.backups.as_ref().map(|backups| Schedule::parse(&backups.every)) {
        return Err(OptionsError::Secret { name: "backup-every", reason });
    }
    services.previous_password = secrets::previous_password(&services)?;
    secrets::check(&config, &services)?;
    if let Some(policy) = &settings.eviction {
        services = services.eviction(policy)?;
    }
    Ok((config, services))
}

/// Returns up to eight `TRELLIS_*` variables that match no setting and are probably typos.
pub fn unknown_variables() -> Vec<String> {
    unknown_among(std::env::vars_os().map(|(name, _)| name))
}

fn unknown_among(names: impl Iterator<Item = OsString>) -> Vec<String> {
    let known = Flags::command();
    // `TRELLIS_URL` is for the CLI. So is `TRELLIS_PASSWORD`, but it could be mistaken for the node's password.
    let known: Vec<_> = known.get_arguments().filter_map(clap::Arg::get_env).chain(["TRELLIS_URL".as_ref()]).collect();
    let unknown = names.filter(|name| !known.contains(&name.as_os_str())).filter_map(|name| {
        let name = name.to_string_lossy();
        name.starts_with("TRELLIS_").then(|| name.escape_debug().take(UNKNOWN_CHARS_MAX).collect())
    });
    unknown.take(UNKNOWN_MAX).collect()
}

impl From<Flags> for Settings {
    fn from(flags: Flags) -> Self {
        Self {
            port: flags.port,
            seeds: flags.seeds,
            host: flags.host,
            advertise: flags.advertise,
            admin_port: flags.admin_port,
            memcached_port: flags.memcached_port,
            memcached_max_item_size: flags.memcached_max_item_size,
            cluster_name: flags.cluster_name,
            unix: flags.unix,
            replication_factor: flags.replication_factor,
            consistency: flags.consistency,
            max_memory: flags.max_memory,
            eviction: flags.eviction,
            max_hints: flags.max_hints,
            max_value_size: flags.max_value_size,
            max_connections: flags.max_connections,
            client_timeout: flags.client_timeout,
            notify_keyspace_events: flags.notify_keyspace_events,
            data_dir: flags.data_dir,
            fsync: flags.fsync,
            threads: flags.threads,
            vnodes: flags.vnodes,
            weight: flags.weight,
            zone: flags.zone,
            heartbeat_interval: flags.heartbeat_interval,
            failure_timeout: flags.failure_timeout,
            forget_after: flags.forget_after,
            node_id: flags.node_id,
            log_format: flags.log_format,
            password_file: flags.password_file,
            users_file: flags.users_file,
            tls_cert: flags.tls_cert,
            tls_key: flags.tls_key,
            tls_ca: flags.tls_ca,
            cluster_key_file: flags.cluster_key_file,
            insecure: flags.insecure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{AdminPort, LogFormat, Replication};

    fn parse(args: &[&str]) -> Result<Config, OptionsError> {
        from_args([&["trellis"], args].concat().into_iter().map(OsString::from), 2)
    }

    fn with_file(text: &str, args: &[&str]) -> Result<Config, OptionsError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trellis.toml");
        std::fs::write(&path, text).unwrap();
        parse(&[&["--config", path.to_str().unwrap()], args].concat())
    }

    #[test]
    fn the_command_is_well_formed_and_every_option_has_its_variable() {
        Flags::command().debug_assert();
        // `--check-config` has no variable, because leaving it set would prevent nodes from starting.
        for arg in Flags::command()
            .get_arguments()
            .filter(|arg| !["check_config", "port_flag"].contains(&arg.get_id().as_str()))
        {
            let variable = format!("TRELLIS_{}", arg.get_id().as_str().to_uppercase());
            assert_eq!(arg.get_env().and_then(|name| name.to_str()), Some(variable.as_str()));
        }
    }

    #[test]
    fn one_argument_starts_a_node_and_a_second_joins_it() {
        assert_eq!(parse(&["5000"]).unwrap(), Config { threads: 2, ..Config::on_port(5000) });
        assert_eq!(parse(&["5001", "localhost:5000", "b:1"]).unwrap().seeds, ["localhost:5000", "b:1"]);
        assert_eq!(
            parse(&["--port", "5001", "a:1,b:2", "c:3"]).unwrap(),
            parse(&["5001", "a:1", "b:2", "c:3"]).unwrap()
        );
        assert_eq!(parse(&["5000", "--port", "5001"]).unwrap(), parse(&["5001"]).unwrap());
    }

    #[test]
    fn every_setting_of_the_file_has_the_name_of_its_flag() {
        let all: Vec<String> =
            Flags::command().get_arguments().map(|arg| arg.get_id().as_str().replace('_', "-")).collect();
        // An empty `notify-keyspace-events` is valid.
        let others = ["config", "check-config", "seeds", "port", "port-flag", "notify-keyspace-events"];
        for name in all.iter().filter(|name| !others.contains(&name.as_str())) {
            match with_file(&format!("{name} = \"\""), &["1"]) {
                Err(OptionsError::Config(_)) => {}
                // The empty string was opened as a path.
                Err(OptionsError::Unreadable { .. } | OptionsError::Secret { .. }) if name.ends_with("-file") => {}
                other => panic!("{name} is not a setting of the file: {other:?}"),
            }
        }
    }

    #[test]
    fn a_flag_beats_the_file_and_the_file_beats_the_default() {
        let file =
            "port = 7000\nzone = \"z\"\nthreads = 4\nseeds = [\"a:1\"]\nmax-memory = \"1gb\"\nlog-format = \"json\"";
        let config = with_file(file, &["--threads", "3"]).unwrap();
        assert_eq!((config.port, config.threads, config.zone.as_ref().map(|zone| zone.as_str())), (7000, 3, Some("z")));
        assert_eq!((config.memory_bytes_max, config.log_format), (Some(1 << 30), LogFormat::Json));
        assert_eq!((config.seeds, config.replication), (vec!["a:1".into()], Replication::Copies(3)));
        let config = with_file(file, &["5000", "b:2", "--admin-port", "0"]).unwrap();
        assert_eq!((config.port, config.admin, config.seeds), (5000, AdminPort::Off, vec!["b:2".into()]));
    }

    #[test]
    fn the_file_of_the_readme_is_good() {
        let (_, rest) = include_str!("../README.md").split_once("```toml\n").unwrap();
        let config = with_file(rest.split_once("```").unwrap().0, &[]).unwrap();
        assert_eq!((config.port, config.memory_bytes_max), (5010, Some(4 << 30)));
    }

    #[test]
    fn a_bad_file_is_refused_with_its_line() {
        for (text, reason) in [
            ("port = 1\nprot = 5", "line 2: unknown field `prot`"),
            ("config = \"x\"", "line 1: unknown field `config`"),
            ("port = [1]", "line 1: invalid type"),
            ("port = 1.5", "line 1: invalid type"),
            ("\n\nport = ", "line 3: "),
        ] {
            let error = with_file(text, &["5000"]).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains('\n'), "{error}");
        }
        assert!(matches!(with_file("vnodes = 0", &["1"]), Err(OptionsError::Config(_))));
        assert!(matches!(parse(&["1", "--config", "/does/not/exist"]), Err(OptionsError::Unreadable { .. })));
        let large = format!("# {}", "x".repeat(FILE_BYTES_MAX as usize));
        assert!(matches!(with_file(&large, &["1"]), Err(OptionsError::TooLarge { .. })));
    }

    #[test]
    fn unknown_setting_error_lists_valid_names() {
        let error = with_file("memory = 1", &["5000"]).unwrap_err().to_string();
        assert!(error.contains("unknown field `memory`, expected one of: port, host, "), "{error}");
        assert!(error.contains("max-memory") && error.contains("seeds"), "{error}");
    }

    #[test]
    fn detects_unknown_variables() {
        let among = |names: &[&str]| unknown_among(names.iter().map(OsString::from));
        assert_eq!(among(&["PATH", "TRELLIS_MAX_MEMORY", "TRELLIS_PORT", "TRELLIS_SEEDS", "TRELLIS_CONFIG"]), [""; 0]);
        assert_eq!(among(&["TRELLIS_MAXMEMORY", "HOME"]), ["TRELLIS_MAXMEMORY"]);
        assert_eq!(among(&["TRELLIS_\n"]), ["TRELLIS_\\n"]);
        let many: Vec<String> = (0..100).map(|n| format!("TRELLIS_{n}{}", "X".repeat(1000))).collect();
        let reported = among(&many.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(
            reported.len() == UNKNOWN_MAX && reported.iter().all(|name| name.len() == UNKNOWN_CHARS_MAX),
            "{reported:?}"
        );
    }

    #[test]
    fn unknown_options_are_refused() {
        assert!(matches!(parse(&["5000", "--nodeid", "x"]), Err(OptionsError::Usage(_))));
    }
}
