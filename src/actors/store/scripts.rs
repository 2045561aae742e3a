//! Gives scripts the limits of their batch, and publishes their messages.

use std::sync::Arc;

use actix::{Message, Recipient};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Execute, StoreActor};
use crate::base::channel::Kind;
use crate::base::counters::Counter;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::limits::PUBLISH_BYTES_MAX;
use crate::base::reply::RERUN;
use crate::commands::session::subscriptions::PubSubCommand;
use crate::commands::store::send;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::version_limit_for;

/// The time after which the remaining scripts of a batch run as a transaction, which does not block the thread.
const BATCH_MS_MAX: u64 = 1_000;

/// A message that a script has published.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ScriptMessage {
    pub(crate) kind: Kind,
    pub(crate) channel: bytes::Bytes,
    pub(crate) payload: bytes::Bytes,
    _room: OwnedSemaphorePermit,
}

/// The destination of script messages.
#[derive(Message, Clone)]
#[rtype(result = "()")]
pub(crate) struct MessageSink {
    pub(crate) to: Recipient<ScriptMessage>,
    /// The bytes that may wait in its mailbox.
    pub(crate) room: Arc<Semaphore>,
}

handlers!(
    fn handle(self: &mut StoreActor, sink: MessageSink) {
        self.message_sink = Some(sink);
    }

    fn handle(self: &mut StoreActor, PublishAll(messages): PublishAll) {
        self.core.scripts.messages = messages;
        self.publish_script_messages();
    }
);

/// Publishes the messages of a transaction's scripts, after its commit.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct PublishAll(pub(crate) Vec<PubSubCommand>);

impl StoreActor {
    /// Sets what the scripts of `batch` may do. Under a lease, they must end while replicas still accept its writes.
    pub(super) fn prepare_scripts(&mut self, batch: &Execute, now: UnixMs) {
        let lease = batch.quorum().filter(|quorum| quorum.leased.contains(&true));
        // The router may have used a view whose `ViewChanged` is still queued.
        let supports_locks = self.supports_transactions || self.view.load().supports(Feature::Transactions);
        let limit = lease.map(|quorum| version_limit_for(quorum.ballot, self.view.load().assumed_round_trip));

        let scripts = &mut self.core.scripts;
        scripts.deadline = Some(limit.map_or(now + BATCH_MS_MAX, |limit| limit.unix_ms()));
        scripts.needs_quorum = batch.has_quorum_read();
        scripts.may_renew_lease = lease.is_some() && !batch.is_atomic();
        scripts.may_need_locks = supports_locks && !batch.is_atomic();
        scripts.is_postponed = false;
        scripts.trial_us = None;
    }

    /// Asks for the whole transaction again, and returns true, if one of its scripts needs undeclared keys.
    pub(super) fn postpone_transaction(&mut self, batch: &Execute, now: UnixMs, replies: &mut ReplyBuf) -> bool {
        let Some((script, error)) = self.core.find_undeclared(&batch.ops, now) else { return false };
        let with_keys = Err(error);
        let unchanged = Err(RERUN.into());
        for index in 0..batch.ops.len() {
            send(if index == script { &with_keys } else { &unchanged }, replies);
        }
        true
    }

    pub(super) fn publish_script_messages(&mut self) {
        for message in std::mem::take(&mut self.core.scripts.messages) {
            let is_sent = self.try_publish(message);
            if !is_sent {
                self.counters.inc(Counter::NoticesDropped);
            }
        }
    }

    /// Returns false if the message is dropped, as when the sink has no room for it.
    fn try_publish(&self, message: PubSubCommand) -> bool {
        let PubSubCommand::Publish { kind, channel, payload } = message else { return false };
        let Some(sink) = &self.message_sink else { return false };
        // Monitors leave half of the room to real messages.
        if kind == Kind::MONITOR && sink.room.available_permits() <= PUBLISH_BYTES_MAX / 2 {
            return false;
        }

        let bytes = channel.len() + payload.len() + size_of::<ScriptMessage>();
        let Ok(room) = sink.room.clone().try_acquire_many_owned(bytes as u32) else { return false };
        sink.to.do_send(ScriptMessage { kind, channel, payload, _room: room });
        true
    }
}
