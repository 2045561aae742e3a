//! The settings that `CONFIG SET` can change, and where the value of each comes from.

use crate::commands::session::settings::parse;

pub(crate) const POLICY: &str = "maxmemory-policy";
pub(crate) const EVENTS: &str = "notify-keyspace-events";
pub(crate) const MEMORY: &str = "maxmemory";

/// Returns true if `CONFIG SET` changes this setting on all members.
pub(crate) fn is_cluster_wide(name: &str, is_strong: bool) -> bool {
    name == POLICY || name == EVENTS || name == MEMORY && is_strong
}

/// A setting. Its values are in the form that `CONFIG SET` accepts, except for the policy `disk`.
#[derive(Debug)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    /// The value at startup, and whether the user has chosen it.
    pub(crate) own: String,
    pub(crate) is_configured: bool,
    /// The value in the catalog.
    pub(crate) cluster: Option<String>,
    /// The value that `CONFIG SET` has given only this node.
    pub(crate) node: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Default,
    Configuration,
    Cluster,
    Node,
}

impl Source {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Configuration => "configuration",
            Self::Cluster => "cluster",
            Self::Node => "node",
        }
    }
}

impl Setting {
    /// The value in effect. `--eviction disk` always stays, because any other policy would lose or refuse data.
    pub(crate) fn current(&self) -> (&str, Source) {
        match (&self.node, &self.cluster) {
            _ if self.own == "disk" => (&self.own, Source::Configuration),
            (Some(value), _) => (value, Source::Node),
            (_, Some(value)) => (value, Source::Cluster),
            _ => (&self.own, if self.is_configured { Source::Configuration } else { Source::Default }),
        }
    }

    /// Adopts the catalog's value. A new one is later than this node's, and replaces it. Returns true if it is new.
    pub(crate) fn follow(&mut self, cluster: Option<String>) -> bool {
        let is_new = self.cluster != cluster;
        if is_new {
            self.cluster = cluster;
            self.node = None;
        }
        is_new
    }

    pub(crate) fn problem(&self, is_strong: bool) -> Option<String> {
        let name = self.name;
        let release = if self.name == MEMORY { "0.5.0" } else { "0.4.0" };
        (is_cluster_wide(name, is_strong) && self.current().1 == Source::Node && self.node != self.cluster).then(|| {
            format!(
                "CONFIG SET changed {name} only on this node, because it needs a majority and release {release} on every \
                 member: repeat it, or run `trellis-cli settings reset {name}`"
            )
        })
    }

    /// Returns a warning if the cluster's memory limit replaces a different one that this member was given.
    pub(crate) fn warning(&self, member: &str) -> Option<String> {
        let (value, source) = self.current();
        let own = &self.own;
        let differs = || parse(MEMORY, value.as_bytes()) != parse(MEMORY, own.as_bytes());
        (self.name == MEMORY && source == Source::Cluster && self.is_configured && differs()).then(|| {
            format!(
                "CONFIG SET maxmemory {value} overrides the max-memory of {member}, which is {own}: change its \
                 configuration, or run `trellis-cli settings reset maxmemory`"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(own: &str) -> Setting {
        Setting { name: POLICY, own: own.into(), is_configured: true, cluster: None, node: None }
    }

    #[test]
    fn a_value_of_this_node_lasts_until_the_cluster_gets_another() {
        let mut setting = policy("allkeys-lru");
        setting.follow(Some("noeviction".into()));
        setting.node = Some("allkeys-lfu".into());
        setting.follow(Some("noeviction".into()));
        assert_eq!(setting.current(), ("allkeys-lfu", Source::Node));
        assert!(setting.problem(false).is_some());
        setting.follow(Some("volatile-ttl".into()));
        assert_eq!((setting.current(), setting.problem(false)), (("volatile-ttl", Source::Cluster), None));
        setting.follow(None);
        assert_eq!(setting.current(), ("allkeys-lru", Source::Configuration));
    }

    #[test]
    fn nothing_overrides_offloading() {
        let setting =
            Setting { cluster: Some("allkeys-lru".into()), node: Some("noeviction".into()), ..policy("disk") };
        assert_eq!((setting.current(), setting.problem(false)), (("disk", Source::Configuration), None));
    }
}
