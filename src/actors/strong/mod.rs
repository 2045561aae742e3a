//! Runs this node's replicas of the Raft groups behind strong keyspaces. Each replica is a task with a mailbox on one
//! data arbiter. The rules are in `cluster::raft` and `storage::strong`.

mod batch;
mod blocking;
mod client;
mod counts;
mod events;
mod follower_reads;
mod group;
mod health;
mod leased_reads;
mod lifecycle;
pub(crate) mod loading;
#[cfg(target_os = "linux")]
mod log_thread;
mod machine;
mod memory;
mod report;
mod roles;
mod sending;
mod snapshots;
mod state;
mod transfer;
mod writing;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context};
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(crate) use self::client::{CallError, GroupClient};
pub(crate) use self::health::LocalGroup;
use self::state::{Group, Input};
pub(crate) use self::state::{Groups, LocalReport, Running};
use crate::actors::runtime::task::{join_all, spawn};
use crate::actors::runtime::view::ViewChanged;
use crate::actors::runtime::wait::wait_until_async;
use crate::actors::store::shards::remix;
use crate::base::vec_map::VecMap;
use crate::cluster::raft::TICK;
use crate::cluster::raft::placement::wanted_nodes;
use crate::cluster::rules::Stage;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::message::Envelope;
use crate::script::timer;

/// The log size below which a group takes no snapshot.
pub(crate) const COMPACTION_BYTES: u64 = 64 << 20;
/// How long a stopping node tries to transfer its leaderships, and then to sync its logs.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);
const CLOSE_MAX: Duration = Duration::from_millis(500);
const SUPERVISE_EVERY: Duration = Duration::from_secs(1);

impl Groups {
    pub(crate) fn deliver(&self, group: GroupId, envelope: Envelope) {
        self.post(group, Input::Message(envelope));
    }

    /// Transfers this node's leaderships before it stops.
    pub(crate) async fn hand_over(&self) {
        self.running.is_stopping.store(true, Ordering::Relaxed);

        let still_leads = |Group { replica, .. }: &mut Group| {
            replica.begin_stop();
            replica.is_leader() && replica.members().voters.len() > 1
        };
        let transfers = self.hosted().into_iter().map(|group| self.wait_while_leading(group, still_leads));
        if timeout(HAND_OVER_MAX, join_all(transfers)).await.is_err() {
            tracing::warn!("stopping as the leader of a Raft group: no other voter is ready");
        }
    }

    /// Transfers the leadership of a group. Returns false if this node still leads it.
    pub(crate) async fn step_down(&self, group: GroupId) -> bool {
        let still_leads = |Group { replica, .. }: &mut Group| {
            let is_leader = replica.is_leader();
            if is_leader {
                replica.step_down();
            }
            is_leader
        };
        timeout(HAND_OVER_MAX, self.wait_while_leading(group, still_leads)).await.is_ok()
    }

    async fn wait_while_leading(&self, group: GroupId, still_leads: fn(&mut Group) -> bool) {
        wait_until_async(TICK, &|| Box::pin(async { self.with(group, still_leads).await != Some(true) })).await;
    }

    /// Makes every replica on this node replace its log with a snapshot.
    pub(crate) fn request_snapshots(&self) {
        for group in self.hosted() {
            self.post(group, Input::Visit(Box::new(|group| group.replica.request_snapshot())));
        }
    }

    /// Stops the replicas and syncs their logs.
    pub(crate) async fn close(&self) {
        // A script on another thread would keep its arbiter from stopping.
        self.settings.scripts.kill(timer::Kind::Script);
        self.settings.scripts.kill(timer::Kind::Function);

        let mailboxes = self.running.mailboxes.load_full();
        let mut closing = Vec::new();
        for mailbox in mailboxes.values() {
            if mailbox.send(Input::Close).is_ok() {
                closing.push(mailbox.closed());
            }
        }

        if timeout(CLOSE_MAX, join_all(closing)).await.is_err() {
            tracing::warn!("final sync of the Raft logs timed out");
        }
    }
}

/// Starts a replica for each group that has files on this node or that the ring places on it.
pub(crate) struct Supervisor {
    pub(crate) groups: Arc<Groups>,
    /// Groups found on disk and not yet started.
    pub(crate) stored: Vec<GroupId>,
    pub(crate) seed: u64,
}

impl Supervisor {
    fn start_missing(&mut self) {
        let groups = &self.groups;
        let view = self.groups.view.load();
        let Some(files) = &groups.files else { return };
        if groups.running.is_stopping.load(Ordering::Relaxed) {
            return;
        }

        let mut mailboxes = VecMap::clone(&groups.running.mailboxes.load());
        mailboxes.retain(|_, mailbox| !mailbox.is_closed());
        let placed = view
            .keyspaces
            .groups()
            .filter(|id| !mailboxes.contains_key(id) && wanted_nodes(&view, *id).contains(&groups.node));
        let missing: BTreeSet<_> = placed.chain(self.stored.drain(..)).collect();

        for id in missing {
            let (mailbox, inbox) = mpsc::unbounded_channel();
            mailboxes.insert(id, mailbox);

            self.seed = remix(self.seed);
            let shared = groups.clone();
            let files = files.clone();
            let seed = self.seed;
            let was_active = view.rules.stage(id.keyspace) == Some(Stage::Active);
            let start = move || drop(spawn(lifecycle::run(shared, id, files, seed, was_active, inbox)));
            match groups.arbiters.get(id.spread(groups.arbiters.len())) {
                Some(arbiter) => _ = arbiter.spawn_fn(start),
                None => start(),
            }
        }

        groups.running.mailboxes.store(Arc::new(mailboxes));
        groups.running.has_started.store(true, Ordering::Release);
    }
}

impl Actor for Supervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.start_missing();
        spawn(self.groups.clone().follow_set_aside_folders());
        ctx.run_interval(SUPERVISE_EVERY, |supervisor, _| supervisor.start_missing());
    }
}

handlers!(
    fn handle(self: &mut Supervisor, _: ViewChanged) {
        self.groups.settings.set_cluster_mode(self.groups.view.load().keyspaces.mode());
        self.start_missing();
        for group in self.groups.hosted() {
            self.groups.post(group, Input::ViewChanged);
        }
    }
);
