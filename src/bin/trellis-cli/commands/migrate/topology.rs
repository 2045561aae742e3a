//! Finds the servers that hold the source's data, and checks that they still do after the copy.

use std::collections::BTreeMap;

use trellis::client::Value;

use super::source::Source;
use crate::connection::errors::{Reason, has_reason};
use crate::connection::resp::{args, strings, text};
use crate::failure::Failure;

/// A replica that has heard nothing for this long has lost its primary, which sends a ping every 10 s by default.
const SILENCE_SECONDS_MAX: u64 = 15;
const SLOTS_MOVED: &str = "the source moves slots between its shards; migrate again when resharding has ended";

/// The primaries of a Redis Cluster: the address and the slots of each.
pub(super) type Shards = BTreeMap<String, String>;

fn failure<T>(reason: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Request(reason.into()))
}

fn address(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Parses a line of `CLUSTER NODES`. Returns `None` unless it describes a primary with slots.
fn parse_shard(line: &str, asked: &str, uses_tls: bool) -> Option<(String, String)> {
    let words: Vec<&str> = line.split(' ').collect();
    let [_, endpoint, flags, _, _, _, _, _, slots @ ..] = &words[..] else { return None };
    let (ip, port) = endpoint.split(['@', ',']).next()?.rsplit_once(':')?;
    // A certificate names the host, if the cluster announces one.
    let host = endpoint.split(',').nth(1).filter(|name| uses_tls && !name.is_empty()).unwrap_or(ip);

    let has_flag = |flag| flags.split(',').any(|given| given == flag);
    let server = if has_flag("myself") { asked.to_owned() } else { address(host, port) };
    (has_flag("master") && !slots.is_empty()).then(|| (server, slots.join(" ")))
}

impl Source {
    /// Returns the address of the master if this server is a Sentinel.
    pub(super) async fn sentinel_master(&mut self, wanted: Option<&str>) -> Result<Option<String>, Failure> {
        let Value::Array(masters) = self.ask(args!["SENTINEL", "MASTERS"]).await? else {
            return match (wanted, self.field("server", "redis_mode").await?.as_deref()) {
                (_, Some("sentinel")) => {
                    failure("the source is a Sentinel, and this user may not run SENTINEL MASTERS")
                }
                (Some(_), _) => failure("--source-master needs the address of a Sentinel"),
                (None, _) => Ok(None),
            };
        };

        let describe = |master: Value| {
            let words: Vec<String> = strings(master).iter().map(|word| word.escape_ascii().to_string()).collect();
            let field = |name: &str| Some(words.chunks_exact(2).find(|pair| pair[0] == name)?[1].clone());
            Some((field("name")?, address(&field("ip")?, &field("port")?)))
        };
        let mut masters: BTreeMap<String, String> = masters.into_iter().filter_map(describe).collect();
        let names = masters.keys().cloned().collect::<Vec<_>>().join(", ");

        match wanted.or((masters.len() == 1).then_some(&names)).and_then(|name| masters.remove(name)) {
            None if masters.is_empty() => failure("the source is a Sentinel that monitors no master"),
            None => failure(format!("the source is a Sentinel; give --source-master with one of: {names}")),
            master => Ok(master),
        }
    }

    /// Returns `None` unless this server is part of a Redis Cluster. Fails if one of its slots is moving.
    pub(super) async fn shards(&mut self) -> Result<Option<Shards>, Failure> {
        // Only a Redis Cluster refuses this with that reason. Trellis also answers `CLUSTER NODES`.
        let is_cluster = has_reason(&self.ask(args!["SELECT", "1"]).await?, Reason::ClusterMode)
            || self.field("cluster", "cluster_enabled").await?.as_deref() == Some("1")
                && self.field("server", "trellis_version").await?.is_none();
        if !is_cluster {
            return Ok(None);
        }

        let nodes = match self.ask(args!["CLUSTER", "NODES"]).await? {
            refusal @ Value::Error(_) => return Err(self.refusal(&refusal)),
            nodes => text(&nodes),
        };

        let asked = &self.endpoint.server;
        let uses_tls = self.endpoint.host_tls.is_some();
        let shards: Shards = nodes.lines().filter_map(|line| parse_shard(line, asked, uses_tls)).collect();
        if nodes.contains("->-") || nodes.contains("-<-") { failure(SLOTS_MOVED) } else { Ok(Some(shards)) }
    }

    /// Fails if this server's slots are not those of `before`, which [`Self::shards`] returned earlier.
    pub(super) async fn check_slots(&mut self, before: &Option<Shards>) -> Result<(), Failure> {
        let slots = |shards: &Option<Shards>| {
            let mut slots: Vec<_> = shards.iter().flat_map(Shards::values).cloned().collect();
            slots.sort();
            slots
        };
        if slots(&self.shards().await?) == slots(before) { Ok(()) } else { failure(SLOTS_MOVED) }
    }

    /// Fails if this server is a replica that does not receive its primary's writes.
    pub(super) async fn check_link(&mut self) -> Result<(), Failure> {
        let is_down = match (self.info("replication").await?, self.ask(args!["ROLE"]).await?) {
            (Some(info), _) => {
                let silence = info.get("master_last_io_seconds_ago").and_then(|seconds| seconds.parse().ok());
                info.get("master_link_status").is_some_and(|status| status != "up")
                    || silence > Some(SILENCE_SECONDS_MAX)
            }
            (None, Value::Array(role)) => matches!(&role[..], [_, _, _, state, _] if text(state) != "connected"),
            (None, _) => false,
        };

        let server = &self.endpoint.server;
        let reason = format!("{server} is a replica that has lost its primary (NOMASTERLINK), and may lack writes");
        if is_down { Err(Failure::Unreachable(reason)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_primaries_with_slots_are_shards() {
        let shard =
            |line: &str, uses_tls| parse_shard(line, "asked:1", uses_tls).map(|(a, slots)| format!("{a} {slots}"));
        let line = "a1 ::1:7000@17000,one.example,shard-id=x master - 0 1 2 connected 0-9 12";
        assert_eq!(shard(line, false).unwrap(), "[::1]:7000 0-9 12");
        assert_eq!(shard(line, true).unwrap(), "one.example:7000 0-9 12");
        assert_eq!(shard("a1 :7000@17000 myself,master - 0 1 2 connected 5", false).unwrap(), "asked:1 5");
        assert_eq!(shard("a1 10.0.0.1:7000@17000 master - 0 1 2 connected", false), None);
        assert_eq!(shard("a1 10.0.0.1:7000@17000 slave b2 0 1 2 connected", false), None);
    }
}
