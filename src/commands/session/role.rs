//! The role that a port reports in `ROLE` and `INFO replication`, in the formats of Redis 7.4. Offsets are always 0.

use crate::commands::sentinel::topology::Instance;
use crate::protocol::resp::value::Value;

pub(crate) const READ_ONLY_REPLICA: &str = "READONLY You can't write against a read only replica.";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// `copies` counts the other live copies of the data, and `replicas` lists those that clients can reach.
    Master {
        copies: usize,
        replicas: Vec<Instance>,
    },
    Replica {
        master: Instance,
        is_read_only: bool,
    },
}

impl Default for Role {
    fn default() -> Self {
        Self::Master { copies: 0, replicas: Vec::new() }
    }
}

impl Role {
    /// The reply to `ROLE`.
    pub(crate) fn reply(&self) -> Value {
        let text = |text: &str| Value::Bulk(text.to_owned().into());
        Value::Array(match self {
            Self::Master { replicas, .. } => {
                let replica = |it: &Instance| Value::Array(vec![text(&it.host), text(&it.port.to_string()), text("0")]);
                vec![text("master"), Value::Int(0), Value::Array(replicas.iter().map(replica).collect())]
            }
            Self::Replica { master: Instance { host, port, is_up, .. }, .. } => {
                let state = if *is_up { "connected" } else { "connect" };
                vec![text("slave"), text(host), Value::Int((*port).into()), text(state), Value::Int(0)]
            }
        })
    }

    /// The first lines of `INFO replication`.
    pub(super) fn info_lines(&self) -> String {
        match self {
            Self::Master { copies, replicas } => {
                let mut lines = format!("role:master\r\nconnected_slaves:{copies}\r\n");
                for (index, Instance { host, port, .. }) in replicas.iter().enumerate() {
                    lines += &format!("slave{index}:ip={host},port={port},state=online,offset=0,lag=0\r\n");
                }
                lines
            }
            Self::Replica { master: Instance { host, port, is_up, .. }, is_read_only } => format!(
                "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:{}\r\n\
                 master_last_io_seconds_ago:0\r\nmaster_sync_in_progress:0\r\nslave_read_repl_offset:0\r\n\
                 slave_repl_offset:0\r\nslave_priority:100\r\nslave_read_only:{}\r\nreplica_announced:1\r\n\
                 connected_slaves:0\r\n",
                if *is_up { "up" } else { "down" },
                u8::from(*is_read_only)
            ),
        }
    }
}
