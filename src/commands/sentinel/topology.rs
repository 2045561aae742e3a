//! The cluster as Sentinel clients see it: the replies that describe it, and the events that announce its changes.
//! Field names, their order and the event formats are those of Redis 7.4.

use super::{Facts, text};
use crate::protocol::resp::value::Value;

/// A member's main port or Sentinel port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    /// The member's ID in `CLUSTER NODES`.
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Clients may connect to it.
    pub(crate) is_up: bool,
}

/// The roles that one node assigns to the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topology {
    pub(crate) my_id: String,
    pub(crate) master: Instance,
    /// When the master became ready, in Unix milliseconds, or 0.
    pub(crate) epoch: u64,
    pub(crate) replicas: Vec<Instance>,
    /// Excludes this node.
    pub(crate) sentinels: Vec<Instance>,
}

impl Instance {
    pub(crate) fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }

    fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// The fields that all roles have, followed by `own`. Those about Redis Sentinel's pings are always 0.
    fn state(&self, name: &str, role: &str, facts: &Facts<'_>, own: &[(&'static str, &str)]) -> Value {
        let flags = match (self.is_up, role) {
            (true, _) => role.to_owned(),
            (false, "master") => "s_down,o_down,master,disconnected".to_owned(),
            (false, _) => format!("s_down,{role},disconnected"),
        };

        let common = [
            ("name", name),
            ("ip", &self.host),
            ("port", &self.port.to_string()),
            ("runid", &self.id),
            ("flags", &flags),
            ("link-pending-commands", "0"),
            ("link-refcount", "1"),
            ("last-ping-sent", "0"),
            ("last-ok-ping-reply", "0"),
            ("last-ping-reply", "0"),
            ("down-after-milliseconds", &facts.failure_timeout_ms.to_string()),
        ];

        // rueidis recognises a failed replica only by this field.
        let (before, after) = common.split_at(common.len() - 1);
        let down_time = (!self.is_up).then_some(("s-down-time", "0"));
        Value::Map(
            before
                .iter()
                .chain(&down_time)
                .chain(after)
                .chain(own)
                .map(|(field, value)| (Value::bulk(field), text(value)))
                .collect(),
        )
    }
}

impl Topology {
    /// `SENTINEL MASTER`. The quorum is 1, because each node replaces a master without a vote.
    pub(super) fn master_state(&self, name: &str, facts: &Facts<'_>) -> Value {
        let own = [
            ("info-refresh", "0"),
            ("role-reported", "master"),
            ("role-reported-time", "0"),
            ("config-epoch", &self.epoch.to_string()),
            ("num-slaves", &self.replicas.len().to_string()),
            ("num-other-sentinels", &self.sentinels.len().to_string()),
            ("quorum", "1"),
            ("failover-timeout", &facts.failure_timeout_ms.to_string()),
            ("parallel-syncs", "1"),
        ];
        self.master.state(name, "master", facts, &own)
    }

    /// `SENTINEL REPLICAS`.
    pub(super) fn replica_states(&self, facts: &Facts<'_>) -> Value {
        let state = |replica: &Instance| {
            let own = [
                ("info-refresh", "0"),
                ("role-reported", "slave"),
                ("role-reported-time", "0"),
                ("master-link-down-time", "0"),
                ("master-link-status", if replica.is_up { "ok" } else { "err" }),
                ("master-host", &self.master.host),
                ("master-port", &self.master.port.to_string()),
                ("slave-priority", "100"),
                ("slave-repl-offset", "0"),
                ("replica-announced", "1"),
            ];
            replica.state(&replica.address(), "slave", facts, &own)
        };
        Value::Array(self.replicas.iter().map(state).collect())
    }

    /// `SENTINEL SENTINELS`.
    pub(super) fn sentinel_states(&self, facts: &Facts<'_>) -> Value {
        let own = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
        Value::Array(self.sentinels.iter().map(|it| it.state(&it.id, "sentinel", facts, &own)).collect())
    }

    /// `SENTINEL CKQUORUM`.
    pub(super) fn check_quorum(&self) -> Value {
        let usable = 1 + self.sentinels.iter().filter(|sentinel| sentinel.is_up).count();
        if !self.master.is_up {
            return Value::error(format!("NOQUORUM {usable} usable Sentinels. No member that can serve is known"));
        }
        Value::Simple(format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached").into())
    }

    /// `INFO sentinel`.
    pub(super) fn info_section(&self, names: &[String]) -> String {
        let mut section = format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\n\
             sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n",
            names.len()
        );
        let Instance { host, port, is_up, .. } = &self.master;
        let status = if *is_up { "ok" } else { "odown" };
        let replicas = self.replicas.len();
        let sentinels = self.sentinels.len() + 1;
        for (index, name) in names.iter().enumerate() {
            section += &format!("master{index}:name={name},status={status},address={host}:{port},");
            section += &format!("slaves={replicas},sentinels={sentinels}\r\n");
        }
        section
    }

    /// The channel and message of each event since `old`. node-redis notices a switch only by the events about
    /// replicas that follow it.
    pub(crate) fn events_since(&self, old: &Self, name: &str) -> Vec<(&'static str, String)> {
        let mut events = Vec::new();
        let master = format!("{} {}", self.master.host, self.master.port);
        if !self.master.has_address_of(&old.master) {
            events.push(("+switch-master", format!("{name} {} {} {master}", old.master.host, old.master.port)));
        }

        for (added, now, before) in
            [("+slave", &self.replicas, &old.replicas), ("+sentinel", &self.sentinels, &old.sentinels)]
        {
            for instance in now {
                let was_up = before.iter().find(|known| known.has_address_of(instance)).map(|known| known.is_up);
                let mut publish = |channel| {
                    let label = if added == "+slave" { instance.address() } else { instance.id.clone() };
                    let role = &added[1..];
                    let host = &instance.host;
                    let port = instance.port;
                    events.push((channel, format!("{role} {label} {host} {port} @ {name} {master}")));
                };
                if was_up.is_none() {
                    publish(added);
                }
                if instance.is_up != was_up.unwrap_or(true) {
                    publish(if instance.is_up { "-sdown" } else { "+sdown" });
                }
            }
        }
        events
    }
}
