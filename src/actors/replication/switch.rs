//! Moves a link to its member's new path. A link that still works loses no request, because failing one would make its
//! router choose a second coordinator.
//!
//! A *path* is the way by which connections reach a member, such as directly or through a relay. See ADR 0040.

use std::time::Duration;

use actix::prelude::*;

use super::Replication;
use super::link::{self, Dial, Opened};
use crate::actors::paths::PathChanged;
use crate::actors::runtime::task::spawn;
use crate::cluster::view::PeerIx;

/// The pause after an attempt to switch, before the path is checked again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl Replication {
    /// Closes a link, and permits a new one at once.
    fn replace_link(&mut self, peer: PeerIx) {
        self.break_link(peer, "the path has changed");
        self.entry(peer).allow_dial();
    }

    /// Returns the member's path if it is known to work and the link uses another.
    fn new_path(&mut self, peer: PeerIx) -> Option<Dial> {
        let path = self.view.path_to(peer)?.path()?;
        let dial = self.dial_for(peer)?;
        let has_changed = path != self.entry(peer).path;
        has_changed.then_some(dial)
    }

    /// Replaces a link that has stalled on an earlier path, instead of waiting for it to time out.
    pub(super) fn leave_old_path(&mut self, peer: PeerIx) {
        if self.new_path(peer).is_some() || self.entry(peer).has_previous_connection() {
            self.replace_link(peer);
        }
    }

    /// Opens a connection on the member's current path, if an open link uses another.
    pub(super) fn follow_path(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let Some(dial) = self.new_path(peer) else { return };
        let channel = self.entry(peer);
        if !channel.is_open() || channel.is_switching {
            return;
        }
        channel.is_switching = true;

        let dial = Dial { generation: channel.generation(), ..dial };
        let open = async { (link::open(&dial).await, dial) };
        ctx.spawn(open.into_actor(self).map(move |(opened, dial), actor, ctx| {
            let Some(channel) = actor.channels.get_mut(&peer) else { return };
            channel.is_switching = false;

            if let Ok(opened) = opened {
                actor.switch(opened, dial, ctx);
            }
            ctx.run_later(RETRY_AFTER, move |actor, ctx| actor.follow_path(peer, ctx));
        }));
    }

    /// Moves a link to the connection `opened`, unless the link was replaced or its last switch is unfinished.
    fn switch(&mut self, opened: Opened, dial: Dial, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let owner = ctx.address();
        let channel = self.entry(dial.peer);
        if !channel.is_generation(dial.generation) || channel.has_previous_connection() {
            return;
        }

        // `barrier` is a ping on the old connection. Waiting for it keeps new frames from overtaking earlier ones.
        let Some((barrier, task)) = channel.switch(now) else { return };
        channel.set_path(&dial);
        spawn(async move {
            // The ping fails only if the link is closed or has stalled, which closes it too.
            if let Ok(Ok(_)) = barrier.await {
                opened.run(dial, task.activity, task.frames, owner).await;
            }
        });
        self.schedule_check(ctx);
    }
}

handlers!(
    fn handle(self: &mut Replication, PathChanged(address): PathChanged, ctx: &mut Context<Self>) {
        let has_address = |peer: &PeerIx| self.view.peer(*peer).is_some_and(|peer| peer.address == Some(address));
        let peers: Vec<PeerIx> = self.channels.keys().copied().filter(has_address).collect();

        for peer in peers {
            let has_moved = self.new_path(peer).is_some();
            let channel = self.entry(peer);
            let is_working = channel.is_open() && !channel.is_stalled();
            if !channel.is_linked() || (has_moved && !is_working) {
                self.replace_link(peer);
            } else {
                self.follow_path(peer, ctx);
            }
        }

        let has_hints = self.hand_over(ctx);
        if has_hints {
            self.schedule_check(ctx);
        }
    }
);
