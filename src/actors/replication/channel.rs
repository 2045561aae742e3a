//! The send state of one peer: its outbox and pending calls. `link` performs the I/O, and `cluster::link` decides on
//! timeouts.
//!
//! Each dial starts a new *generation* of the link, so that events of an earlier connection can be ignored. Records
//! collect in the *open frame* until a flush sends it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::link::{Dial, LinkActivity, PeerTime};
use super::missed::Missed;
use super::{LinkError, OpenLink};
use crate::base::hlc::Version;
use crate::base::limits::{BLOCKED_MAX, LINK_BYTES_MAX, SCRIPT_TIME_MAX};
use crate::base::round_trip::RoundTrip;
use crate::base::slot::Partition;
use crate::cluster::link::{Link, LinkHealth, Moment};
use crate::cluster::outbox::{Lost, Outbox, Posted, Ticket};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::paths::Path;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Ask, Refusal};

/// Maximum calls in flight per peer and data arbiter.
pub(super) const CALLS_MAX: usize = 16 * 1024;
/// With this many unacknowledged frames, records without a waiter are buffered until the next acknowledgement or link
/// check. Larger frames save a seventh of the CPU time of a write at `one`.
const FRAMES_MAX: usize = 1;
/// Replaces `FRAMES_MAX` when a buffered record has a waiter.
const AWAITED_FRAMES_MAX: usize = 64;
/// Replaces `FRAMES_MAX` when the records can share a socket write with another frame.
const SHARED_FRAMES_MAX: usize = 8;
/// Under sustained load, records without a waiter get one socket write of their own per interval.
pub(super) const FRAME_INTERVAL: Duration = Duration::from_millis(1);
/// Frames that a link may send after an idle period before `FRAME_INTERVAL` applies.
const BURST_FRAMES: u32 = 16;
/// How long the connection of an earlier path may take to acknowledge its records, and to answer its calls. After that,
/// the link is closed.
const PREVIOUS_RECORDS_MAX: Duration = Duration::from_secs(15);
const PREVIOUS_CALLS_MAX: Duration = SCRIPT_TIME_MAX.saturating_add(BLOCKED_MAX);
/// The ID and start deadline of a call whose answer has no waiter. Other IDs start at 1.
const NO_CALL_ID: u64 = 0;
const NO_START_BY: u64 = 0;

/// When buffered records should be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// As soon as the actor's mailbox is empty.
    Now,
    /// After other tasks have run, so that replies at `one` precede the socket writes to replicas.
    AfterTurn,
    /// After `FRAME_INTERVAL`.
    AfterInterval,
}

/// A replica's result for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The replica has the record.
    Merged,
    /// The replica has a newer version.
    Newer(Version),
    /// The replica has a different route fingerprint or is fetching the value, so the write may succeed later.
    Retry,
    /// The record was rejected, or its delivery is unknown.
    Lost,
}

/// Receives the payload of the answer to a call.
type AnswerReceiver = oneshot::Receiver<Result<Bytes, LinkError>>;

struct PendingCall {
    answer: oneshot::Sender<Result<Bytes, LinkError>>,
    /// The deadline for the peer to start the call; zero until the link opens.
    begins_until: Moment,
}

/// The send queue and pending calls of one peer.
pub(super) struct PeerChannel {
    link: Link,
    /// Frames for the link task. `CALLS_MAX`, `LINK_BYTES_MAX` and the outbox bound this channel. The parts of a
    /// frame must be queued together.
    frames: Option<mpsc::UnboundedSender<Bytes>>,
    activity: Rc<LinkActivity>,
    /// Bytes of frames given to the task, or to be given to it once the link opens.
    queued_frame_bytes: u64,
    outbox: Outbox,
    pub(super) missed: Missed,
    unacknowledged_frames: usize,
    /// When the whole burst is available again. Each frame adds `FRAME_INTERVAL`.
    burst_restored_at: Moment,
    calls: BTreeMap<u64, PendingCall>,
    next_call: u64,
    /// Calls that wait for the link to open.
    queued_calls: Vec<(u64, Call)>,
    /// Each is notified once the frames up to its sequence number are acknowledged.
    drain_waiters: Vec<(u64, oneshot::Sender<()>)>,
    pub(super) path: Path,
    /// A connection on another path is being opened.
    pub(super) is_switching: bool,
    /// The member is down, and the link stays open only for the outstanding answers.
    pub(super) is_closing: bool,
    previous: Option<PreviousConnection>,
    /// When the peer's clock was last measured, or the attempt began.
    pub(super) clock_measured_at: Moment,
}

/// The connection that a link used before its path changed. It stays open until all its frames are answered.
struct PreviousConnection {
    /// Dropping this closes the connection.
    _frames: Option<mpsc::UnboundedSender<Bytes>>,
    /// The calls with lower IDs used this connection.
    next_call: u64,
    /// The last frame of records that used this connection.
    last_sequence: u64,
    since: Moment,
}

/// What a link's task needs from its channel.
pub(super) struct LinkTask {
    pub(super) generation: u64,
    pub(super) activity: Rc<LinkActivity>,
    pub(super) frames: mpsc::UnboundedReceiver<Bytes>,
}

impl PeerChannel {
    /// Creates a channel whose outbox rejects new batches at `outbox_bytes_max`.
    pub(super) fn new(outbox_bytes_max: usize, round_trip: RoundTrip) -> Self {
        Self {
            link: Link::new(round_trip),
            frames: None,
            activity: Rc::default(),
            queued_frame_bytes: 0,
            outbox: Outbox::new(outbox_bytes_max),
            missed: Missed::default(),
            unacknowledged_frames: 0,
            burst_restored_at: Moment::ZERO,
            calls: BTreeMap::new(),
            next_call: 1,
            queued_calls: Vec::new(),
            drain_waiters: Vec::new(),
            path: Path::Direct,
            is_switching: false,
            is_closing: false,
            previous: None,
            clock_measured_at: Moment::ZERO,
        }
    }

    pub(super) fn is_linked(&self) -> bool {
        self.link.is_linked()
    }

    pub(super) fn is_open(&self) -> bool {
        self.link.is_open()
    }

    /// Returns the link's statistics if it is open.
    pub(super) fn open_link(&self, peer: PeerIx, now: Moment) -> Option<OpenLink> {
        let age = now.saturating_sub(self.link.opened_at()?);
        Some(OpenLink { peer, age, queued_bytes: self.outbox_bytes() })
    }

    /// Whether enough time has passed since the last failure.
    pub(super) fn may_dial(&self, now: Moment) -> bool {
        self.link.may_dial(now)
    }

    pub(super) fn allow_dial(&mut self) {
        self.link.allow_dial();
    }

    pub(super) fn is_generation(&self, generation: u64) -> bool {
        self.link.is_current(generation)
    }

    pub(super) fn set_path(&mut self, dial: &Dial) {
        self.path = dial.path;
        let rtt = dial.dialer.table.with(dial.address, |state| state.rtt()).flatten();
        self.link.set_rtt(rtt.unwrap_or_default());
    }

    pub(super) fn generation(&self) -> u64 {
        self.link.generation()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.link.is_stalled()
    }

    /// Returns true while answers are still expected on the connection of an earlier path.
    pub(super) fn has_previous_connection(&self) -> bool {
        self.previous.is_some()
    }

    /// Directs later frames to a new connection. That must send nothing until the returned ping is answered, which
    /// shows that the peer has read all earlier frames.
    pub(super) fn switch(&mut self, now: Moment) -> Option<(AnswerReceiver, LinkTask)> {
        let barrier = self.call(&Call::ask(&Ask::Ping), now).ok()?;

        let (frames, receiver) = mpsc::unbounded_channel();
        self.previous = Some(PreviousConnection {
            _frames: self.frames.replace(frames),
            next_call: self.next_call,
            last_sequence: self.outbox.last_sealed(),
            since: now,
        });

        let task = LinkTask { generation: self.generation(), activity: self.activity.clone(), frames: receiver };
        Some((barrier, task))
    }

    /// Prepares a new link.
    pub(super) fn dial(&mut self, now: Moment) -> LinkTask {
        let (frames, receiver) = mpsc::unbounded_channel();
        self.frames = Some(frames);
        self.activity = Rc::default();
        self.queued_frame_bytes = 0;

        let generation = self.link.dial(now);
        LinkTask { generation, activity: self.activity.clone(), frames: receiver }
    }

    /// Marks the link as open and sends queued calls. Returns false if `generation` is stale.
    pub(super) fn opened(&mut self, generation: u64, peer_time: PeerTime, now: Moment) -> bool {
        if !self.is_generation(generation) {
            return false;
        }

        self.link.opened((peer_time.unix_ms, peer_time.received_at), now);
        self.clock_measured_at = now;

        // The calls were counted when they were queued, and sending counts them again.
        let call_bytes = self.queued_calls.iter().map(|(_, call)| call.bytes() as u64).sum();
        self.queued_frame_bytes = self.queued_frame_bytes.saturating_sub(call_bytes);

        for (id, call) in std::mem::take(&mut self.queued_calls) {
            let begins_until = self.send_call(id, &call, now);
            if let Some(pending) = self.calls.get_mut(&id) {
                pending.begins_until = begins_until;
            }
        }
        true
    }

    /// Replaces the estimate of the peer's clock, unless `generation` is stale.
    pub(super) fn correct_clock(&mut self, generation: u64, peer_time: PeerTime) {
        if self.is_generation(generation) {
            self.link.correct_clock((peer_time.unix_ms, peer_time.received_at));
        }
    }

    /// Records a sign of life that did not arrive over this link.
    pub(super) fn note_alive(&mut self, at: Moment) {
        self.link.record_activity(at);
    }

    /// Records the last sign of life that the link's task has seen.
    pub(super) fn update_activity(&mut self) {
        self.link.record_activity(self.activity.alive_at());
    }

    fn send(&mut self, frame: Bytes) {
        if let Some(frames) = &self.frames {
            self.queued_frame_bytes += frame.len() as u64;
            // If the task has ended, its `LinkDown` will fail the outstanding work.
            let _ = frames.send(frame);
        }
    }

    /// Sends a call and returns the deadline for the peer to start it.
    fn send_call(&mut self, id: u64, call: &Call, now: Moment) -> Moment {
        let bytes_to_write = self.unwritten_bytes() + call.bytes() as u64;
        let begins_until = call.begins_until(self.link.begins_until(now, bytes_to_write));

        for part in call.frame_parts(id, self.link.their_ms(begins_until)) {
            self.send(part);
        }
        begins_until
    }

    fn unwritten_bytes(&self) -> u64 {
        self.queued_frame_bytes.saturating_sub(self.activity.written())
    }

    /// Fails the calls that an unresponsive peer may no longer start, so that callers can retry elsewhere. New calls
    /// are refused until it responds. Entries stay queued, so a slow peer loses none.
    fn fail_expired_calls(&mut self, now: Moment) {
        let expired = self.calls.extract_if(.., |_, pending| pending.begins_until <= now);
        for (_, pending) in expired {
            let _ = pending.answer.send(Err(LinkError::Broken { within: Duration::ZERO }));
        }
    }

    /// Closes the link, fails pending calls and returns the unacknowledged records.
    pub(super) fn close(&mut self, now: Moment) -> Lost {
        let was_open = self.is_open();
        self.link.close(now);
        self.frames = None;
        self.previous = None;
        self.is_closing = false;

        for pending in std::mem::take(&mut self.calls).into_values() {
            let error = if was_open {
                LinkError::Broken { within: pending.begins_until.saturating_sub(now) }
            } else {
                // The call was not sent.
                LinkError::Unreachable
            };
            let _ = pending.answer.send(Err(error));
        }

        self.unacknowledged_frames = 0;
        self.queued_calls.clear();
        self.drain_waiters.clear();

        // The outbox marks the partitions of the lost records only in its own set. Marking them again adds them to
        // `missed`.
        let lost = self.outbox.lose_all();
        for partition in self.take_diverged().iter() {
            self.mark_diverged(partition);
        }
        lost
    }

    /// The records posted from now on belong to one batch.
    pub(super) fn begin_batch(&mut self, now: Moment) {
        self.note_start(now);
        self.outbox.begin_batch();
    }

    /// Adds a record to the open frame. Returns false if the outbox refuses it.
    pub(super) fn post(&mut self, record: &[u8], posted: Posted) -> bool {
        if self.outbox.would_overflow(record) {
            self.flush_now();
        }

        let is_queued = self.outbox.post(record, posted);
        if self.outbox.should_flush() {
            // Split large batches to bound the frame size.
            self.flush_now();
        }
        is_queued
    }

    pub(super) fn mark_diverged(&mut self, partition: Partition) {
        self.outbox.mark_diverged(partition);
        self.missed.insert(partition);
    }

    pub(super) fn take_diverged(&mut self) -> PartitionSet {
        self.outbox.take_diverged()
    }

    /// Starts the silence timer if the link was idle.
    fn note_start(&mut self, now: Moment) {
        if !self.is_waiting() {
            self.link.awaits(now);
        }
    }

    /// Returns when to send the open frame, or `None` if it is empty or must wait for an acknowledgement.
    pub(super) fn due(&self, now: Moment) -> Option<Due> {
        let shares_write = self.unwritten_bytes() > 0;
        self.due_if(shares_write, now)
    }

    /// Like [`Self::due`]. `shares_write` says whether another frame needs a socket write anyway.
    fn due_if(&self, shares_write: bool, now: Moment) -> Option<Due> {
        if !self.outbox.has_unsent() || !self.is_linked() {
            return None;
        }

        let (frames_max, due) = if self.outbox.is_awaited() {
            (AWAITED_FRAMES_MAX, Due::Now)
        } else if shares_write {
            (SHARED_FRAMES_MAX, Due::Now)
        } else if self.has_burst_left(now) {
            (FRAMES_MAX, Due::AfterTurn)
        } else {
            (FRAMES_MAX, Due::AfterInterval)
        };
        (self.unacknowledged_frames < frames_max).then_some(due)
    }

    /// Sends the open frame if it is due no later than `reached`.
    pub(super) fn flush(&mut self, reached: Due, now: Moment) {
        if self.due(now).is_some_and(|due| due <= reached) {
            self.flush_paced(now);
        }
    }

    /// The burst is a token bucket of `BURST_FRAMES` tokens that gains one per `FRAME_INTERVAL`. It is stored as the
    /// time at which it is full again, so each interval until then is one missing token.
    fn has_burst_left(&self, now: Moment) -> bool {
        self.burst_restored_at <= now + FRAME_INTERVAL * (BURST_FRAMES - 1)
    }

    /// Sends the open frame, and takes a token from the burst if one is left.
    fn flush_paced(&mut self, now: Moment) {
        let restored_at = self.burst_restored_at.max(now) + FRAME_INTERVAL;
        let restored_at_if_empty = now + FRAME_INTERVAL * BURST_FRAMES;
        self.burst_restored_at = restored_at.min(restored_at_if_empty);

        self.flush_now();
    }

    fn flush_now(&mut self) {
        if !self.is_linked() {
            return;
        }

        if let Some(frame) = self.outbox.seal(frame::replicate) {
            self.unacknowledged_frames += 1;
            self.send(frame);
        }
    }

    /// Handles the acknowledgement of a frame, and returns the results of the records that have a waiter. `newer` and
    /// `refused` name records by their index in the frame.
    pub(super) fn acknowledged(
        &mut self,
        sequence: u64,
        newer: &[(u32, Version)],
        refused: &[(u32, Refusal)],
    ) -> Vec<(Ticket, Verdict)> {
        let records = self.outbox.acknowledged(sequence);
        if !records.is_empty() {
            self.unacknowledged_frames = self.unacknowledged_frames.saturating_sub(1);
        }

        // The replica and the coordinator disagree on these keys. Only after a refusal does the replica lack a write.
        for (index, _) in newer {
            if let Some(record) = records.get(*index as usize) {
                self.outbox.mark_diverged(record.partition);
            }
        }
        for (index, _) in refused {
            if let Some(record) = records.get(*index as usize) {
                self.mark_diverged(record.partition);
            }
        }

        self.notify_drain_waiters();

        let newer: BTreeMap<u32, Version> = newer.iter().copied().collect();
        let refused: BTreeMap<u32, Refusal> = refused.iter().copied().collect();
        let verdict = |index: u32| match (refused.get(&index), newer.get(&index)) {
            (Some(Refusal::Route | Refusal::Missing), _) => Verdict::Retry,
            (Some(Refusal::FarFuture | Refusal::Lease | Refusal::Disk), _) => Verdict::Lost,
            (None, Some(version)) => Verdict::Newer(*version),
            (None, None) => Verdict::Merged,
        };
        (0u32..).zip(records).filter_map(|(index, record)| Some((record.ticket?, verdict(index)))).collect()
    }

    fn notify_drain_waiters(&mut self) {
        for (sequence, waiter) in std::mem::take(&mut self.drain_waiters) {
            if self.outbox.is_acknowledged_to(sequence) {
                let _ = waiter.send(());
            } else if !waiter.is_closed() {
                self.drain_waiters.push((sequence, waiter));
            }
        }
    }

    /// Sends a call, or queues it until the link opens.
    pub(super) fn call(&mut self, call: &Call, now: Moment) -> Result<AnswerReceiver, LinkError> {
        self.update_activity();

        if self.link.is_stalled() || !self.is_linked() {
            return Err(LinkError::Unreachable);
        }
        if self.calls.len() >= CALLS_MAX || self.unwritten_bytes() > LINK_BYTES_MAX {
            return Err(LinkError::Busy);
        }

        self.note_start(now);
        // Records go first, so that a request for a new lease does not overtake the writes of the previous one.
        let shares_write = true;
        if self.due_if(shares_write, now).is_some() {
            self.flush_paced(now);
        }

        let id = self.next_call;
        self.next_call += 1;
        let (answer, receiver) = oneshot::channel();
        let begins_until = if self.is_open() {
            self.send_call(id, call, now)
        } else {
            self.queued_frame_bytes += call.bytes() as u64;
            self.queued_calls.push((id, call.clone()));
            Moment::ZERO
        };
        self.calls.insert(id, PendingCall { answer, begins_until });
        Ok(receiver)
    }

    /// Sends a call without waiting for an answer, or drops it if the link is congested.
    pub(super) fn send_unanswered(&mut self, call: &Call) {
        if self.unwritten_bytes() <= LINK_BYTES_MAX {
            for part in call.frame_parts(NO_CALL_ID, NO_START_BY) {
                self.send(part);
            }
        }
    }

    pub(super) fn answered(&mut self, id: u64, payload: Bytes) {
        if let Some(pending) = self.calls.remove(&id) {
            // The caller may have run into its deadline.
            let _ = pending.answer.send(Ok(payload));
        }
    }

    /// Returns true if calls or records are in flight on a link that works.
    pub(super) fn expects_answers(&self) -> bool {
        self.is_open() && !self.is_stalled() && self.is_waiting()
    }

    /// Whether something is outstanding on the link.
    pub(super) fn is_waiting(&self) -> bool {
        self.link.is_stalled()
            || !self.calls.is_empty()
            || self.outbox.is_waiting()
            || self.previous.is_some()
            || (self.is_linked() && !self.is_open())
    }

    /// Discounts a local pause from the peer's silence.
    pub(super) fn discount_pause(&mut self, now: Moment) {
        self.update_activity();
        self.link.resume_after_pause(now);
    }

    /// Checks for an unresponsive peer, and sends a ping or fails calls as needed.
    pub(super) fn check(&mut self, now: Moment) -> LinkHealth {
        // A peer with a slow disk acknowledges late. Buffered writes must not stay unreplicated that long.
        self.flush_now();
        self.update_activity();

        if let Some(previous) = &self.previous {
            let has_records = !self.outbox.is_acknowledged_to(previous.last_sequence);
            let has_calls = self.calls.range(..previous.next_call).next().is_some();
            let timeout = if has_records { PREVIOUS_RECORDS_MAX } else { PREVIOUS_CALLS_MAX };
            if !has_records && !has_calls {
                self.previous = None;
            } else if now > previous.since + timeout {
                return LinkHealth::Lost;
            }
        }

        let health = self.link.check(self.is_waiting(), now);
        match health {
            // The reply only shows that the peer is alive.
            LinkHealth::Quiet => self.send(Call::ask(&Ask::Ping).frame(NO_CALL_ID, NO_START_BY)),
            LinkHealth::Silent | LinkHealth::Stalled => self.fail_expired_calls(now),
            LinkHealth::Fine | LinkHealth::Lost => {}
        }
        health
    }

    /// Completes once everything posted so far is acknowledged; fails if the link breaks before.
    pub(super) fn drained(&mut self) -> oneshot::Receiver<()> {
        self.flush_now();

        let (sender, receiver) = oneshot::channel();
        let sequence = self.outbox.last_sealed();
        if self.outbox.is_acknowledged_to(sequence) {
            let _ = sender.send(());
        } else {
            self.drain_waiters.push((sequence, sender));
        }
        receiver
    }

    pub(super) fn outbox_bytes(&self) -> usize {
        self.outbox.bytes()
    }

    pub(super) fn calls(&self) -> usize {
        self.calls.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::{CALL_BEGINS_MAX, LINK_SILENCE_MAX, OUTBOX_BYTES_MAX};

    fn open() -> PeerChannel {
        let mut channel = PeerChannel::new(OUTBOX_BYTES_MAX, RoundTrip::DEFAULT);
        let LinkTask { generation, .. } = channel.dial(Moment::ZERO);
        assert!(channel.opened(generation, PeerTime { unix_ms: 0, received_at: Moment::ZERO }, Moment::ZERO));
        channel
    }

    fn call(channel: &mut PeerChannel, now: Moment) -> AnswerReceiver {
        channel.call(&Call::ask(&Ask::Ping), now).expect("the link is open and has room")
    }

    #[test]
    fn call_to_silent_peer_fails_after_start_deadline() {
        let mut channel = open();
        let begun = Moment::from_millis(50);
        let tick = Duration::from_millis(1);
        let mut early = call(&mut channel, Moment::ZERO);
        let mut late = call(&mut channel, begun);
        assert_eq!(channel.check(LINK_SILENCE_MAX + tick), LinkHealth::Silent);
        let expected = Ok(Err(LinkError::Broken { within: Duration::ZERO }));
        assert_eq!(early.try_recv(), expected, "200 ms are over");
        assert!(late.try_recv().is_err(), "the peer may begin with it still");
        assert_eq!(channel.call(&Call::ask(&Ask::Ping), LINK_SILENCE_MAX + tick).err(), Some(LinkError::Unreachable));
        assert_eq!(channel.check(begun + CALL_BEGINS_MAX), LinkHealth::Stalled);
        assert_eq!(late.try_recv(), expected);
    }

    /// Posts a record and ends the turn. Returns the number of frames sent so far.
    fn post(channel: &mut PeerChannel, ticket: Option<Ticket>) -> u64 {
        channel.begin_batch(Moment::ZERO);
        assert!(channel.post(b"record", Posted { partition: Partition(1), ticket }));
        channel.queued_frame_bytes = 0;
        channel.flush(Due::AfterTurn, Moment::ZERO);
        channel.outbox.last_sealed()
    }

    #[test]
    fn only_sustained_writes_are_paced() {
        let mut channel = open();
        let burst = u64::from(BURST_FRAMES);
        for sequence in 1..=burst {
            assert_eq!(post(&mut channel, None), sequence);
            channel.acknowledged(sequence, &[], &[]);
        }
        assert_eq!(post(&mut channel, None), burst);
        assert_eq!(channel.due(Moment::ZERO), Some(Due::AfterInterval));
        assert_eq!(channel.due(FRAME_INTERVAL), Some(Due::AfterTurn));
        assert_eq!(post(&mut channel, Some(Ticket { tally: 1, op: 0 })), burst + 1);
    }

    #[test]
    fn buffered_records_leave_with_a_call() {
        let mut channel = open();
        assert_eq!([post(&mut channel, None), post(&mut channel, None)], [1, 1]);
        drop(call(&mut channel, Moment::ZERO));
        assert_eq!(channel.outbox.last_sealed(), 2);
    }

    #[test]
    fn records_without_waiters_are_batched() {
        let mut channel = open();
        assert_eq!([post(&mut channel, None), post(&mut channel, None)], [1, 1], "the second waits for the first");
        assert_eq!(post(&mut channel, Some(Ticket { tally: 1, op: 0 })), 2, "and leaves with one that is waited for");
        assert_eq!(post(&mut channel, None), 2);
        channel.acknowledged(1, &[], &[]);
        channel.acknowledged(2, &[], &[]);
        channel.flush(Due::AfterTurn, Moment::ZERO);
        assert_eq!([channel.outbox.last_sealed(), post(&mut channel, None)], [3, 3]);
        channel.check(Moment::ZERO);
        assert_eq!(channel.outbox.last_sealed(), 4, "not for long");
    }

    #[test]
    fn the_previous_connection_stays_open_until_its_frames_are_answered() {
        let mut channel = PeerChannel::new(OUTBOX_BYTES_MAX, RoundTrip::DEFAULT);
        let LinkTask { generation, frames: old, .. } = channel.dial(Moment::ZERO);
        channel.opened(generation, PeerTime { unix_ms: 0, received_at: Moment::ZERO }, Moment::ZERO);
        assert_eq!(post(&mut channel, None), 1);
        let (_barrier, LinkTask { frames: new, .. }) = channel.switch(Moment::ZERO).expect("the link is open");
        drop(call(&mut channel, Moment::ZERO));
        assert_eq!([old.len(), new.len()], [2, 1], "the record and the ping, then the later call");
        channel.answered(1, Bytes::new());
        channel.check(Moment::ZERO);
        assert!(!old.is_closed());
        channel.acknowledged(1, &[], &[]);
        channel.check(Moment::ZERO);
        assert!(old.is_closed() && !new.is_closed());
    }

    #[test]
    fn closed_link_reports_remaining_start_time() {
        let mut channel = open();
        let mut answer = call(&mut channel, Moment::ZERO);
        channel.close(Moment::from_millis(30));
        let within = CALL_BEGINS_MAX - Duration::from_millis(30);
        assert_eq!(answer.try_recv(), Ok(Err(LinkError::Broken { within })));
    }

    #[test]
    fn a_link_with_too_many_unsent_bytes_takes_no_further_call() {
        let mut channel = PeerChannel::new(OUTBOX_BYTES_MAX, RoundTrip::DEFAULT);
        channel.dial(Moment::ZERO);
        channel.queued_frame_bytes = LINK_BYTES_MAX;
        drop(call(&mut channel, Moment::ZERO));
        assert_eq!(channel.call(&Call::ask(&Ask::Ping), Moment::ZERO).err(), Some(LinkError::Busy));
    }
}
