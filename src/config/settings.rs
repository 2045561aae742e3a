//! The released input of [`Config::new`](super::Config::new). It cannot gain fields: a new setting is a row in
//! `table.rs`.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, Visitor};

use super::Unparsed;

macro_rules! settings {
    ($($(#[$doc:meta])* $field:ident => $name:literal,)*) => {
        /// Unparsed settings. A field that is `None` takes its default.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub struct Settings {
            $(
                $(#[$doc])*
                #[serde(default, deserialize_with = "some_scalar")]
                pub $field: Option<String>,
            )*
            /// Members to join through, `host:port`.
            #[serde(default)]
            pub seeds: Option<Vec<String>>,
        }

        impl Settings {
            /// The names of all settings, in declaration order.
            pub const NAMES: &[&str] = &[$($name,)* "seeds"];

            pub(crate) fn from_unparsed(given: &Unparsed) -> Self {
                Self { $($field: given.text($name),)* seeds: given.list("seeds") }
            }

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

/// A string, integer or boolean as text, so that TOML values need no quotes.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Scalar(#[serde(deserialize_with = "scalar")] pub(super) String);

fn some_scalar<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    scalar(from).map(Some)
}

fn scalar<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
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
    from.deserialize_any(Text)
}
