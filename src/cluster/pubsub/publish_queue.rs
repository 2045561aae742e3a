//! Per-peer publish queues and receiver counts.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::base::channel::Kind;

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedMessage {
    /// The channel kind.
    pub kind: Kind,
    /// The channel name.
    pub channel: Bytes,
    /// The message body.
    pub payload: Bytes,
    /// Set if the publisher waits for the receiver count.
    pub ticket: Option<u64>,
}

impl QueuedMessage {
    /// Memory used, in bytes.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.payload.len() + size_of::<Self>()
    }
}

/// Messages for one peer. Only one batch is in flight at a time, which preserves their order.
#[derive(Debug, Default)]
pub struct PublishQueue {
    waiting: VecDeque<QueuedMessage>,
    bytes: usize,
    /// Tickets of the batch that was sent and not answered.
    in_flight: Option<Vec<Option<u64>>>,
}

impl PublishQueue {
    /// Queues a message. An empty queue accepts any size.
    ///
    /// # Errors
    /// Returns the message if the queue would exceed `bytes_max`.
    pub fn post(&mut self, message: QueuedMessage, bytes_max: usize) -> Result<(), QueuedMessage> {
        if self.bytes + message.bytes() > bytes_max && self.bytes > 0 {
            return Err(message);
        }
        self.bytes += message.bytes();
        self.waiting.push_back(message);
        Ok(())
    }

    /// Takes a batch of up to `bytes_target` bytes, but at least one message. Returns `None` while a batch is in
    /// flight.
    pub fn next(&mut self, bytes_target: usize) -> Option<Vec<QueuedMessage>> {
        if self.in_flight.is_some() || self.waiting.is_empty() {
            return None;
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(message) = self.waiting.front()
            && (batch.is_empty() || bytes + message.bytes() <= bytes_target)
        {
            bytes += message.bytes();
            batch.extend(self.waiting.pop_front());
        }
        self.bytes -= bytes;
        self.in_flight = Some(batch.iter().map(|message| message.ticket).collect());
        Some(batch)
    }

    /// Ends the batch in flight, answered or lost, and returns its tickets in order.
    pub fn answered(&mut self) -> Vec<Option<u64>> {
        self.in_flight.take().unwrap_or_default()
    }

    /// Drops the queued messages and returns their tickets.
    pub fn give_up(&mut self) -> Vec<Option<u64>> {
        self.bytes = 0;
        std::mem::take(&mut self.waiting).into_iter().map(|message| message.ticket).collect()
    }
}

/// Publications whose receivers are still being counted. `W` identifies the waiting publisher.
#[derive(Debug)]
pub struct Publications<W> {
    next: u64,
    open: BTreeMap<u64, (usize, u64, W)>,
}

impl<W> Default for Publications<W> {
    fn default() -> Self {
        Self { next: 0, open: BTreeMap::new() }
    }
}

impl<W> Publications<W> {
    /// Starts waiting for `members` peers, with `count` local receivers. Returns the ticket.
    pub fn open(&mut self, members: usize, count: u64, waiter: W) -> u64 {
        self.next += 1;
        self.open.insert(self.next, (members, count, waiter));
        self.next
    }

    /// Adds one peer's receiver count. After the last peer, returns the total and the waiter.
    pub fn settle(&mut self, ticket: u64, count: u64) -> Option<(u64, W)> {
        let (members, sum, _) = self.open.get_mut(&ticket)?;
        *sum = sum.saturating_add(count);
        *members = members.saturating_sub(1);
        if *members > 0 {
            return None;
        }
        let (_, sum, waiter) = self.open.remove(&ticket)?;
        Some((sum, waiter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(payload: &'static str, ticket: Option<u64>) -> QueuedMessage {
        QueuedMessage { kind: Kind::Channel, channel: "c".into(), payload: payload.into(), ticket }
    }

    #[test]
    fn batches_go_one_after_another_and_in_order() {
        let mut queue = PublishQueue::default();
        let one = message("1", None).bytes();
        for (n, payload) in ["1", "2", "3"].into_iter().enumerate() {
            queue.post(message(payload, Some(n as u64)), 3 * one).unwrap();
        }
        assert!(queue.post(message("4", None), 3 * one).is_err());
        let sent =
            |queue: &mut PublishQueue| queue.next(2 * one).map(|batch| batch.into_iter().map(|p| p.payload).collect());
        assert_eq!(sent(&mut queue), Some(vec![Bytes::from("1"), Bytes::from("2")]));
        assert_eq!(sent(&mut queue), None);
        assert_eq!(queue.answered(), [Some(0), Some(1)]);
        queue.post(message("a message longer than the bound", None), one).unwrap_err();
        assert_eq!(sent(&mut queue), Some(vec![Bytes::from("3")]));
        queue.post(message("a message longer than the bound", None), one).unwrap();
        assert_eq!((queue.answered(), queue.give_up(), queue.next(one)), (vec![Some(2)], vec![None], None));
    }

    #[test]
    fn receivers_are_summed_up_once_all_members_have_answered() {
        let mut publications = Publications::default();
        let ticket = publications.open(2, 3, 'w');
        assert_eq!(publications.settle(ticket, 4), None);
        assert_eq!(publications.settle(ticket, 0), Some((7, 'w')));
        assert_eq!(publications.settle(ticket, 1), None);
    }
}
