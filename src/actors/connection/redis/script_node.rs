//! Answers `INFO` in scripts, and passes their calls to this node's monitors.

use std::sync::{Arc, Weak};

use crate::actors::connection::NodeServices;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::process;
use crate::actors::runtime::settings::RuntimeSettings;
use crate::actors::runtime::view::SharedView;
use crate::cluster::view::{Liveness, View};
use crate::commands::session::info::{self, Details, InfoFacts, Sections};
use crate::script::timer::Node;

struct ScriptNode {
    node_id: String,
    run_id: String,
    port: u16,
    clock: Clock,
    view: SharedView,
    /// The settings own this value.
    live: Weak<RuntimeSettings>,
    services: Weak<NodeServices>,
}

impl std::fmt::Debug for ScriptNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.node_id)
    }
}

pub(in crate::actors::connection) fn install(handles: &Handles) {
    let node = ScriptNode {
        node_id: handles.identity.node.to_string(),
        run_id: super::statistics::run_id(handles),
        port: handles.settings.port,
        clock: handles.clock,
        view: handles.view.clone(),
        live: Arc::downgrade(&handles.live),
        services: Arc::downgrade(handles.services()),
    };
    // Every arbiter calls this with the same handles.
    let _ = handles.live.scripts.node.set(Box::new(node));
}

/// The fields of `INFO` that need no answer from an actor.
pub(crate) fn local_facts(clock: Clock, view: &View, live: &RuntimeSettings) -> InfoFacts {
    let process = process::usage();
    InfoFacts {
        trellis_version: env!("CARGO_PKG_VERSION").into(),
        trellis_members_alive: view.peers().filter(|(_, peer)| peer.liveness == Liveness::Alive).count() as u64,
        trellis_ring_epoch: view.epoch,
        os: std::env::consts::OS.into(),
        process_id: std::process::id(),
        server_time_us: clock.wall_us(),
        used_memory_rss: process.resident_bytes,
        used_memory_rss_peak: process.resident_bytes_max,
        total_system_memory: process.system_bytes,
        maxmemory: live.memory_bytes_max(),
        maxmemory_policy: live.effective_policy().redis_name(),
        used_cpu_sys: process.cpu_system_s,
        used_cpu_user: process.cpu_user_s,
        ..InfoFacts::default()
    }
}

impl Node for ScriptNode {
    fn info(&self, sections: Sections) -> String {
        let Some(live) = self.live.upgrade() else { return String::new() };
        let view = self.view.load();
        let memory = live.memory.total();
        let facts = InfoFacts {
            trellis_node_id: self.node_id.clone(),
            tcp_port: self.port,
            uptime_s: self.clock.uptime().as_secs(),
            used_memory: memory.bytes as u64,
            ..local_facts(self.clock, &view, &live)
        };
        let details = Details {
            run_id: self.run_id.clone(),
            peak_bytes: live.memory.update_peak(memory.bytes) as u64,
            overhead_bytes: (memory.tombstones + memory.raft_logs) as u64,
            role: self.services.upgrade().map(|services| services.sentinel.master_role(&view)).unwrap_or_default(),
            ..Details::default()
        };
        info::render_all(&facts, &details, sections.among(&["server", "memory", "replication", "cpu", "cluster"]))
    }

    fn show_calls(&self, lines: &[u8]) {
        if let Some(services) = self.services.upgrade() {
            for line in String::from_utf8_lossy(lines).lines() {
                services.monitors.post(self.clock.wall_us(), line);
            }
        }
    }
}
