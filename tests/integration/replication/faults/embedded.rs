//! Nodes that run inside the test process, so that a test can set their clocks and block their disks.

use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::sync::oneshot;
use trellis::actors::connection::handles::Handles;
use trellis::actors::node::{self, World};
use trellis::actors::runtime::clock::Clock;
use trellis::base::limits::OUTBOX_BYTES_MAX;
use trellis::config::Config;
use trellis::net::Net;

use crate::running::{DEADLINE, admit, is_settled, until};

/// A node that keeps its address and data directory across restarts.
pub(super) struct Embedded {
    pub(super) address: String,
    config: Config,
    running: Option<(Handles, oneshot::Sender<()>, JoinHandle<()>)>,
    _directory: TempDir,
}

impl Embedded {
    /// Starts a cluster and waits until it is fully replicated.
    pub(super) fn cluster(count: usize) -> Vec<Self> {
        admit();

        // The nodes log to the captured output of their test. Only the first call has an effect.
        let _ = tracing_subscriber::fmt().with_ansi(false).with_test_writer().try_init();

        let mut nodes: Vec<Self> = Vec::new();
        for _ in 0..count {
            let directory = tempfile::tempdir().expect("a directory");
            let seeds = nodes.iter().map(|node| node.address.clone()).collect();
            let config = Config { seeds, threads: 2, data_dir: Some(directory.path().into()), ..Config::on_port(0) };
            let mut node = Self { address: String::new(), config, running: None, _directory: directory };
            node.start(0);
            nodes.push(node);
        }
        await_replicated(&nodes);
        nodes
    }

    /// Starts the node with a clock that is `ahead_ms` ahead of the wall clock.
    pub(super) fn start(&mut self, ahead_ms: i64) {
        let (config, (started, ready), (stop, stopped)) = (self.config.clone(), channel(), oneshot::channel());
        let world = World {
            net: Net::Os,
            clock: Clock::starting_at(Clock::os().unix_ms().saturating_add_signed(ahead_ms)),
            seed: rand::random(),
            outbox_bytes_max: OUTBOX_BYTES_MAX,
            rounds: true,
            threads: true,
        };
        let thread = std::thread::spawn(move || {
            node::block_on(async {
                let bound = node::bind(&config, world.net).await.expect("a free port");
                let node = node::start(bound, &config, world, None).await.expect("the node starts");
                started.send((node.handles.clone(), node.address)).expect("the test waits");
                let _ = stopped.await;
                let _ = node.stop().await;
            });
        });
        let (handles, address) = ready.recv_timeout(DEADLINE).expect("the node starts");
        (self.address, self.config.port) = (address.to_string(), address.port());
        self.running = Some((handles, stop, thread));
    }

    pub(super) fn stop(&mut self) {
        if let Some((_, stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }

    pub(super) fn handles(&self) -> &Handles {
        &self.running.as_ref().expect("the node runs").0
    }

    pub(super) fn status(&self) -> Json {
        serde_json::from_str(&node::block_on(self.handles().admin(b"v1/status")).1).expect("JSON")
    }

    /// Blocks the log writer's thread, as a hanging system call does, until the result is dropped.
    pub(super) fn hang_disk(&self) -> Sender<()> {
        let (resume, resumed) = channel();
        self.handles().disk.as_ref().expect("a data directory").sync(Box::new(move |_| {
            let _ = resumed.recv();
        }));
        resume
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Waits until the cluster that consists of `nodes` has settled.
pub(super) fn await_replicated(nodes: &[Embedded]) {
    until("a settled cluster", || nodes.iter().all(|node| is_settled(&node.status(), nodes.len())).then_some(()));
}
