//! Validated node configuration. [`Config::new`] checks ranges and dependencies between settings, so other modules can
//! rely on them. `options` does all I/O.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use crate::base::eviction::{Eviction, Policy};
use crate::base::id::{ClusterName, NodeId, Zone};
use crate::base::level::Level;
use crate::base::limits;
use crate::base::notify::Classes;

mod address;
pub(crate) mod address_policy;
mod backups;
mod deprecated;
mod file;
mod memcached;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod quantity;
#[doc(hidden)]
pub mod redact;
pub mod secrets;
mod sentinel;
mod services;
mod settings;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod unparsed;

#[doc(hidden)]
pub use self::backups::split_s3_url;
pub(crate) use backups::BackupConfig;
pub use memcached::Memcached;
pub(crate) use sentinel::Sentinel;
pub use settings::Settings;
pub use table::{PipelineOrder, ReadFrom, Services, StrongReads};
pub(crate) use unparsed::{Commands, Unparsed};

use address::{advertise, host};
use quantity::{DURATION_SYNTAX as DURATION, parse_duration, parse_duration_or_ms, parse_size};
use secrets::SecurityConfig;

/// Offset of the default admin port from the main port.
pub const ADMIN_PORT_OFFSET: u16 = 10_000;
/// Maximum ring tokens per member: `vnodes` times `weight`.
pub const TOKENS_PER_MEMBER_MAX: u64 = 65_536;
/// Valid heartbeat intervals in milliseconds. More frequent probes would only add noise.
pub const HEARTBEAT_MS: RangeInclusive<u64> = 40..=600_000;
/// Valid failure timeouts in milliseconds. The minimum exceeds the scheduling jitter of a busy machine.
pub const FAILURE_MS: RangeInclusive<u64> = 200..=3_600_000;
/// Default limit on client connections.
pub const CONNECTIONS_DEFAULT: usize = 20_000;
/// Maximum number of seeds. One reachable seed is enough to join.
pub const SEEDS_MAX: usize = 128;
/// Minimum of `max-value-size`. That limit applies to every command argument, so it must allow the longest key.
pub const VALUE_BYTES_LEAST: u64 = limits::KEY_BYTES_MAX as u64;
/// Minimum memory budget per thread. A few long keys or tombstones could fill a smaller one.
pub const MEMORY_BYTES_PER_THREAD_MIN: u64 = 1024 * 1024;
/// Size of Linux's `sun_path`, excluding the terminating NUL.
const UNIX_PATH_BYTES_MAX: usize = 107;

/// How many members hold each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// A fixed, nonzero number of replicas, capped by the number of members.
    Copies(u8),
    /// Every member with nonzero weight (clone mode).
    All,
}

impl Replication {
    /// Returns the replica count in a cluster of `members` nodes with nonzero weight.
    pub fn copies(self, members: usize) -> usize {
        match self {
            Self::Copies(n) => members.min(usize::from(n)),
            Self::All => members,
        }
    }
}

/// Where the admin endpoint listens, on the node's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminPort {
    /// Disabled.
    Off,
    /// Any free port, reported in the ready line and the member list.
    Free,
    /// A fixed port.
    At(u16),
}

/// The address advertised to members and cluster-aware clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertise {
    /// A name or an address; IPv6 without brackets.
    pub host: String,
    /// The port, or `None` for the bound port.
    pub port: Option<u16>,
}

/// The log output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A node's startup configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Bind address. Default: 127.0.0.1, because authentication is off by default.
    pub host: IpAddr,
    /// Main port (TCP, and UDP for gossip); 0 picks a free port.
    pub port: u16,
    /// Advertised address. Defaults to the bound address; required if `host` is a wildcard.
    pub advertise: Option<Advertise>,
    /// Admin port. Default: `port` + 10000, or a free port if `port` is 0 or the sum is out of range.
    pub admin: AdminPort,
    /// The memcached listener. Disabled by default.
    pub memcached: Option<Memcached>,
    /// Cluster name, which must match on all members. Default: `trellis`.
    pub cluster_name: ClusterName,
    /// Path of a Unix socket that serves the main port's protocols. At most 107 bytes.
    pub unix: Option<PathBuf>,
    /// Replication factor, equal on all members. Default: 3, the minimum for a quorum to survive one crash.
    pub replication: Replication,
    /// Consistency level of requests that specify none. Default: `one`, as Redis users expect.
    pub consistency: Level,
    /// Memory limit of the store, split evenly among threads (at least 1 MiB each). Default: `None`, unlimited.
    pub memory_bytes_max: Option<u64>,
    /// Policy at the memory limit, unless [`Services::eviction`] selects another. Default: LRU.
    pub eviction: Eviction,
    /// Memory limit for hints, split evenly among threads; 0 disables them. Default: 64 MiB, about 500,000 keys.
    pub hints_bytes_max: u64,
    /// Maximum value size, from 64 KiB to 512 MiB. Default: 512 MiB.
    pub value_bytes_max: usize,
    /// Maximum client connections, excluding peers. Default: 20,000, which needs up to 1 GiB of socket buffers.
    pub connections_max: usize,
    /// Idle timeout for clients. Default: `None`, as in Redis, because pools keep idle connections.
    /// `CLIENT_REQUEST_TIMEOUT` and `CLIENT_STALL_TIMEOUT` always apply to partial requests and unread replies.
    pub client_timeout: Option<Duration>,
    /// Keyspace events sent to this node's subscribers. Default: none, as in Redis, because they slow down writes.
    pub notify: Classes,
    /// Data threads, each with a router and a store. The server's default is 1.
    pub threads: usize,
    /// Virtual nodes per unit of weight. Default: 128. More improve balance but make the ring slower to build.
    pub vnodes: u16,
    /// Share of the ring. Default 1; 0 is a gateway that holds nothing.
    pub weight: u16,
    /// Failure domain. Replicas are spread across zones.
    pub zone: Option<Zone>,
    /// Gossip probe period. Default: 1 s. A shorter period detects crashes sooner but sends more packets.
    pub heartbeat_interval: Duration,
    /// Maximum time before an unresponsive member is marked down. Default: 5 s. Must exceed `heartbeat_interval`.
    pub failure_timeout: Duration,
    /// Time before a down member is removed from the ring, or `None` for never. Default: 10 min. Must exceed
    /// `failure_timeout`.
    pub forget_after: Option<Duration>,
    /// Directory for data and node identity. Default: `None`, in memory only.
    pub data_dir: Option<PathBuf>,
    /// Sync policy. Default: `everysec`. Has no effect without `data_dir`.
    pub fsync: Fsync,
    /// Node ID. `None` uses the ID in `data_dir`, or a random one.
    pub node_id: Option<NodeId>,
    /// Log format. Default: text.
    pub log_format: LogFormat,
    /// Authentication and TLS settings. Both are off by default.
    pub guard: SecurityConfig,
    /// Members to join through, as `host:port`. May include the node's own address.
    pub seeds: Vec<String>,
}

/// An invalid configuration. Each message is one line and names the option.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ConfigError {
    /// The required port is missing.
    #[error("a port is needed: trellis <port> [seed ...]")]
    NoPort,
    /// A value cannot be parsed.
    #[error("{name}: `{value}` is not {expected}")]
    BadValue {
        /// The option.
        name: &'static str,
        /// The given value, truncated and without control characters.
        value: String,
        /// A description of valid values.
        expected: &'static str,
    },
    /// The number is out of range.
    #[error("{name}: {value} is not within {min} to {max}")]
    OutOfRange {
        /// The option.
        name: &'static str,
        /// The given value.
        value: u64,
        /// The inclusive minimum.
        min: u64,
        /// The inclusive maximum.
        max: u64,
    },
    /// The TLS certificate or its key is missing.
    #[error("{name} is needed as well: tls-cert and tls-key must be set together, and tls-ca requires both")]
    TlsIncomplete {
        /// The option.
        name: &'static str,
    },
    /// A wildcard bind address requires `advertise`.
    #[error("host {host} needs advertise: set an address that members and clients can reach")]
    AdvertiseNeeded {
        /// The address to bind.
        host: IpAddr,
    },
    /// A non-loopback address requires TLS or `insecure`.
    #[error("{host} is not a loopback address: it needs tls-cert and tls-key, or `insecure` for plain text")]
    PlainText {
        /// The address to bind.
        host: IpAddr,
    },
    /// Two listeners on one port.
    #[error("{name} {port} is already used by another listener")]
    SamePort {
        /// The option.
        name: &'static str,
        /// The port.
        port: u16,
    },
    /// A live member would be marked down between two probes.
    #[error("heartbeat-interval ({heartbeat:?}) must be below failure-timeout ({failure:?})")]
    HeartbeatTooLong {
        /// The probe period.
        heartbeat: Duration,
        /// The failure timeout.
        failure: Duration,
    },
    /// A member would be forgotten before it is marked down.
    #[error("forget-after ({forget:?}) must be above failure-timeout ({failure:?}), or 0 for never")]
    ForgetTooSoon {
        /// The value of `forget-after`.
        forget: Duration,
        /// The failure timeout.
        failure: Duration,
    },
    /// Eviction to disk requires a data directory.
    #[error("--eviction disk needs a --data-dir")]
    NoDisk,
    /// The memory budget per thread is below the minimum.
    #[error(
        "max-memory ({memory_bytes} bytes) is less than 1mb for each of the threads ({threads}): raise it, use fewer threads, or set 0 for no limit"
    )]
    MemoryTooSmall {
        /// The budget.
        memory_bytes: u64,
        /// The number of threads.
        threads: usize,
    },
    /// The ring would be too large.
    #[error("vnodes ({vnodes}) times weight ({weight}) is more than {TOKENS_PER_MEMBER_MAX}")]
    TooManyTokens {
        /// Virtual nodes per unit of weight.
        vnodes: u16,
        /// The weight.
        weight: u16,
    },
}

impl Config {
    /// Validates `settings` and applies defaults. `default_threads` applies unless `threads` is set.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn new(settings: &Settings, default_threads: usize) -> Result<Self, ConfigError> {
        let s = settings;
        let port = number("port", s.port.as_deref().ok_or(ConfigError::NoPort)?, 0..=u16::MAX)?;
        refuse_unexpanded_paths(s)?;
        let memory_bytes_max = Some(parse_or("max-memory", &s.max_memory, 0, SIZE, parse_size)?).filter(|n| *n > 0);
        let hints_bytes =
            memory_bytes_max.map_or(u64::MAX, |bytes| bytes / HINTS_SHARE).min(limits::HINTS_BYTES_DEFAULT);
        let config = Self {
            host: parse_or("host", &s.host, Ipv4Addr::LOCALHOST.into(), "an IP address", host)?,
            port,
            advertise: option("advertise", &s.advertise, "host or host:port", advertise)?,
            admin: admin(s.admin_port.as_deref(), port)?,
            memcached: Memcached::new(s)?,
            cluster_name: parse_or("cluster-name", &s.cluster_name, ClusterName::standard(), NAME, |t| t.parse().ok())?,
            unix: option("unix", &s.unix, "a path of 1 to 107 bytes", unix_path)?,
            replication: parse_or(
                "replication-factor",
                &s.replication_factor,
                Replication::Copies(3),
                REPLICATION,
                replication,
            )?,
            consistency: parse_or("consistency", &s.consistency, Level::One, "one, quorum or all", |t| t.parse().ok())?,
            memory_bytes_max,
            eviction: parse_or("eviction", &s.eviction, Eviction::Lru, EVICTION, |t| {
                Policy::named(t).map(Policy::to_eviction)
            })?,
            hints_bytes_max: parse_or("max-hints", &s.max_hints, hints_bytes, SIZE, parse_size)?,
            value_bytes_max: value_bytes_max(s.max_value_size.as_deref())?,
            connections_max: number_or("max-connections", &s.max_connections, CONNECTIONS_DEFAULT, 1..=1_000_000)?,
            client_timeout: parse_or("client-timeout", &s.client_timeout, Duration::ZERO, DURATION, parse_duration)
                .map(nonzero)?,
            notify: parse_or("notify-keyspace-events", &s.notify_keyspace_events, Classes::NONE, CLASSES, |t| {
                Classes::parse(t.as_bytes())
            })?,
            threads: number_or("threads", &s.threads, default_threads.clamp(1, 256), 1..=256)?,
            vnodes: number_or("vnodes", &s.vnodes, 128, 1..=4096)?,
            weight: number_or("weight", &s.weight, 1, 0..=1024)?,
            zone: option("zone", &s.zone, NAME, |t| t.parse().ok())?,
            heartbeat_interval: milliseconds("heartbeat-interval", &s.heartbeat_interval, 1_000, HEARTBEAT_MS)?,
            failure_timeout: milliseconds("failure-timeout", &s.failure_timeout, 5_000, FAILURE_MS)?,
            forget_after: parse_or("forget-after", &s.forget_after, Duration::from_secs(600), DURATION, parse_duration)
                .map(nonzero)?,
            data_dir: option("data-dir", &s.data_dir, "a path", |t| (!t.is_empty()).then(|| t.into()))?,
            fsync: parse_or("fsync", &s.fsync, Fsync::EverySec, "always, everysec or os", Fsync::parse)?,
            node_id: option("node-id", &s.node_id, NAME, |t| t.parse().ok())?,
            log_format: parse_or("log-format", &s.log_format, LogFormat::Text, "text or json", log_format)?,
            guard: SecurityConfig::new(s)?,
            seeds: seeds(s.seeds.as_deref().unwrap_or_default())?,
        };
        config.check_constraints().map(|()| config)
    }

    /// Returns the default configuration with one thread, for tests and simulations.
    pub fn on_port(port: u16) -> Self {
        let settings = Settings { port: Some(port.to_string()), ..Settings::default() };
        Self::new(&settings, 1).expect("every default is within its range")
    }

    /// Returns true if the node binds a non-loopback address, which requires TLS or `insecure`.
    pub fn is_exposed(&self) -> bool {
        !self.host.is_loopback()
    }

    /// Returns true if `value_bytes_max` exceeds `memory_bytes_max`.
    pub fn refuses_large_values(&self) -> bool {
        self.memory_bytes_max.is_some_and(|bytes| bytes < self.value_bytes_max as u64)
    }

    /// Checks constraints between settings.
    fn check_constraints(&self) -> Result<(), ConfigError> {
        let heartbeat = self.heartbeat_interval;
        let failure = self.failure_timeout;
        if self.host.is_unspecified() && self.advertise.is_none() {
            return Err(ConfigError::AdvertiseNeeded { host: self.host });
        }
        if self.is_exposed() && self.guard.tls_files.is_none() && !self.guard.insecure {
            return Err(ConfigError::PlainText { host: self.host });
        }
        if self.port != 0 && self.admin == AdminPort::At(self.port) {
            return Err(ConfigError::SamePort { name: "admin-port", port: self.port });
        }
        if let Some(memcached) = &self.memcached {
            memcached.check_port(self)?;
        }
        if heartbeat >= failure {
            return Err(ConfigError::HeartbeatTooLong { heartbeat, failure });
        }
        if let Some(forget) = self.forget_after.filter(|forget| *forget <= failure) {
            return Err(ConfigError::ForgetTooSoon { forget, failure });
        }
        if self.eviction == Eviction::Disk && self.data_dir.is_none() {
            return Err(ConfigError::NoDisk);
        }
        let threads = self.threads;
        if let Some(memory_bytes) = self.memory_bytes_max
            && memory_bytes / (threads as u64) < MEMORY_BYTES_PER_THREAD_MIN
        {
            return Err(ConfigError::MemoryTooSmall { memory_bytes, threads });
        }
        if u64::from(self.vnodes) * u64::from(self.weight) > TOKENS_PER_MEMBER_MAX {
            return Err(ConfigError::TooManyTokens { vnodes: self.vnodes, weight: self.weight });
        }
        Ok(())
    }
}

/// By default, hints may use the memory limit divided by this.
const HINTS_SHARE: u64 = 8;

const NAME: &str = "a name: 1 to 64 of a-z A-Z 0-9 . _ -";
const SIZE: &str = "a size: bytes, or a number with kb, mb, gb or tb (1024s), k, m or g (1000s), such as 1.5gb";
const EVICTION: &str = "lru, lfu, none or disk, nor a Redis policy such as volatile-lru, volatile-lfu or volatile-ttl";
const CLASSES: &str = "letters of Ag$lshzxeKEtmdna";
const REPLICATION: &str = "a number of copies from 1 to 255, or `all`";

fn bad(name: &'static str, value: &str, expected: &'static str) -> ConfigError {
    let value = redact::address(value).chars().take(80).map(|c| if c.is_control() { '?' } else { c }).collect();
    ConfigError::BadValue { name, value, expected }
}

/// Parses a setting that has no default.
fn option<T>(
    name: &'static str,
    text: &Option<String>,
    expected: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ConfigError> {
    text.as_deref().map(|text| parse(text).ok_or_else(|| bad(name, text, expected))).transpose()
}

/// Parses a setting that has a default.
fn parse_or<T>(
    name: &'static str,
    text: &Option<String>,
    default: T,
    expected: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, ConfigError> {
    Ok(option(name, text, expected, parse)?.unwrap_or(default))
}

fn number<T>(name: &'static str, text: &str, range: RangeInclusive<T>) -> Result<T, ConfigError>
where
    T: Copy + TryFrom<u64> + TryInto<u64> + PartialOrd,
{
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let value: u64 = text.parse().ok().filter(|_| digits).ok_or_else(|| bad(name, text, "a whole number"))?;
    let [min, max] = [*range.start(), *range.end()].map(|edge| edge.try_into().unwrap_or(u64::MAX));
    let fits = T::try_from(value).ok().filter(|value| range.contains(value));
    fits.ok_or(ConfigError::OutOfRange { name, value, min, max })
}

fn number_or<T>(
    name: &'static str,
    text: &Option<String>,
    default: T,
    range: RangeInclusive<T>,
) -> Result<T, ConfigError>
where
    T: Copy + TryFrom<u64> + TryInto<u64> + PartialOrd,
{
    text.as_deref().map_or(Ok(default), |text| number(name, text, range))
}

fn switch(name: &'static str, text: &str) -> Result<bool, ConfigError> {
    text.to_ascii_lowercase().parse().map_err(|_| bad(name, text, "true or false"))
}

/// Parses a nonzero duration of at most `max`.
fn duration(name: &'static str, text: &str, max: Duration, expected: &'static str) -> Result<Duration, ConfigError> {
    match parse_duration(text) {
        Some(duration) if !duration.is_zero() && duration <= max => Ok(duration),
        _ => Err(bad(name, text, expected)),
    }
}

fn milliseconds(
    name: &'static str,
    text: &Option<String>,
    default_ms: u64,
    range_ms: RangeInclusive<u64>,
) -> Result<Duration, ConfigError> {
    let expected = "milliseconds, or a duration such as 500ms or 2s";
    let duration = parse_or(name, text, Duration::from_millis(default_ms), expected, parse_duration_or_ms)?;
    let value = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let min = *range_ms.start();
    let max = *range_ms.end();
    if range_ms.contains(&value) { Ok(duration) } else { Err(ConfigError::OutOfRange { name, value, min, max }) }
}

/// Zero means never.
fn nonzero(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

fn admin(text: Option<&str>, port: u16) -> Result<AdminPort, ConfigError> {
    Ok(match text.map(|text| number("admin-port", text, 0..=u16::MAX)).transpose()? {
        Some(0) => AdminPort::Off,
        Some(at) => AdminPort::At(at),
        None if port == 0 => AdminPort::Free,
        None => port.checked_add(ADMIN_PORT_OFFSET).map_or(AdminPort::Free, AdminPort::At),
    })
}

/// Only a shell expands `~` and `$HOME`. Expanding them here would hide data that is stored under the literal name.
fn refuse_unexpanded_paths(settings: &Settings) -> Result<(), ConfigError> {
    const PATHS: [&str; 8] =
        ["data-dir", "unix", "password-file", "users-file", "cluster-key-file", "tls-cert", "tls-key", "tls-ca"];
    for (name, text) in settings.given().filter(|(name, _)| PATHS.contains(name)) {
        path(name, text).map(drop)?;
    }
    Ok(())
}

fn path(name: &'static str, text: &str) -> Result<PathBuf, ConfigError> {
    const EXPECTED: &str = "expanded: write the full path, or put ./ before a name that starts with `~` or `$`";
    if text.starts_with(['~', '$']) { Err(bad(name, text, EXPECTED)) } else { Ok(text.into()) }
}

fn unix_path(text: &str) -> Option<PathBuf> {
    ((1..=UNIX_PATH_BYTES_MAX).contains(&text.len()) && !text.contains('\0')).then(|| text.into())
}

fn replication(text: &str) -> Option<Replication> {
    if text.eq_ignore_ascii_case("all") {
        return Some(Replication::All);
    }
    number("", text, 1..=u8::MAX).ok().map(Replication::Copies)
}

fn log_format(text: &str) -> Option<LogFormat> {
    [("text", LogFormat::Text), ("json", LogFormat::Json)]
        .into_iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(text))
        .map(|(_, f)| f)
}

fn value_bytes_max(text: Option<&str>) -> Result<usize, ConfigError> {
    let name = "max-value-size";
    let Some(text) = text else { return Ok(limits::VALUE_BYTES_DEFAULT) };
    let value = parse_size(text).ok_or_else(|| bad(name, text, SIZE))?;
    let min = VALUE_BYTES_LEAST;
    let max = limits::VALUE_BYTES_MAX as u64;
    let fits = usize::try_from(value).ok().filter(|_| (min..=max).contains(&value));
    fits.ok_or(ConfigError::OutOfRange { name, value, min, max })
}

fn seeds(texts: &[String]) -> Result<Vec<String>, ConfigError> {
    if texts.len() > SEEDS_MAX {
        let value = texts.len() as u64;
        let max = SEEDS_MAX as u64;
        return Err(ConfigError::OutOfRange { name: "seeds", value, min: 0, max });
    }
    let whole = |text: &String| advertise(text).is_some_and(|seed| seed.port.is_some());
    match texts.iter().find(|text| !whole(text)) {
        // A comma in a URL's password splits it into several seeds, which must be redacted together.
        Some(_) if texts.iter().any(|text| text.contains('@')) => Err(bad("seed", &texts.join(","), "host:port")),
        Some(text) => Err(bad("seed", text, "host:port")),
        None => Ok(texts.to_vec()),
    }
}

/// When writes are synced to disk. Acknowledged writes survive a process crash under every policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Before the write is acknowledged.
    Always,
    /// About once per second.
    EverySec,
    /// Left to the operating system; about 30 s on Linux.
    Os,
}

impl Fsync {
    /// Returns the policy's name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::EverySec => "everysec",
            Self::Os => "os",
        }
    }

    /// Returns a phrase that completes "a write is on disk ...".
    pub fn on_disk(self) -> &'static str {
        match self {
            Self::Always => "before it is acknowledged",
            Self::EverySec => "about a second after it is acknowledged",
            Self::Os => "when the operating system flushes it, about 30 s after it is acknowledged",
        }
    }

    /// Parses a name, ignoring case.
    fn parse(text: &str) -> Option<Self> {
        [Self::Always, Self::EverySec, Self::Os].into_iter().find(|fsync| fsync.name().eq_ignore_ascii_case(text))
    }
}
