//! The settings that [`Config`] lacks, such as those for job delivery, gRPC, Sentinel, scripts and keyspaces.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::address_policy::{AddressPolicy, Allowed};
use super::quantity::parse_duration;
use super::secrets::Secret;
use super::{
    AdminPort, BackupConfig, BackupSettings, Config, ConfigError, EVICTION, Sentinel, SentinelSettings, bad, number,
    path,
};
use crate::base::eviction::{Eviction, Policy};
use crate::base::limits::SCRIPT_TIME_MAX;
use crate::base::round_trip::RoundTrip;

const ALLOWED: &str = "a host name, *.domain, IP address or network such as 10.0.0.0/8, without a scheme or port";
const TIME_LIMIT: &str = "a duration from 1ms to 5m, with its unit";
const ROUND_TRIP: &str = "a duration of at most 500ms, with its unit";

/// The program and arguments of each command that `exec` routes may run, by name.
pub(crate) type Commands = BTreeMap<String, Vec<String>>;

/// The node that answers reads at level `one`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The key's coordinator.
    #[default]
    Coordinator,
    /// The node that the client is connected to, if it has an up-to-date replica.
    Local,
}

impl ReadFrom {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Local => "local",
        }
    }

    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        [Self::Coordinator, Self::Local].into_iter().find(|from| name.eq_ignore_ascii_case(from.name().as_bytes()))
    }
}

/// The order in which the commands of a pipeline take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PipelineOrder {
    /// Commands on different keys run at once, except that pushes, deletes and the like follow earlier writes.
    #[default]
    Relaxed,
    /// Every command follows the previous one.
    Strict,
}

impl PipelineOrder {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Relaxed => "relaxed",
            Self::Strict => "strict",
        }
    }

    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        [Self::Relaxed, Self::Strict].into_iter().find(|order| name.eq_ignore_ascii_case(order.name().as_bytes()))
    }
}

/// How the leader of a Raft group knows that its data is current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StrongReads {
    /// A majority confirms each batch of reads.
    #[default]
    Confirmed,
    /// A confirmation holds for a fraction of a second, which assumes that clocks run at similar rates.
    Lease,
}

/// The unparsed form of [`Services`].
#[derive(Debug, Default)]
pub(crate) struct ServiceSettings {
    pub(crate) mode: Option<String>,
    pub(crate) grpc_port: Option<String>,
    pub(crate) sentinel: SentinelSettings,
    pub(crate) replica_port: Option<String>,
    pub(crate) replica_read_only: Option<String>,
    pub(crate) strong_reads: Option<String>,
    pub(crate) tls_min_version: Option<String>,
    pub(crate) cluster_commands: Option<String>,
    pub(crate) io_threads: Option<String>,
    pub(crate) require_join: Option<String>,
    pub(crate) allow_copied_data_dir: Option<String>,
    pub(crate) read_from: Option<String>,
    pub(crate) pipeline_order: Option<String>,
    pub(crate) memcached_cas_bits: Option<String>,
    pub(crate) script_time_limit: Option<String>,
    pub(crate) outbound_only: Option<String>,
    pub(crate) max_round_trip: Option<String>,
    pub(crate) previous_password_file: Option<String>,
    pub(crate) backups: BackupSettings,
    pub(crate) webhook_allow: Option<Vec<String>>,
    pub(crate) commands: Commands,
    pub(crate) keyspaces: Vec<(String, String)>,
}

/// Validated settings that supplement [`Config`]. Unlike `Config`, this type can gain fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Services {
    /// The gRPC port, if gRPC is enabled. 0 picks a free port.
    pub grpc_port: Option<u16>,
    /// A port with the role of a replica. In strong mode, a follower answers its reads. 0 picks a free port.
    pub replica_port: Option<u16>,
    /// The replica port refuses the writes of Redis clients.
    pub is_replica_read_only: bool,
    /// Applies while this node leads a Raft group.
    pub strong_reads: StrongReads,
    /// Clients may use TLS 1.2 as well as 1.3.
    pub accepts_tls_1_2: bool,
    /// Whether `CLUSTER` answers. By default it does in `lww` mode only.
    pub cluster_commands: Option<bool>,
    /// Threads that serve connections. With none, the data threads do.
    pub io_threads: usize,
    /// The number of simultaneous deliveries that the limit on open files allows, if it is known.
    #[doc(hidden)]
    pub deliveries_max: Option<usize>,
    /// Refuse key requests until the node has joined a cluster and knows its keyspaces.
    pub require_join: bool,
    /// Use a data directory that was refused as a copy, unless the node that it was copied from still answers.
    pub allow_copied_data_dir: bool,
    /// The default for RESP and memcached connections.
    pub read_from: ReadFrom,
    /// The default for RESP and memcached connections.
    pub pipeline_order: PipelineOrder,
    /// Memcached clients get CAS tokens of 32 bits instead of 64.
    pub has_short_cas: bool,
    /// How long a script may run, if not the default of 10 s.
    pub script_time_limit: Option<Duration>,
    /// The node accepts no connections or datagrams from other members.
    pub is_outbound_only: bool,
    /// The longest round trip between members, if not the default of 100 ms. At most 500 ms.
    pub max_round_trip: Option<Duration>,
    /// A second password of the default user, and the file that has it during a rotation.
    #[doc(hidden)]
    pub previous_password: Option<Secret>,
    #[doc(hidden)]
    pub previous_password_file: Option<PathBuf>,
    pub(crate) backups: Option<BackupConfig>,
    pub(crate) sentinel: Option<Sentinel>,
    /// Replaces `Config::eviction`, which cannot express this policy.
    pub(crate) policy: Option<Policy>,
    /// The user has chosen the policy, even if it is the default.
    pub(crate) names_policy: bool,
    /// `None` unless a mode was given.
    pub(crate) is_strong: Option<bool>,
    webhook_allow: Vec<Allowed>,
    pub(crate) commands: Commands,
    /// The name and JSON definition of each keyspace that the node creates if it is missing.
    pub(crate) keyspaces: Vec<(String, String)>,
}

impl ServiceSettings {
    pub(crate) fn is_outbound_only(&self) -> bool {
        switch("outbound-only", self.outbound_only.as_deref()).unwrap_or(false)
    }
}

/// Parses a setting that is off by default.
fn switch(name: &'static str, text: Option<&str>) -> Result<bool, ConfigError> {
    text.map_or(Ok(false), |text| text.to_ascii_lowercase().parse().map_err(|_| bad(name, text, "true or false")))
}

fn strong_reads(text: Option<&str>) -> Result<StrongReads, ConfigError> {
    match text {
        Some(text) if text.eq_ignore_ascii_case("lease") => Ok(StrongReads::Lease),
        Some(text) if !text.eq_ignore_ascii_case("confirmed") => Err(bad("strong-reads", text, "confirmed or lease")),
        _ => Ok(StrongReads::Confirmed),
    }
}

/// Fails if one of the optional listeners has the port of another listener.
fn check_ports(config: &Config, ports: [(&'static str, Option<u16>); 3]) -> Result<(), ConfigError> {
    let admin = if let AdminPort::At(port) = config.admin { Some(port) } else { None };
    let mut taken = vec![Some(config.port), admin, config.memcached.map(|memcached| memcached.port)];
    for (name, port) in ports {
        if let Some(port @ 1..) = port.filter(|_| taken.contains(&port)) {
            return Err(ConfigError::SamePort { name, port });
        }
        taken.push(port);
    }
    Ok(())
}

impl Services {
    pub(crate) fn new(settings: ServiceSettings, config: &Config) -> Result<Self, ConfigError> {
        let port = |name, text: Option<String>| text.map(|text| number(name, &text, 0..=u16::MAX)).transpose();
        let grpc_port = port("grpc-port", settings.grpc_port)?;
        let replica_port = port("replica-port", settings.replica_port)?;
        let sentinel = Sentinel::new(settings.sentinel)?;
        let sentinel_port = sentinel.as_ref().map(|sentinel| sentinel.port);
        check_ports(
            config,
            [("grpc-port", grpc_port), ("sentinel-port", sentinel_port), ("replica-port", replica_port)],
        )?;
        let cluster_commands = match settings.cluster_commands.map(|text| text.to_ascii_lowercase()).as_deref() {
            None => None,
            Some("on" | "true") => Some(true),
            Some("off" | "false") => Some(false),
            Some(text) => return Err(bad("cluster-commands", text, "on or off")),
        };
        let require_join = switch("require-join", settings.require_join.as_deref())?;
        let is_outbound_only = switch("outbound-only", settings.outbound_only.as_deref())?;
        if is_outbound_only && config.seeds.is_empty() {
            return Err(bad(
                "outbound-only",
                "true",
                "at least one seed, because other members cannot connect to this node",
            ));
        }
        let read_from = settings.read_from.map_or(Ok(ReadFrom::default()), |text| {
            ReadFrom::parse(text.as_bytes()).ok_or_else(|| bad("read-from", &text, "coordinator or local"))
        })?;
        let pipeline_order = settings.pipeline_order.map_or(Ok(PipelineOrder::default()), |text| {
            PipelineOrder::parse(text.as_bytes()).ok_or_else(|| bad("pipeline-order", &text, "relaxed or strict"))
        })?;
        let has_short_cas = match settings.memcached_cas_bits.as_deref() {
            Some("32") => true,
            Some("64") | None => false,
            Some(text) => return Err(bad("memcached-cas-bits", text, "32 or 64")),
        };
        let duration = |name, text: Option<String>, max, expected| {
            let parse = |text: &str| parse_duration(text).filter(|duration| !duration.is_zero() && *duration <= max);
            text.map(|text| parse(&text).ok_or_else(|| bad(name, &text, expected))).transpose()
        };
        let script_time_limit = duration("script-time-limit", settings.script_time_limit, SCRIPT_TIME_MAX, TIME_LIMIT)?;
        let max_round_trip = duration("max-round-trip", settings.max_round_trip, RoundTrip::MAX.bound(), ROUND_TRIP)?;
        let mut services = Self {
            grpc_port,
            replica_port,
            is_replica_read_only: switch("replica-read-only", settings.replica_read_only.as_deref())?,
            strong_reads: strong_reads(settings.strong_reads.as_deref())?,
            accepts_tls_1_2: match settings.tls_min_version.as_deref() {
                None | Some("1.3") => false,
                Some("1.2") => true,
                Some(text) => return Err(bad("tls-min-version", text, "1.2 or 1.3")),
            },
            cluster_commands,
            io_threads: settings.io_threads.map_or(Ok(0), |text| number("io-threads", &text, 0..=128))?,
            sentinel,
            require_join,
            allow_copied_data_dir: switch("allow-copied-data-dir", settings.allow_copied_data_dir.as_deref())?,
            read_from,
            pipeline_order,
            has_short_cas,
            script_time_limit,
            is_outbound_only,
            max_round_trip,
            previous_password_file: settings
                .previous_password_file
                .map(|it| path("previous-password-file", &it))
                .transpose()?,
            backups: BackupConfig::new(settings.backups)?,
            ..Self::default()
        };
        services.keyspaces = settings.keyspaces;
        if let Some(mode) = settings.mode {
            services = services.mode(&mode, config)?;
        }
        if let Some(lists) = settings.webhook_allow {
            services = services.allow_webhooks(&lists.join(","))?;
        }
        settings.commands.into_iter().try_fold(services, |services, (name, argv)| services.command(name, argv))
    }

    /// Selects a policy that [`Config::eviction`] cannot express, such as `volatile-lru`. The other names that
    /// `--eviction` accepts leave that field in effect.
    ///
    /// # Errors
    /// No policy has this name.
    pub fn eviction(mut self, name: &str) -> Result<Self, ConfigError> {
        let policy = Policy::named(name).ok_or_else(|| bad("eviction", name, EVICTION))?;
        self.policy = Some(policy).filter(|policy| *policy != policy.eviction.into());
        self.names_policy = true;
        Ok(self)
    }

    /// Selects the mode of a cluster that this node forms, `lww` or `strong`, like `--mode`.
    ///
    /// # Errors
    /// There is no such mode, or `config` does not allow it.
    pub fn mode(mut self, name: &str, config: &Config) -> Result<Self, ConfigError> {
        let refused = |expected| Err(bad("mode", name, expected));
        self.is_strong = Some(match name.to_ascii_lowercase().as_str() {
            "lww" => false,
            "strong" if config.data_dir.is_none() && config.weight > 0 => {
                return refused("possible without --data-dir, except on a gateway (--weight 0)");
            }
            "strong" if config.eviction == Eviction::Disk => return refused("possible with --eviction disk"),
            "strong" => true,
            _ => return refused("lww or strong"),
        });
        self.require_join |= self.is_strong == Some(true);
        Ok(self)
    }

    /// Adds comma-separated hosts and networks to those that HTTP routes may call, like `--webhook-allow`.
    ///
    /// # Errors
    /// An entry is empty or invalid.
    pub fn allow_webhooks(mut self, list: &str) -> Result<Self, ConfigError> {
        for entry in list.split(',').map(str::trim) {
            self.webhook_allow.push(Allowed::parse(entry).ok_or_else(|| bad("webhook-allow", entry, ALLOWED))?);
        }
        Ok(self)
    }

    /// Declares a command for `exec` routes. `argv` is the program followed by its arguments.
    ///
    /// # Errors
    /// The program is missing or starts with `~` or `$`, or an argument contains NUL.
    pub fn command(mut self, name: String, argv: Vec<String>) -> Result<Self, ConfigError> {
        let has_program = argv.first().is_some_and(|program| !program.is_empty() && !program.starts_with(['~', '$']));
        if !has_program || argv.iter().any(|argument| argument.contains('\0')) {
            return Err(bad("commands", &name, r#"a program and its arguments, such as ["/bin/prog", "arg"]"#));
        }
        self.commands.insert(name, argv);
        Ok(self)
    }

    pub(crate) fn round_trip(&self) -> RoundTrip {
        self.max_round_trip.map(RoundTrip::new).unwrap_or_default()
    }

    pub(crate) fn address_policy(&self, config: &Config) -> AddressPolicy {
        AddressPolicy { allowed: self.webhook_allow.clone(), listens_on_loopback: !config.is_exposed() }
    }
}
