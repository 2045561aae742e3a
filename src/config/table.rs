//! The table of a node's settings. Flags, variables, file keys, help and the fields of [`Services`] derive from it.
//!
//! The rows are in the order of `--help`. A row has the setting's name and these entries, of which the first two are
//! required:
//!
//! | Entry | Meaning |
//! | --- | --- |
//! | `syntax` | A variant of [`Syntax`] |
//! | `help` | The text in `--help`, the man page and completions |
//! | `field` and `parse` | A field of [`Services`] with its default, and the function that validates a given value |
//! | `combine` | A step that involves other settings. It runs after `parse`, even if no value is given |
//! | `config_get` | The name and value that `CONFIG GET` shows |
//!
//! The rows that [`Settings`] also names have no `field`, because [`Config::new`] validates them. Those two structs are
//! released and cannot grow.

use std::path::PathBuf;
use std::time::Duration;

use super::address_policy::Allowed;
use super::secrets::Secret;
use super::{
    BackupConfig, Commands, Config, ConfigError, Fsync, Sentinel, Settings, Unparsed, bad, duration, number, path,
    switch,
};
use crate::base::eviction::Policy;
use crate::base::limits::SCRIPT_TIME_MAX;
use crate::base::round_trip::RoundTrip;

/// How a setting is written. The strings are the placeholders in `--help`.
#[derive(Clone, Copy)]
pub(crate) enum Syntax {
    /// `--name VALUE`.
    Value(&'static str),
    /// `--name` or `--name=BOOL`.
    Switch,
    /// A flag that may be repeated. The file takes a string or an array, and `parse` gets them joined with commas.
    List(&'static str),
    /// The first positional argument.
    Port,
    /// The other positional arguments. The file takes an array.
    Seeds,
}

type Parse = fn(&mut Services, &str) -> Result<(), ConfigError>;
type Combine = fn(Services, &Unparsed, &Config) -> Result<Services, ConfigError>;

/// An entry of `CONFIG GET` that is fixed at startup.
pub(crate) struct ConfigGet {
    pub(crate) name: &'static str,
    pub(crate) value: fn(&Config, &Services) -> String,
}

/// A row of the table.
pub(crate) struct Setting {
    /// The flag and the file key. `node-id` has the variable `TRELLIS_NODE_ID`.
    pub(crate) name: &'static str,
    pub(crate) syntax: Syntax,
    pub(crate) help: &'static str,
    pub(super) parse: Option<Parse>,
    pub(super) combine: Option<Combine>,
    pub(crate) config_get: Option<ConfigGet>,
}

impl Setting {
    const fn new(name: &'static str, syntax: Syntax, help: &'static str) -> Self {
        Self { name, syntax, help, parse: None, combine: None, config_get: None }
    }

    pub(super) fn named(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.name == name)
    }
}

/// Defines [`SETTINGS`], [`Services`] and its defaults from the rows.
macro_rules! table {
    ($($name:literal {
        syntax: $syntax:ident $(($placeholder:literal))?,
        help: $help:literal,
        $(
            $(#[$attribute:meta])*
            field: $visibility:vis $field:ident: $type:ty = $default:expr,
            parse: $parse:expr,
        )?
        $(combine: $combine:expr,)?
        $(config_get: $redis_name:literal => $redis_value:expr,)?
    })*) => {
        pub(crate) static SETTINGS: &[Setting] = &[$(
            Setting {
                $(parse: Some(|services, text| {
                    let parse: fn(&'static str, &str) -> Result<$type, ConfigError> = $parse;
                    services.$field = parse($name, text)?;
                    Ok(())
                }),)?
                $(combine: Some($combine),)?
                $(config_get: Some(ConfigGet { name: $redis_name, value: $redis_value }),)?
                ..Setting::new($name, Syntax::$syntax $(($placeholder))?, $help)
            },
        )*];

        /// Validated settings that supplement [`Config`]. Unlike `Config`, this type can gain fields.
        #[derive(Clone, Debug)]
        #[non_exhaustive]
        pub struct Services {
            $($($(#[$attribute])* $visibility $field: $type,)?)*

            // No `parse` sets the remaining fields.
            /// The number of simultaneous deliveries that the limit on open files allows, if it is known.
            #[doc(hidden)]
            pub deliveries_max: Option<usize>,
            /// A second password of the default user.
            #[doc(hidden)]
            pub previous_password: Option<Secret>,
            pub(crate) backups: Option<BackupConfig>,
            pub(crate) sentinel: Option<Sentinel>,
            /// Replaces `Config::eviction`, which cannot express this policy.
            pub(crate) policy: Option<Policy>,
            /// The user has chosen the policy, even if it is the default.
            pub(crate) names_policy: bool,
            /// `None` unless a mode was given.
            pub(crate) is_strong: Option<bool>,
            pub(super) webhook_allow: Vec<Allowed>,
            pub(crate) commands: Commands,
            /// The name and JSON definition of each keyspace that the node creates if it is missing.
            pub(crate) keyspaces: Vec<(String, String)>,
        }

        impl Default for Services {
            fn default() -> Self {
                Self {
                    $($($field: $default,)?)*
                    deliveries_max: None,
                    previous_password: None,
                    backups: None,
                    sentinel: None,
                    policy: None,
                    names_policy: false,
                    is_strong: None,
                    webhook_allow: Vec::new(),
                    commands: Commands::new(),
                    keyspaces: Vec::new(),
                }
            }
        }
    };
}

table! {
    "port" {
        syntax: Port,
        help: "Main port for clients and members (RESP, native protocol, UDP gossip); 0 picks a free port",
    }
    "seeds" {
        syntax: Seeds,
        help: "Addresses of existing members; without any, the node starts a new cluster",
    }
    "host" {
        syntax: Value("ADDR"),
        help: "Address to bind [default: 127.0.0.1]",
        config_get: "bind" => |config, _| config.host.to_string(),
    }
    "advertise" {
        syntax: Value("HOST[:PORT]"),
        help: "Address advertised to members and clients [default: the bound address]",
    }
    "admin-port" {
        syntax: Value("PORT"),
        help: "HTTP admin port; 0 disables it [default: port + 10000, or a free port if that is out of range]",
    }
    "memcached-port" {
        syntax: Value("PORT"),
        help: "Port for memcached clients; 0 picks a free port [default: none]",
    }
    "memcached-max-item-size" {
        syntax: Value("SIZE"),
        help: "Maximum memcached item size, including key and overhead, like `memcached -I` [default: 1mb]",
    }
    "memcached-cas-bits" {
        syntax: Value("BITS"),
        help: "Size of memcached CAS tokens: 64, or 32 for clients that cannot read more, such as meta-memcache \
               [default: 64]",
        /// Memcached clients get CAS tokens of 32 bits instead of 64.
        field: pub has_short_cas: bool = false,
        parse: |name, text| match text {
            "32" => Ok(true),
            "64" => Ok(false),
            _ => Err(bad(name, text, "32 or 64")),
        },
    }
    "grpc-port" {
        syntax: Value("PORT"),
        help: "Port for gRPC clients; 0 picks a free port [default: none]",
        /// The gRPC port, if gRPC is enabled. 0 picks a free port.
        field: pub grpc_port: Option<u16> = None,
        parse: |name, text| number(name, text, 0..=u16::MAX).map(Some),
    }
    "sentinel-port" {
        syntax: Value("PORT"),
        help: "Port for Redis Sentinel clients, usually 26379; 0 picks a free port [default: none]",
        combine: |mut services, given, config| {
            services.sentinel = Sentinel::new(given)?;
            services.check_ports(config)?;
            Ok(services)
        },
    }
    "sentinel-name" {
        syntax: List("NAME"),
        help: "Master name that Sentinel clients ask for; repeat it, or separate names with commas [default: mymaster]",
        // Parsed with `sentinel-port`.
    }
    "sentinel-auth" {
        syntax: Value("MODE"),
        help: "Whether the node's passwords also apply to the Sentinel port: required or none [default: required]",
        // Parsed with `sentinel-port`.
    }
    "replica-port" {
        syntax: Value("PORT"),
        help: "Port with the role of a replica, which Sentinel lists; 0 picks a free port [default: none]",
        /// A port with the role of a replica. In strong mode, a follower answers its reads. 0 picks a free port.
        field: pub replica_port: Option<u16> = None,
        parse: |name, text| number(name, text, 0..=u16::MAX).map(Some),
    }
    "replica-read-only" {
        syntax: Switch,
        help: "Refuse writes on the replica port with READONLY, instead of forwarding them",
        /// The replica port refuses the writes of Redis clients.
        field: pub is_replica_read_only: bool = false,
        parse: switch,
    }
    "strong-reads" {
        syntax: Value("METHOD"),
        help: "How strong reads are kept current: confirmed by a majority, or lease, which is faster \
               [default: confirmed]",
        /// Applies while this node leads a Raft group.
        field: pub strong_reads: StrongReads = StrongReads::Confirmed,
        parse: |name, text| match text.to_ascii_lowercase().as_str() {
            "confirmed" => Ok(StrongReads::Confirmed),
            "lease" => Ok(StrongReads::Lease),
            _ => Err(bad(name, text, "confirmed or lease")),
        },
    }
    "cluster-commands" {
        syntax: Value("SWITCH"),
        help: "Whether CLUSTER answers: on, or off to be taken for a standalone Redis [default: on in lww mode, off in \
               strong]",
        /// Whether `CLUSTER` answers. By default it does in `lww` mode only.
        field: pub cluster_commands: Option<bool> = None,
        parse: |name, text| match text.to_ascii_lowercase().as_str() {
            "on" | "true" => Ok(Some(true)),
            "off" | "false" => Ok(Some(false)),
            other => Err(bad(name, other, "on or off")),
        },
    }
    "require-join" {
        syntax: Switch,
        help: "Refuse key requests until a new node has joined its cluster; use it with keyspaces",
        /// Refuse key requests until the node has joined a cluster and knows its keyspaces.
        field: pub require_join: bool = false,
        parse: switch,
    }
    "allow-copied-data-dir" {
        syntax: Switch,
        help: "Use a data directory that was refused as a copy, unless the node that it was copied from still answers",
        /// Use a data directory that was refused as a copy, unless the node that it was copied from still answers.
        field: pub allow_copied_data_dir: bool = false,
        parse: switch,
    }
    "outbound-only" {
        syntax: Switch,
        help: "Accept no connections or datagrams from other members, as behind NAT; needs a seed",
        /// The node accepts no connections or datagrams from other members.
        field: pub is_outbound_only: bool = false,
        parse: switch,
        combine: |services, _, config| {
            if services.is_outbound_only && config.seeds.is_empty() {
                let expected = "at least one seed, because other members cannot connect to this node";
                return Err(bad("outbound-only", "true", expected));
            }
            Ok(services)
        },
    }
    "max-round-trip" {
        syntax: Value("DURATION"),
        help: "The longest round trip between members, at most 500ms; use the same value on all nodes [default: 100ms]",
        /// The longest round trip between members, if not the default of 100 ms. At most 500 ms.
        field: pub max_round_trip: Option<Duration> = None,
        parse: |name, text| {
            duration(name, text, RoundTrip::MAX.bound(), "a duration of at most 500ms, with its unit").map(Some)
        },
    }
    "read-from" {
        syntax: Value("SOURCE"),
        help: "Where reads at level one are answered: coordinator, or local for this node's replica \
               [default: coordinator]",
        /// The default for RESP and memcached connections.
        field: pub read_from: ReadFrom = ReadFrom::Coordinator,
        parse: |name, text| ReadFrom::parse(text.as_bytes()).ok_or_else(|| bad(name, text, "coordinator or local")),
    }
    "pipeline-order" {
        syntax: Value("ORDER"),
        help: "Order of pipelined commands on different keys: relaxed, or strict for one after another \
               [default: relaxed]",
        /// The default for RESP and memcached connections.
        field: pub pipeline_order: PipelineOrder = PipelineOrder::Relaxed,
        parse: |name, text| PipelineOrder::parse(text.as_bytes()).ok_or_else(|| bad(name, text, "relaxed or strict")),
    }
    "script-time-limit" {
        syntax: Value("DURATION"),
        help: "How long a Lua script may run before it is stopped and undone, at most 5m [default: 10s]",
        /// How long a script may run, if not the default of 10 s.
        field: pub script_time_limit: Option<Duration> = None,
        parse: |name, text| {
            duration(name, text, SCRIPT_TIME_MAX, "a duration from 1ms to 5m, with its unit").map(Some)
        },
    }
    "webhook-allow" {
        syntax: List("LIST"),
        help: "Hosts and networks that HTTP routes may call, such as api.example.com,10.0.0.0/8 [default: all except \
               link-local addresses; loopback only if the node listens on loopback]",
        combine: |services, given, _| match given.text("webhook-allow") {
            Some(list) => services.allow_webhooks(&list),
            None => Ok(services),
        },
    }
    "cluster-name" {
        syntax: Value("NAME"),
        help: "Cluster name; must match on all members [default: trellis]",
    }
    "unix" {
        syntax: Value("PATH"),
        help: "Serve the main port's protocols on a Unix socket as well",
        config_get: "unixsocket" => |config, _| {
            config.unix.as_ref().map_or_else(String::new, |path| path.display().to_string())
        },
    }
    "mode" {
        syntax: Value("MODE"),
        help: "Mode of a new cluster: lww for a leaderless cache, strong for one Redis server on Raft [default: lww]",
        combine: |services, given, config| match given.text("mode") {
            Some(mode) => services.mode(&mode, config),
            None => Ok(services),
        },
    }
    "replication-factor" {
        syntax: Value("N"),
        help: "Copies of each key, a number or `all` [default: 3]",
    }
    "consistency" {
        syntax: Value("LEVEL"),
        help: "Default consistency level: one, quorum or all [default: one]",
    }
    "max-memory" {
        syntax: Value("SIZE"),
        help: "Memory limit for all data of the node, at least 1mb per thread; 0 is unlimited [default: 0]",
    }
    "eviction" {
        syntax: Value("POLICY"),
        help: "Policy at the memory limit: `lru` or `lfu` evicts the least recently or least frequently used keys, \
               `volatile-lru`, `volatile-lfu` or `volatile-ttl` only keys with a TTL, `none` rejects writes, `disk` \
               offloads cold values to disk [default: lru]",
    }
    "max-hints" {
        syntax: Value("SIZE"),
        help: "Memory limit for hinted handoff, split evenly among threads; 0 disables hints [default: 64mb, or an \
               eighth of --max-memory if that is less]",
    }
    "max-value-size" {
        syntax: Value("SIZE"),
        help: "Maximum value size, 64kb to 512mb [default: 512mb]",
        config_get: "proto-max-bulk-len" => |config, _| config.value_bytes_max.to_string(),
    }
    "max-connections" {
        syntax: Value("N"),
        help: "Maximum client connections [default: 20000]",
        config_get: "maxclients" => |config, _| config.connections_max.to_string(),
    }
    "client-timeout" {
        syntax: Value("DURATION"),
        help: "Disconnect clients idle for this long; 0 is never [default: 0]",
    }
    "notify-keyspace-events" {
        syntax: Value("LETTERS"),
        help: "Keyspace events sent to this node's subscribers, as Redis flags such as KEA [default: none]",
    }
    "data-dir" {
        syntax: Value("DIR"),
        help: "Keep data and identity on disk [default: none, in memory only]",
        config_get: "appendonly" => |config, _| if config.data_dir.is_some() { "yes" } else { "no" }.to_owned(),
    }
    "fsync" {
        syntax: Value("WHEN"),
        help: "When to sync writes to disk: always (before replying), everysec or os [default: everysec]",
        config_get: "appendfsync" => |config, _| match config.fsync {
            Fsync::Os => "no".to_owned(),
            fsync => fsync.name().to_owned(),
        },
    }
    "backup-dir" {
        syntax: Value("DIR"),
        help: "Where one member writes each scheduled backup: s3://BUCKET/PREFIX, or a directory [default: none]",
        combine: |services, given, _| Ok(Services { backups: BackupConfig::new(given)?, ..services }),
    }
    "backup-every" {
        syntax: Value("WHEN"),
        help: "When to take a backup: a duration such as 6h, or a cron expression in UTC such as \"0 3 * * *\"",
        // Parsed with `backup-dir`.
    }
    "backup-keep" {
        syntax: Value("N"),
        help: "Scheduled backups to keep [default: 7]",
        // Parsed with `backup-dir`.
    }
    "io-threads" {
        syntax: Value("N"),
        help: "Threads that read, parse and write for connections; with 0, the data threads do [default: 0]",
        /// Threads that serve connections. With none, the data threads do.
        field: pub io_threads: usize = 0,
        parse: |name, text| number(name, text, 0..=128),
        config_get: "io-threads" => |_, services| services.io_threads.to_string(),
    }
    "threads" {
        syntax: Value("N"),
        help: "Data threads, each with one shard of the store [default: 1]",
    }
    "vnodes" {
        syntax: Value("N"),
        help: "Virtual nodes per unit of weight [default: 128]",
    }
    "weight" {
        syntax: Value("W"),
        help: "Relative share of the ring; 0 makes the node a gateway without data [default: 1]",
    }
    "zone" {
        syntax: Value("ZONE"),
        help: "Failure domain; replicas are spread across zones",
    }
    "heartbeat-interval" {
        syntax: Value("MS"),
        help: "Gossip interval; members are probed at least five times as often [default: 1000]",
    }
    "failure-timeout" {
        syntax: Value("MS"),
        help: "Maximum time before an unresponsive member is marked down [default: 5000]",
    }
    "forget-after" {
        syntax: Value("DURATION"),
        help: "A member down for this long is taken out of the ring; 0 is never [default: 10m]",
    }
    "node-id" {
        syntax: Value("ID"),
        help: "Stable node identity, independent of its address [default: random]",
    }
    "log-format" {
        syntax: Value("FORMAT"),
        help: "text or json; RUST_LOG sets levels [default: text]",
    }
    "password-file" {
        syntax: Value("FILE"),
        help: "File with the password of the admin user `default`; enables authentication",
    }
    "previous-password-file" {
        syntax: Value("FILE"),
        help: "File with a second password of `default`, accepted while the file exists",
        /// The file that has the second password during a rotation.
        #[doc(hidden)]
        field: pub previous_password_file: Option<PathBuf> = None,
        parse: |name, text| path(name, text).map(Some),
    }
    "users-file" {
        syntax: Value("FILE"),
        help: "File of users, password hashes and permissions (see `trellis-cli user`); enables authentication",
    }
    "tls-cert" {
        syntax: Value("FILE"),
        help: "Certificate in PEM; enables TLS on all ports",
    }
    "tls-key" {
        syntax: Value("FILE"),
        help: "Private key for --tls-cert, in PEM",
    }
    "tls-ca" {
        syntax: Value("FILE"),
        help: "CA certificate in PEM, for mutual TLS between members and for client certificates",
    }
    "tls-min-version" {
        syntax: Value("VERSION"),
        help: "The oldest TLS version that clients may use: 1.2 or 1.3 [default: 1.3]",
        /// Clients may use TLS 1.2 as well as 1.3.
        field: pub accepts_tls_1_2: bool = false,
        parse: |name, text| match text {
            "1.2" => Ok(true),
            "1.3" => Ok(false),
            _ => Err(bad(name, text, "1.2 or 1.3")),
        },
    }
    "cluster-key-file" {
        syntax: Value("FILE"),
        help: "File with the key shared by all members: a line of at least 32 random characters [default: derived from \
               the password, if set]",
    }
    "insecure" {
        syntax: Switch,
        help: "Accept unencrypted connections from other machines, even if TLS is configured",
    }
}

/// The rows in the order of validation, which decides the error that a user sees first. `mode` must follow
/// `require-join`, which it overrides, and `sentinel-port` the ports that it checks. Unlisted rows come last, so of new
/// settings only a port needs an entry here.
pub(super) fn in_validation_order() -> Vec<&'static Setting> {
    #[rustfmt::skip]
    const FIRST: &[&str] = &[
        "grpc-port", "replica-port", "sentinel-port", "cluster-commands", "require-join", "outbound-only", "read-from",
        "pipeline-order", "memcached-cas-bits", "script-time-limit", "max-round-trip", "replica-read-only",
        "strong-reads", "tls-min-version", "io-threads", "allow-copied-data-dir", "previous-password-file",
        "backup-dir", "mode", "webhook-allow",
    ];
    starting_with(FIRST)
}

/// The rows in the order in which the error for an unknown file key lists them. A new row needs no entry here.
pub(super) fn in_file_order() -> Vec<&'static Setting> {
    #[rustfmt::skip]
    const NEXT: &[&str] = &[
        "mode", "grpc-port", "sentinel-port", "sentinel-name", "sentinel-auth", "replica-port", "cluster-commands",
        "require-join", "allow-copied-data-dir", "read-from", "pipeline-order", "replica-read-only", "strong-reads",
        "tls-min-version", "memcached-cas-bits", "script-time-limit", "outbound-only", "max-round-trip",
        "previous-password-file", "backup-dir", "backup-every", "backup-keep", "io-threads", "webhook-allow",
    ];
    starting_with(&[Settings::NAMES, NEXT].concat())
}

/// The rows with these names, followed by all others.
fn starting_with(names: &[&str]) -> Vec<&'static Setting> {
    let first = names.iter().map(|name| Setting::named(name).expect("every listed setting has a row"));
    let others = SETTINGS.iter().filter(|setting| !names.contains(&setting.name));
    first.chain(others).collect()
}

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
