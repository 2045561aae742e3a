//! Tells which keys are causal, and so may have several values.

use serde::Deserialize;

use trellis::base::database::split;
use trellis::client::keyspace::{Keyspace, Mode};

use crate::connection::cluster::Cluster;
use crate::failure::Failure;

/// The keys of a cluster's causal keyspaces.
pub(crate) struct CausalKeys(Vec<Keyspace>);

impl CausalKeys {
    pub(crate) async fn load(cluster: &Cluster) -> Result<Self, Failure> {
        let (_, page) = cluster.page(b"v1/keyspaces").await?;
        let rules = Option::deserialize(&page["keyspaces"])
            .map_err(|error| Failure::Request(format!("unreadable keyspace: {error}")))?;
        Ok(Self(rules.unwrap_or_default()))
    }

    pub(crate) fn contains(&self, stored: &[u8]) -> bool {
        let (database, key) = split(stored);
        let matching =
            self.0.iter().filter(|rule| rule.database == database && key.starts_with(rule.prefix.as_bytes()));
        matching.max_by_key(|rule| rule.prefix.len()).is_some_and(|rule| rule.mode == Mode::Causal)
    }
}
