//! Sends a replica's messages.
//!
//! In each tick, the first followers to respond form a majority with the leader. The others are *spare*: no commit
//! waits for them, so their messages are delayed a little and merged, which saves them most wake-ups and disk writes.

use std::time::Duration;

use super::state::{Group, Sending};
use crate::actors::replication::SendToPeer;
use crate::base::id::NodeId;
use crate::protocol::strong::message::{Body, Envelope};

const DELAY: Duration = Duration::from_millis(2);

fn confirms_reads(envelope: &Envelope) -> bool {
    matches!(&envelope.body, Body::Raft(message) if message.confirms_reads())
}

fn is_append(envelope: &Envelope) -> bool {
    matches!(&envelope.body, Body::Raft(message) if message.is_append())
}

fn merge(earlier: &mut Envelope, next: &mut Envelope) -> bool {
    let (Body::Raft(earlier), Body::Raft(next)) = (&mut earlier.body, &mut next.body) else { return false };
    earlier.absorb(next)
}

impl Group {
    pub(super) fn send_messages(&mut self) {
        for (node, envelope) in std::mem::take(&mut self.replica.outbox) {
            let may_wait = confirms_reads(&envelope) || (is_append(&envelope) && !self.sending.has_readers);
            if may_wait && self.replica.is_spare(&node) {
                self.delay(node, envelope);
            } else {
                // The message must not overtake the delayed ones.
                if self.sending.delayed.iter().any(|(to, _)| *to == node) {
                    self.send_delayed();
                }
                self.send(&node, &envelope);
            }
        }
    }

    fn delay(&mut self, node: NodeId, mut envelope: Envelope) {
        let Sending { delayed, due, .. } = &mut self.sending;
        if confirms_reads(&envelope) {
            // A confirmation covers all earlier reads.
            delayed.retain(|(to, earlier)| !(*to == node && confirms_reads(earlier)));
        }

        let last_append = delayed.iter_mut().rfind(|(to, earlier)| *to == node && is_append(earlier));
        let is_merged = match last_append {
            Some((_, earlier)) => merge(earlier, &mut envelope),
            None => false,
        };
        if !is_merged {
            delayed.push((node, envelope));
        }

        if due.is_none() {
            *due = Some(self.groups.clock.monotonic() + DELAY);
        }
    }

    pub(super) fn send_delayed(&mut self) {
        self.sending.due = None;
        for (node, envelope) in std::mem::take(&mut self.sending.delayed) {
            self.send(&node, &envelope);
        }
    }

    fn send(&mut self, node: &NodeId, envelope: &Envelope) {
        let view = self.groups.view.load();
        let Some((peer, _)) = view.find(node) else { return };
        if envelope.body.feature().is_some_and(|feature| !view.peer_supports(peer, feature)) {
            return;
        }

        // A reply checks the link, but doubles the frames. Reads cause many heartbeats, so only one per tick asks.
        let checks_link =
            if confirms_reads(envelope) { self.sending.checked_links.insert(peer) } else { !is_append(envelope) };
        let call = envelope.to_call(self.id);
        let links = &self.groups.local.replications;
        links[self.id.spread(links.len())].do_send(SendToPeer { peer, call, checks_link });
    }
}
