//! Unparsed settings, with one field per option. The command line, environment and file are merged in this form, then
//! validated by [`Config::new`](super::Config::new).

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};

use super::ServiceSettings;

/// A name under `[commands]`. A setting that follows that header would silently become a command.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CommandName(String);

impl<'de> Deserialize<'de> for CommandName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        // A command could be named `mode` before that was a setting.
        if name != "mode" && NAMES.contains(&name.replace('_', "-").as_str()) {
            return Err(Error::custom(format!("`{name}` is a setting, not a command: move it above [commands]")));
        }
        Ok(Self(name))
    }
}

/// A `[[keyspace]]` table. Its other fields are those of the HTTP API.
#[derive(Deserialize)]
struct KeyspaceTable {
    name: String,
    #[serde(flatten)]
    fields: serde_json::Map<String, serde_json::Value>,
}

/// The `[[keyspace]]` tables, as names and JSON.
struct Keyspaces(Vec<(String, String)>);

impl<'de> Deserialize<'de> for Keyspaces {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let tables = Vec::<KeyspaceTable>::deserialize(deserializer)?;
        // `consistency` and `mode` are both settings and fields.
        let is_setting = |name: &&String| {
            !matches!(name.as_str(), "consistency" | "mode") && NAMES.contains(&name.replace('_', "-").as_str())
        };
        match tables.iter().flat_map(|table| table.fields.keys()).find(is_setting) {
            Some(name) => Err(Error::custom(format!("`{name}` is a setting of the node: move it above [[keyspace]]"))),
            None => Ok(Self(tables.into_iter().map(KeyspaceTable::into_json).collect())),
        }
    }
}

impl KeyspaceTable {
    fn into_json(self) -> (String, String) {
        (self.name, serde_json::Value::Object(self.fields).to_string())
    }
}

macro_rules! settings {
    ($($(#[$doc:meta])* $field:ident => $name:literal,)*) => {
        /// Unparsed settings. A field that is `None` takes its default.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub struct Settings {
            $(
                $(#[$doc])*
                #[serde(default, deserialize_with = "scalar")]
                pub $field: Option<String>,
            )*
            /// Members to join through, `host:port`.
            #[serde(default)]
            pub seeds: Option<Vec<String>>,
        }

        /// The names of the file's settings, followed by those of its two tables.
        const KEYS: &[&str] = &[
            $($name,)*
            "seeds", "mode", "grpc-port", "sentinel-port", "sentinel-name", "sentinel-auth", "replica-port",
            "cluster-commands", "require-join", "allow-copied-data-dir", "read-from", "pipeline-order",
            "replica-read-only", "strong-reads", "tls-min-version", "memcached-cas-bits",
            "script-time-limit", "outbound-only", "max-round-trip", "previous-password-file", "backup-dir",
            "backup-every", "backup-keep", "io-threads", "webhook-allow", "commands", "keyspace",
        ];

        impl FileSettings {
            /// The field of a setting that has one value.
            fn scalar_mut(&mut self, name: &str) -> Option<&mut Option<String>> {
                let services = &mut self.services;
                Some(match name {
                    $($name => &mut self.settings.$field,)*
                    "mode" => &mut services.mode,
                    "grpc-port" => &mut services.grpc_port,
                    "sentinel-port" => &mut services.sentinel.port,
                    "sentinel-auth" => &mut services.sentinel.auth,
                    "replica-port" => &mut services.replica_port,
                    "replica-read-only" => &mut services.replica_read_only,
                    "strong-reads" => &mut services.strong_reads,
                    "tls-min-version" => &mut services.tls_min_version,
                    "cluster-commands" => &mut services.cluster_commands,
                    "io-threads" => &mut services.io_threads,
                    "require-join" => &mut services.require_join,
                    "allow-copied-data-dir" => &mut services.allow_copied_data_dir,
                    "read-from" => &mut services.read_from,
                    "pipeline-order" => &mut services.pipeline_order,
                    "memcached-cas-bits" => &mut services.memcached_cas_bits,
                    "script-time-limit" => &mut services.script_time_limit,
                    "outbound-only" => &mut services.outbound_only,
                    "max-round-trip" => &mut services.max_round_trip,
                    "previous-password-file" => &mut services.previous_password_file,
                    "backup-dir" => &mut services.backups.dir,
                    "backup-every" => &mut services.backups.every,
                    "backup-keep" => &mut services.backups.keep,
                    _ => return None,
                })
            }
        }

        impl Settings {
            /// The names of all settings, in declaration order.
            pub const NAMES: &[&str] = &[$($name,)* "seeds"];

            /// Fills unset fields from `lower`.
            pub fn over(self, lower: Self) -> Self {
                Self { $($field: self.$field.or(lower.$field),)* seeds: self.seeds.or(lower.seeds) }
            }

            /// Returns the name and value of each field that is set, except `seeds`, in declaration order.
            pub fn given(&self) -> impl Iterator<Item = (&'static str, &str)> {
                [$(($name, self.$field.as_deref()),)*].into_iter().filter_map(|(name, text)| Some((name, text?)))
            }
        }
    };
}

settings! {
    /// Main port; 0 takes a free one.
    port => "port",
    /// Address to bind.
    host => "host",
    /// Advertised address, `host[:port]`.
    advertise => "advertise",
    /// Admin port; 0 is off.
    admin_port => "admin-port",
    /// Memcached port.
    memcached_port => "memcached-port",
    /// Maximum memcached item size.
    memcached_max_item_size => "memcached-max-item-size",
    /// Cluster name.
    cluster_name => "cluster-name",
    /// Unix socket.
    unix => "unix",
    /// Copies, or `all`.
    replication_factor => "replication-factor",
    /// Default consistency level.
    consistency => "consistency",
    /// Memory limit of the store.
    max_memory => "max-memory",
    /// `lru`, `lfu`, `none` or `disk`.
    eviction => "eviction",
    /// Memory limit for hints.
    max_hints => "max-hints",
    /// Maximum value size.
    max_value_size => "max-value-size",
    /// Maximum client connections.
    max_connections => "max-connections",
    /// Client idle timeout.
    client_timeout => "client-timeout",
    /// Enabled keyspace event classes.
    notify_keyspace_events => "notify-keyspace-events",
    /// Data directory.
    data_dir => "data-dir",
    /// When data reaches the disk.
    fsync => "fsync",
    /// Data threads.
    threads => "threads",
    /// Virtual nodes per unit of weight.
    vnodes => "vnodes",
    /// Share of the ring.
    weight => "weight",
    /// Failure domain.
    zone => "zone",
    /// Gossip probe period.
    heartbeat_interval => "heartbeat-interval",
    /// Time before an unresponsive member is marked down.
    failure_timeout => "failure-timeout",
    /// Time before a down member is removed from the ring.
    forget_after => "forget-after",
    /// Identity.
    node_id => "node-id",
    /// `text` or `json`.
    log_format => "log-format",
    /// Path of the default user's password file.
    password_file => "password-file",
    /// Path of the users file.
    users_file => "users-file",
    /// Path of the certificate.
    tls_cert => "tls-cert",
    /// Path of the private key.
    tls_key => "tls-key",
    /// Path of the CA certificates.
    tls_ca => "tls-ca",
    /// Path of the cluster key file.
    cluster_key_file => "cluster-key-file",
    /// Accept unencrypted connections from other machines.
    insecure => "insecure",
}

/// The names of the file's settings.
const NAMES: &[&str] = KEYS.split_at(KEYS.len() - 2).0;

/// The configuration file. Serde's `flatten` would lose the line numbers of errors, and a derived deserializer for this
/// many fields takes 250 kB of unoptimised code.
#[derive(Default)]
pub(crate) struct FileSettings {
    settings: Settings,
    services: ServiceSettings,
}

impl FileSettings {
    pub(crate) fn split(self) -> (Settings, ServiceSettings) {
        (self.settings, self.services)
    }
}

/// One of [`KEYS`]. An unknown key fails here, so that the error has its line number.
struct Key(String);

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        if KEYS.contains(&name.as_str()) { Ok(Self(name)) } else { Err(Error::unknown_field(&name, KEYS)) }
    }
}

impl<'de> Deserialize<'de> for FileSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for FileSettings {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table of settings")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(Key(name)) = map.next_key()? {
            match name.as_str() {
                "seeds" => self.settings.seeds = map.next_value()?,
                "sentinel-name" => self.services.sentinel.names = Some(map.next_value::<List>()?.into_vec()),
                "webhook-allow" => self.services.webhook_allow = Some(map.next_value::<List>()?.into_vec()),
                "keyspace" => self.services.keyspaces = map.next_value::<Keyspaces>()?.0,
                "commands" => {
                    let commands: BTreeMap<CommandName, Vec<String>> = map.next_value()?;
                    self.services.commands = commands.into_iter().map(|(name, argv)| (name.0, argv)).collect();
                }
                name => *self.scalar_mut(name).expect("every other key has one value") = map.next_value::<Scalar>()?.0,
            }
        }
        Ok(self)
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or an array of strings")]
enum List {
    One(String),
    Many(Vec<String>),
}

impl List {
    fn into_vec(self) -> Vec<String> {
        match self {
            Self::One(text) => vec![text],
            Self::Many(texts) => texts,
        }
    }
}

/// A setting that [`scalar`] deserializes.
#[derive(Deserialize)]
#[serde(transparent)]
struct Scalar(#[serde(deserialize_with = "scalar")] Option<String>);

/// Deserializes a string, integer or boolean as text, so that TOML values need no quotes.
fn scalar<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    struct Text;
    impl Visitor<'_> for Text {
        type Value = String;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string, a whole number or a boolean")
        }
        fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
            Ok(text.to_owned())
        }
        fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
            Ok(number.to_string())
        }
        fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
            Ok(number.to_string())
        }
        fn visit_bool<E: Error>(self, truth: bool) -> Result<String, E> {
            Ok(truth.to_string())
        }
    }
    from.deserialize_any(Text).map(Some)
}
