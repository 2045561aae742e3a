//! Keeps the subscriber counts that scripts read.
//!
//! A subscription update lists only names, each of which counts as one subscriber. If that would be wrong, a
//! [`SubscriberCounts`] precedes the update.

use actix::prelude::*;
use serde::{Deserialize, Serialize};

use super::Broker;
use crate::base::mutex::lock;
use crate::cluster::pubsub::{Change, Name};
use crate::cluster::view::Liveness;
use crate::protocol::native::Ask;
use crate::protocol::native::frame::Call;
use crate::protocol::record;
use crate::script::subscribers::{Counts, Peer};

/// The number of subscribers to each name that an update adds. It also says that the member lists its names even if it
/// asks for every message.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
pub(crate) struct SubscriberCounts {
    node: String,
    incarnation: u64,
    version: u64,
    counts: Vec<u64>,
}

impl SubscriberCounts {
    /// The first byte of the `Ask::Script` that carries it.
    pub(crate) const ACTION: u8 = 6;
}

impl Broker {
    pub(super) fn count_local(&self, names: &[Name]) {
        let mut subscribers = lock(&self.scripts.subscribers);
        for (kind, name) in names {
            subscribers.local.set(*kind, name, self.subscriptions.count(*kind, name) as u64);
        }
    }

    /// Drops the counts of former members and incarnations.
    pub(super) fn count_members(&self) {
        let mut subscribers = lock(&self.scripts.subscribers);
        let mut before = std::mem::take(&mut subscribers.peers);
        for (_, peer) in self.view.others() {
            let node = peer.member.id.to_string();
            let incarnation = peer.member.incarnation;
            let known = before.iter_mut().find(|known| known.node == node && known.incarnation == incarnation);
            let known = known.map(std::mem::take);
            let is_reachable = peer.liveness != Liveness::Down;
            subscribers.peers.push(Peer { node, incarnation, is_reachable, ..known.unwrap_or_default() });
        }
    }

    /// The request that must precede an update, if it needs one.
    pub(super) fn counts_call(&self, change: &Change) -> Option<Call> {
        let counts: Vec<u64> =
            change.added.iter().map(|(kind, name)| self.subscriptions.count(*kind, name) as u64).collect();
        if self.advertised.omits_names || !change.everything && counts.iter().all(|count| *count == 1) {
            return None;
        }
        let node = self.identity.node.to_string();
        let incarnation = self.identity.incarnation;
        let encoded = record::encode(&SubscriberCounts { node, incarnation, version: change.version, counts });
        Some(Call::ask(&Ask::Script(&[&[SubscriberCounts::ACTION], &encoded[..]].concat())))
    }

    /// Applies a member's update.
    pub(super) fn count_remote(&mut self, node: &str, change: &Change) {
        let mut subscribers = lock(&self.scripts.subscribers);
        let Some(peer) = subscribers.peers.iter_mut().find(|peer| peer.node == node) else { return };
        let at = self.announced.iter().position(|announced| announced.node == node);
        let announced = at.map(|at| self.announced.swap_remove(at));
        let announced = announced.filter(|it| (it.incarnation, it.version) == (peer.incarnation, change.version));
        peer.is_complete = !change.everything || announced.is_some();
        if change.base == 0 {
            peer.counts = Counts::default();
        }
        for (kind, name) in &change.removed {
            peer.counts.set(*kind, name, 0);
        }
        for (n, (kind, name)) in change.added.iter().enumerate() {
            peer.counts.set(*kind, name, announced.as_ref().and_then(|it| it.counts.get(n).copied()).unwrap_or(1));
        }
    }
}

handlers!(
    fn handle(self: &mut Broker, counts: SubscriberCounts) {
        let is_member = |node: &str| self.view.others().any(|(_, peer)| peer.member.id.as_str() == node);
        self.announced.retain(|earlier| earlier.node != counts.node && is_member(&earlier.node));
        self.announced.push(counts);
    }
);
