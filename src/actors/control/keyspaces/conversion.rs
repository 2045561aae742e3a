//! Converts a range of leaderless keys into a strong keyspace, under live writes. See ADR 0038.
//!
//! The keys are copied into the new groups in rounds, each with those that changed during the previous one. Once a
//! round is short, the rule becomes pending, which stops the writes, and a last round follows. Until the rule is
//! prepared, the leaderless keys are the valid ones, so any failure just drops the rule.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashSet;
use futures_util::future::TryFutureExt;
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_128;

use super::members::{ask, push};
use super::requests::{ConversionRequest, HEARTBEAT_EVERY, Request, change_rules, members};
use super::values::{Position, newest, read_part};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::{Error, Result};
use crate::actors::runtime::task::{join_all, try_join_all};
use crate::base::encoding::Encoding;
use crate::base::entry::{Body, Entry};
use crate::base::error::Applied;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::op::{Op, OpKind, SetReply, When};
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::busy::CHECK_EVERY;
use crate::cluster::rules::Stage;
use crate::cluster::view::View;
use crate::commands::restore;
use crate::protocol::dump;
use crate::protocol::key_range::KeyRange;
use crate::protocol::keyspace::{GroupId, Keyspace};
use crate::protocol::strong::call::Task;
use crate::storage::KeysToCopy;
use crate::types::collection::CollectionRef;

/// Writes stop after a round that takes at most this long, or after this many rounds.
const SHORT_ROUND: Duration = Duration::from_millis(200);
const ROUNDS_MAX: u32 = 24;
/// How long each heartbeat pauses writes, by throttle level. The level rises when a round takes over two thirds as long
/// as the previous one.
const THROTTLES_MS: [u64; 4] = [0, 100, 150, 180];

/// Returns true if every partition is on its owners and nowhere else, so that those have all its keys.
pub(super) fn is_stable(view: &View) -> bool {
    Partition::all().map(|partition| view.route(partition)).all(|route| {
        !route.owners.is_empty()
            && route.replicas().all(|peer| route.owners.contains(&peer) && route.holders.contains(&peer))
    })
}

/// Waits for the members to drop their leaderless copies. Each does so by itself if this fails.
pub(super) async fn drop_stale_copies(handles: &Handles) {
    let request = Request::Conversion(ConversionRequest::DropStaleCopies);
    join_all(members(handles).iter().map(|node| ask::<()>(handles, node, &request))).await;
}

pub(super) struct Conversion<'a> {
    handles: &'a Handles,
    rule: &'a Keyspace,
    members: Vec<NodeId>,
    epoch: u64,
    /// An index into [`THROTTLES_MS`].
    throttle: Cell<usize>,
    pages: Cell<u64>,
}

impl<'a> Conversion<'a> {
    pub(super) fn new(handles: &'a Handles, rule: &'a Keyspace) -> Self {
        let members = members(handles).into_iter().collect();
        let epoch = handles.view.load().epoch;
        Self { handles, rule, members, epoch, throttle: Cell::new(0), pages: Cell::new(0) }
    }

    /// Runs `start`, which must start the groups, and copies the keys. On success the rule is pending, and the groups
    /// have all keys.
    pub(super) async fn run(&self, start: impl Future<Output = Result<()>>) -> Result<()> {
        let heartbeats = join_all(self.members.iter().map(async |node| {
            loop {
                let pause_writes_ms = THROTTLES_MS[self.throttle.get()];
                let heartbeat =
                    self.ask::<()>(node, ConversionRequest::Heartbeat { rule: self.rule.id, pause_writes_ms });
                let _ = tokio::join!(heartbeat, sleep(HEARTBEAT_EVERY));
            }
        }));
        let work = start.and_then(|()| self.copy_all());
        tokio::select! {
            biased;
            result = work => result.map_err(|error| error.with_applied(Applied::No)),
            _ = heartbeats => unreachable!("heartbeats do not end"),
        }
    }

    async fn copy_all(&self) -> Result<()> {
        let clock = self.handles.clock;
        let mut previous = Duration::MAX;
        let mut round = 0;
        let short = clock.allow(SHORT_ROUND, 8);

        loop {
            let started = clock.monotonic();
            self.copy_round(round).await?;
            let took = clock.monotonic() - started;
            round += 1;

            let is_overdue = round >= ROUNDS_MAX;
            if (took <= short || is_overdue) && self.stop_writes(is_overdue).await? {
                break;
            } else if took > short && took > previous / 3 * 2 {
                self.throttle.set((self.throttle.get() + 1).min(THROTTLES_MS.len() - 1));
            }
            previous = took;
        }

        self.throttle.set(0);
        let started = clock.monotonic();
        let keep_clients_waiting = async {
            loop {
                sleep(CHECK_EVERY).await;
                clock.note_progress(started);
            }
        };
        tokio::select! {
            biased;
            result = self.copy_round(round) => result?,
            never = keep_clients_waiting => never,
        }

        let view = self.handles.view.load();
        if view.epoch == self.epoch && is_stable(&view) {
            return Ok(());
        }
        Err(Error::new(503, "unavailable", "the members changed during the conversion; repeat it"))
    }

    /// Makes the rule pending. Clients are paused meanwhile, so that no transaction sees the rules change. Returns
    /// false if a request is still in flight, unless `force` is set: that request may then fail.
    async fn stop_writes(&self, force: bool) -> Result<bool> {
        let pauses: Vec<(UnixMs, bool)> = self.ask_all(ConversionRequest::PauseClients).await?;
        let id = self.rule.id;
        let proceeds = force || pauses.iter().all(|(_, is_drained)| *is_drained);
        if proceeds {
            change_rules(self.handles, move |rules| rules.advance(id, Stage::Pending)).await?;
            push(self.handles).await?;
        }
        let resumes = self
            .members
            .iter()
            .zip(pauses)
            .map(|(node, (until, _))| self.ask::<()>(node, ConversionRequest::ResumeClients(until)));
        try_join_all(resumes).await.map(|_| proceeds)
    }

    async fn copy_round(&self, round: u32) -> Result<()> {
        let rule = self.rule.id;
        let range = KeyRange::of(self.rule, &self.handles.view.load().keyspaces);
        // All stores begin the round before any key is read, so one read of a key covers its changes on all of them.
        let stores: Vec<usize> = self.ask_all(ConversionRequest::BeginRound { rule, range, round }).await?;

        let mut copied = HashSet::default();
        let member_stores =
            self.members.iter().zip(stores).flat_map(|(node, count)| (0..count).map(move |n| (node, n)));
        for (node, store) in member_stores {
            loop {
                if self.handles.view.load().keyspaces.is_dropped(rule) {
                    return Err(Error::conflict("the conversion was cancelled"));
                }

                let page = self.pages.replace(self.pages.get() + 1);
                let KeysToCopy { mut keys, is_last } =
                    self.ask(node, ConversionRequest::NextKeys { rule, store, page }).await?;
                keys.retain(|key| copied.insert(xxh3_128(key)));
                self.copy(keys).await?;
                if is_last {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn copy(&self, keys: Vec<Bytes>) -> Result<()> {
        let mut ops = Vec::with_capacity(keys.len());
        for (found, key) in newest(self.handles, &keys, false).await?.into_iter().zip(keys) {
            match found {
                Some((node, entry)) if entry.as_ref().encoding() == Some(Encoding::Reference) => {
                    self.copy_in_parts(key, node).await?;
                }
                found => ops.push(import_op(self.handles, key, found.map(|(_, entry)| entry), false)?),
            }
        }
        self.import(ops).await
    }

    async fn copy_in_parts(&self, key: Bytes, node: NodeId) -> Result<()> {
        let mut next = Some(Position::start(node));
        while let Some(from) = next {
            let (entry, rest) = read_part(self.handles, &key, from).await?.unzip();
            self.import(vec![import_op(self.handles, key.clone(), entry, true)?]).await?;
            next = rest.flatten();
        }
        Ok(())
    }

    async fn import(&self, ops: Vec<Op>) -> Result<()> {
        let mut by_group: VecMap<GroupId, Vec<Op>> = VecMap::new();
        for (group, op) in ops.into_iter().filter_map(|op| Some((self.rule.group_of(&op.key)?, op))) {
            by_group.entry(group).or_default().push(op);
        }
        let calls = by_group.into_iter().map(async |(group, ops)| {
            let replies = self.handles.call_group(group, Task::Import(ops)).await?;
            let replies = replies.decode(Wire::Resp2).ok_or_else(|| Error::new(500, "internal", "malformed reply"))?;
            (0..replies.replies()).find_map(|n| replies.error(n)).map_or(Ok(()), |error| Err(Error::from(error)))
        });
        try_join_all(calls).await.map(drop)
    }

    async fn ask<T: DeserializeOwned>(&self, node: &NodeId, request: ConversionRequest) -> Result<T> {
        ask(self.handles, node, &Request::Conversion(request)).await
    }

    async fn ask_all<T: DeserializeOwned>(&self, request: ConversionRequest) -> Result<Vec<T>> {
        try_join_all(self.members.iter().map(|node| self.ask(node, request.clone()))).await
    }
}

/// The operation that gives a key this entry. `is_packed` means that a collection is already a payload.
fn import_op(handles: &Handles, key: Bytes, entry: Option<Entry>, is_packed: bool) -> Result<Op> {
    let Some(Body::Live { value, deadline, marks }) = entry.map(|entry| entry.body) else {
        return Ok(Op::new(key, OpKind::Delete));
    };
    let expiry = handles.clock.wall_offset().stored_expiry(deadline, handles.view.load().supports(Feature::WallTime));
    let payload = match marks.encoding() {
        Encoding::String => {
            let act = OpKind::Set { expiry, when: When::Always, answer: SetReply::Done, flags: marks.flags };
            return Ok(Op { key, act, value });
        }
        Encoding::Collection(_) if is_packed => Some(value),
        Encoding::Collection(kind) => CollectionRef::decode(kind, &value).and_then(|it| dump::pack_collection(it).ok()),
        Encoding::Delta | Encoding::Reference | Encoding::Siblings => None,
    };
    let payload =
        payload.ok_or_else(|| Error::new(500, "internal", "a member sent a value that cannot be converted"))?;
    Ok(restore::import(key, expiry, &payload))
}
