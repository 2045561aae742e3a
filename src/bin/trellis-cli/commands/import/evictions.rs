//! Detects that the cluster evicts keys during a copy, which no reply reveals.

use std::collections::BTreeMap;

use crate::connection::cluster::Cluster;
use crate::connection::resp::{Endpoint, args, info_fields};
use crate::output::progress::Progress;

/// The eviction counter of each node that reports one to this user.
pub(crate) struct Evictions(BTreeMap<String, u64>);

impl Evictions {
    pub(crate) async fn read(cluster: &Cluster) -> Self {
        let mut servers = cluster.client.members();
        let mut counts = BTreeMap::new();
        if servers.is_empty() {
            servers.push(cluster.server.clone());
        }

        for server in servers {
            let endpoint = Endpoint { server: server.clone(), ..cluster.endpoint.clone() };
            let info = async { endpoint.connect().await?.call(args!["INFO", "stats"]).await }.await;
            let count = info.ok().and_then(|info| info_fields(&info).get("evicted_keys")?.parse().ok());
            if let Some(count) = count {
                counts.insert(server, count);
            }
        }
        Self(counts)
    }

    /// Counts a failure for each node that has evicted keys since [`Self::read`].
    pub(crate) async fn report(self, cluster: &Cluster, progress: &mut Progress) {
        for (server, count) in Self::read(cluster).await.0 {
            if let evicted @ 1.. = count.saturating_sub(*self.0.get(&server).unwrap_or(&count)) {
                progress.lose(&format!("{evicted} keys on {server}"), "evicted during the copy; raise --max-memory");
            }
        }
    }
}
