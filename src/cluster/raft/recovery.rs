//! Restarts a group that has lost its majority from one survivor, and fences the replicas of earlier epochs.
//!
//! A fenced replica keeps its data until the new epoch has a leader, so that a failed recovery can be repeated.
//!
//! An *epoch* identifies one such recovery, and every message carries it. A *fenced* replica knows of a later epoch
//! than its own.

use bytes::Bytes;

use super::{Replica, Reset};
use crate::protocol::strong::log::{Checkpoint, Members};
use crate::protocol::strong::message::{Body, Envelope};

impl Replica {
    /// Returns true if the group has a later epoch. The replica then neither serves nor votes.
    pub(super) fn is_fenced(&self) -> bool {
        self.epoch < self.latest_epoch
    }

    /// Returns true if both the sender and this replica belong to the latest epoch.
    pub(super) fn check_epoch(&mut self, envelope: &Envelope) -> Result<bool, Reset> {
        if envelope.epoch < self.latest_epoch {
            if !self.is_fenced() {
                // Either message fences the sender. Only a leader's `Identify` makes it give up its data.
                let body = if self.is_leader() { Body::Identify } else { Body::Hello };
                self.send(envelope.node.clone(), body);
            }
            return Ok(false);
        }

        self.latest_epoch = envelope.epoch;
        // A new replica has no data or vote from an earlier epoch, so it can adopt the sender's.
        if self.is_empty() && self.term() == 0 {
            self.epoch = envelope.epoch;
        } else if self.is_fenced() && matches!(envelope.body, Body::Identify) {
            return Err(Reset::Superseded);
        }

        if self.is_fenced() {
            self.is_idle = false;
        }
        Ok(!self.is_fenced())
    }

    /// If this replica was chosen to start the next epoch, applies the rest of its log and returns the position at
    /// which it becomes the only voter. The lost voters may have committed any of these entries.
    pub(crate) fn begin_epoch(&self, mut apply: impl FnMut(&Bytes) -> Option<()>) -> Result<Option<Checkpoint>, Reset> {
        if !self.is_fenced() || self.latest_epoch.first_voter != self.id() {
            return Ok(None);
        }

        let log = self.node.store();
        for entry in log.after(self.executed()).filter(|entry| !entry.changes_members) {
            apply(&entry.data).ok_or(Reset::Reload)?;
        }

        let members = Members { epoch: self.latest_epoch, ..Members::only(self.id(), self.me.clone()) };
        Ok(Some(Checkpoint { index: log.last() + 1, term: self.term() + 1, members }))
    }
}
