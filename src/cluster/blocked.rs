//! The queues of one node's blocked clients, and their registrations with the replicas of their keys.
//!
//! A short queue has one registration for each client, named by its ticket, so the replicas wake the clients of all
//! nodes in order of arrival. A long queue has a few registrations that outlive their clients, so that clients come and
//! go without any message. A wake-up for any registration goes to the first client.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::protocol::waiters::{Ticket, Wait, WaitEvent, Wanted};

/// Up to this length, a queue has a registration for each client. A longer one has up to twice this many.
const EXACT_MAX: usize = 16;
/// How long the result of a client's first attempt also stands for the clients that join a long queue after it.
const ATTEMPT_VALID_US: u64 = 500_000;

/// The events to report to the replicas, in order.
pub(crate) type Events = Vec<(WaitEvent, Wait)>;

#[derive(Debug, Default)]
struct Queue {
    clients: BTreeSet<Ticket>,
    registrations: BTreeSet<Ticket>,
    /// The registrations that were woken, each with the client that got the wake-up.
    woken: Vec<(Ticket, Ticket)>,
    /// The arrival of the last client that found nothing at its first attempt, unless a wake-up has come since.
    tried_us: Option<u64>,
    /// The key was empty at some moment after this ticket was issued.
    empty_after: u64,
}

impl Queue {
    fn end(&mut self, registration: Ticket, wait: &Wait, events: &mut Events) {
        self.woken.retain(|(woken, _)| *woken != registration);
        if self.registrations.remove(&registration) {
            events.push((WaitEvent::Ended, Wait { ticket: registration, ..wait.clone() }));
        }
    }

    /// Registers the first clients, if there are too few registrations.
    fn fill(&mut self, wait: &Wait, events: &mut Events) {
        for client in &self.clients {
            if self.registrations.len() >= self.clients.len().min(EXACT_MAX) {
                break;
            } else if self.registrations.insert(*client) {
                events.push((WaitEvent::Waiting, Wait { ticket: *client, ..wait.clone() }));
            }
        }
    }
}

/// The queues by key. The ticket in a [`Wait`] argument is that of a client, except in [`Self::wake`].
#[derive(Debug, Default)]
pub(crate) struct ClientQueues(BTreeMap<(Bytes, Wanted), Queue>);

impl ClientQueues {
    fn get(&mut self, wait: &Wait) -> Option<&mut Queue> {
        self.0.get_mut(&(wait.key.clone(), wait.wanted.clone()))
    }

    /// Returns the indexes of the keys that a new client must try before it waits, or `None` unless all have long
    /// queues. The others had nothing to spare a moment ago, and no wake-up has come since.
    pub(crate) fn keys_to_try(&mut self, waits: &[Wait]) -> Option<Vec<usize>> {
        let mut indexes = Vec::new();
        for (n, wait) in waits.iter().enumerate() {
            let queue = self.get(wait).filter(|queue| queue.clients.len() > EXACT_MAX)?;
            let age_us = queue.tried_us.and_then(|us| wait.ticket.arrived_us.checked_sub(us));
            if age_us.is_none_or(|age| age >= ATTEMPT_VALID_US) {
                indexes.push(n);
            }
        }
        Some(indexes)
    }

    pub(crate) fn join(&mut self, wait: &Wait, has_tried: bool, events: &mut Events) {
        let queue = match self.get(wait) {
            Some(queue) => queue,
            // The key may share a large read buffer.
            None => self.0.entry((Bytes::copy_from_slice(&wait.key), wait.wanted.clone())).or_default(),
        };
        queue.clients.insert(wait.ticket);
        if has_tried {
            queue.tried_us = Some(wait.ticket.arrived_us);
        }
        queue.fill(wait, events);
    }

    pub(crate) fn leave(&mut self, wait: &Wait, events: &mut Events) {
        let Entry::Occupied(mut entry) = self.0.entry((wait.key.clone(), wait.wanted.clone())) else { return };
        let queue = entry.get_mut();
        queue.clients.remove(&wait.ticket);
        // The replica wakes the next registration once this one has ended.
        while let Some(&(registration, _)) = queue.woken.iter().find(|(_, client)| *client == wait.ticket) {
            queue.end(registration, wait, events);
        }
        if queue.registrations.len() > queue.clients.len()
            && let Some(&registration) =
                queue.registrations.get(&wait.ticket).or(queue.registrations.difference(&queue.clients).next())
        {
            queue.end(registration, wait, events);
        }
        queue.fill(wait, events);
        if queue.clients.is_empty() {
            entry.remove();
        }
    }

    /// Returns the client to wake for a registration, or `None` if that has ended.
    pub(crate) fn wake(&mut self, registration: &Wait) -> Option<Ticket> {
        let queue = self.get(registration).filter(|queue| queue.registrations.contains(&registration.ticket))?;
        let client = *queue.clients.first()?;
        queue.tried_us = None;
        queue.woken.retain(|(woken, _)| *woken != registration.ticket);
        queue.woken.push((registration.ticket, client));
        Some(client)
    }

    /// Reports that a woken client keeps waiting. It stays in `woken`, because it may have had another wake-up since.
    pub(crate) fn found_nothing(&mut self, wait: &Wait, events: &mut Events) {
        let woken = self.get(wait).into_iter().flat_map(|queue| &queue.woken);
        for (registration, _) in woken.filter(|(_, client)| *client == wait.ticket) {
            events.push((WaitEvent::FoundNothing, Wait { ticket: *registration, ..wait.clone() }));
        }
    }

    /// Records that the key was empty in an attempt that began after the ticket with this sequence number was issued.
    pub(crate) fn note_empty(&mut self, wait: &Wait, sequence: u64) {
        if let Some(queue) = self.get(wait) {
            queue.empty_after = queue.empty_after.max(sequence);
        }
    }

    /// Returns true if the key is known to have been empty at some moment since the client arrived.
    pub(crate) fn was_empty(&mut self, wait: &Wait) -> bool {
        self.get(wait).is_some_and(|queue| queue.empty_after > wait.ticket.sequence)
    }

    /// Registers the first clients again, and ends the other registrations.
    pub(crate) fn renew(&mut self, events: &mut Events) {
        for ((key, wanted), queue) in &mut self.0 {
            let wait = |ticket| Wait { key: key.clone(), wanted: wanted.clone(), ticket };
            let first: BTreeSet<Ticket> = queue.clients.iter().take(2 * EXACT_MAX).copied().collect();
            for registration in Vec::from_iter(queue.registrations.difference(&first).copied()) {
                queue.end(registration, &wait(registration), events);
            }
            events.extend(first.iter().map(|registration| (WaitEvent::Waiting, wait(*registration))));
            queue.registrations = first;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wait(n: u64) -> Wait {
        Wait { key: "k".into(), wanted: Wanted::ListElement, ticket: Ticket { arrived_us: n, sequence: n } }
    }

    #[test]
    fn clients_of_a_long_queue_come_and_go_without_events() {
        let mut queues = ClientQueues::default();
        let mut events = Events::new();
        for n in 0..100 {
            queues.join(&wait(n), true, &mut events);
        }
        assert_eq!(std::mem::take(&mut events).len(), EXACT_MAX);
        for n in 100..1_000 {
            assert_eq!(queues.keys_to_try(&[wait(n)]), Some(vec![]));
            queues.leave(&wait(n - 100), &mut events);
            queues.join(&wait(n), false, &mut events);
        }
        assert!(events.is_empty());
        assert_eq!(queues.keys_to_try(&[wait(99 + ATTEMPT_VALID_US)]), Some(vec![0]));
        assert_eq!(queues.wake(&wait(0)), Some(wait(900).ticket));
        assert_eq!(queues.keys_to_try(&[wait(1_000)]), Some(vec![0]));
    }

    #[test]
    fn an_empty_key_counts_only_for_earlier_clients() {
        let mut queues = ClientQueues::default();
        for n in &[1, 3] {
            queues.join(&wait(*n), true, &mut Events::new());
        }
        queues.note_empty(&wait(1), 2);
        assert_eq!([1, 3].map(|n| queues.was_empty(&wait(n))), [true, false]);
    }

    proptest! {
        /// A replica wakes its first registration, and then waits until that registration ends or finds nothing.
        #[test]
        fn no_client_is_forgotten_and_no_wake_up_is_left_unanswered(
            initial in 0..80u64,
            steps in prop::collection::vec((0..6u8, any::<prop::sample::Index>()), 0..300),
        ) {
            let mut queues = ClientQueues::default();
            let mut events = Events::new();
            let mut clients = Vec::from_iter(0..initial);
            let mut registrations = BTreeSet::new();
            let mut woken = None;
            for n in &clients {
                queues.join(&wait(*n), true, &mut events);
            }
            for (n, (step, index)) in (initial..).zip(steps) {
                match (step, woken) {
                    (0 | 1, _) => {
                        clients.push(n);
                        queues.join(&wait(n), true, &mut events);
                    }
                    (2, _) if !clients.is_empty() => {
                        queues.leave(&wait(clients.remove(index.index(clients.len()))), &mut events);
                    }
                    (3, None) if !registrations.is_empty() => {
                        let registration = *registrations.first().unwrap();
                        prop_assert_eq!(queues.wake(&wait(registration)), Some(wait(clients[0]).ticket));
                        woken = Some((registration, clients[0]));
                    }
                    (3, Some((_, client))) => {
                        clients.retain(|other| *other != client);
                        queues.leave(&wait(client), &mut events);
                    }
                    (4, Some((_, client))) => queues.found_nothing(&wait(client), &mut events),
                    (5, _) => queues.renew(&mut events),
                    _ => {}
                }
                for (event, Wait { ticket, .. }) in events.drain(..) {
                    woken.take_if(|(registration, _)| *registration == ticket.sequence && event != WaitEvent::Waiting);
                    match event {
                        WaitEvent::Ended => registrations.remove(&ticket.sequence),
                        _ => registrations.insert(ticket.sequence),
                    };
                }
                prop_assert!(woken.is_none_or(|(_, client)| clients.contains(&client)));
                let expected = clients.len().min(EXACT_MAX)..=clients.len().min(2 * EXACT_MAX);
                prop_assert!(expected.contains(&registrations.len()));
                prop_assert_eq!(queues.0.is_empty(), clients.is_empty());
            }
        }
    }
}
