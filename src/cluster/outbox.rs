//! The unsent and unacknowledged records for one replica. May exceed its byte limit by one batch. Partitions of dropped
//! records are marked for repair.

use std::collections::VecDeque;

use bytes::Bytes;

use super::partition_set::PartitionSet;
use crate::base::limits::{FRAME_BYTES_MAX, FRAME_BYTES_TARGET};
use crate::base::slot::Partition;

/// Maximum encoded record size, including value and reply. Leaves room for the frame header.
const RECORD_BYTES_MAX: usize = FRAME_BYTES_MAX - 64;

/// Links a record to the tally of its acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The tally's ID, chosen by the caller.
    pub tally: u64,
    /// Which of the caller's operations the record belongs to.
    pub op: u32,
}

/// Metadata of a queued record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Posted {
    /// Its partition.
    pub partition: Partition,
    /// Set if a request waits for the acknowledgement.
    pub ticket: Option<Ticket>,
}

/// The records of one frame.
#[derive(Debug)]
struct RecordBatch {
    sequence: u64,
    records: Vec<Posted>,
    /// The records, encoded one after another: a part of the frame that carries them.
    encoded: Bytes,
}

/// The records that were outstanding when a link closed.
#[derive(Debug, Default)]
pub struct Lost {
    /// The tickets of the waiting requests.
    pub waiting: Vec<Ticket>,
    /// Buffers of encoded records, oldest first. The replica may have received some.
    pub encoded: Vec<Bytes>,
}

/// One replica's outbox.
#[derive(Debug)]
pub struct Outbox {
    bytes_max: usize,
    bytes: usize,
    /// Whether the batch that is being posted began below the bound.
    admits: bool,
    next_sequence: u64,
    open: Vec<u8>,
    open_records: Vec<Posted>,
    open_awaited: bool,
    sent: VecDeque<RecordBatch>,
    diverged: PartitionSet,
}

impl Outbox {
    /// Creates an outbox that rejects new batches while `bytes_max` bytes are outstanding.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            admits: true,
            next_sequence: 1,
            open: Vec::new(),
            open_records: Vec::new(),
            open_awaited: false,
            sent: VecDeque::new(),
            diverged: PartitionSet::EMPTY,
        }
    }

    /// Starts a batch, which is admitted whole if the outbox is below its limit now. Its writes therefore succeed or
    /// fail together, and no batch is too large for an empty outbox.
    pub fn begin_batch(&mut self) {
        self.admits = self.bytes < self.bytes_max;
    }

    /// Returns true if `record` does not fit in the open frame.
    pub fn would_overflow(&self, record: &[u8]) -> bool {
        !self.open.is_empty() && self.open.len() + record.len() > RECORD_BYTES_MAX
    }

    /// Queues an encoded record. If the batch was rejected or the record is too long, marks its partition diverged and
    /// returns false.
    pub fn post(&mut self, record: &[u8], posted: Posted) -> bool {
        if !self.admits || record.len() > RECORD_BYTES_MAX {
            self.mark_diverged(posted.partition);
            return false;
        }
        self.bytes += record.len();
        self.open.extend_from_slice(record);
        self.open_records.push(posted);
        self.open_awaited |= posted.ticket.is_some();
        true
    }

    /// Returns true if the open frame has reached its target size.
    pub fn should_flush(&self) -> bool {
        self.open.len() >= FRAME_BYTES_TARGET
    }

    /// Returns true if the open frame has records.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.open_records.is_empty()
    }

    /// Returns true if a request is waiting for an unsent record.
    pub fn is_awaited(&self) -> bool {
        self.open_awaited
    }

    /// Closes and returns the open frame. `frame` builds it from the sequence number, record count and records, and
    /// must put the records last.
    pub fn seal(&mut self, frame: impl FnOnce(u64, usize, &[u8]) -> Bytes) -> Option<Bytes> {
        if self.open_records.is_empty() {
            return None;
        }
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let next = Vec::with_capacity(self.open_records.len());
        let records = std::mem::replace(&mut self.open_records, next);
        self.open_awaited = false;
        let frame = frame(sequence, records.len(), &self.open);
        // Share the frame's buffer to avoid a second copy.
        let encoded = frame.slice(frame.len() - self.open.len()..);
        self.sent.push_back(RecordBatch { sequence, records, encoded });
        self.open.clear();
        self.open.shrink_to(2 * FRAME_BYTES_TARGET);
        Some(frame)
    }

    /// Records an acknowledgement and returns the frame's records, or none for an unknown sequence.
    pub fn acknowledged(&mut self, sequence: u64) -> Vec<Posted> {
        // Acknowledgements arrive almost in order, so the search is short.
        let Some(at) = self.sent.iter().position(|batch| batch.sequence == sequence) else { return Vec::new() };
        let batch = self.sent.remove(at).expect("the position was just found");
        self.bytes -= batch.encoded.len();
        batch.records
    }

    /// Removes all outstanding records after a link failure and marks their partitions diverged.
    pub fn lose_all(&mut self) -> Lost {
        let mut lost = Lost::default();
        let open = std::mem::take(&mut self.open_records);
        let encoded = std::mem::take(&mut self.open);
        self.open_awaited = false;
        let open = RecordBatch { sequence: self.next_sequence, records: open, encoded: encoded.into() };
        for batch in std::mem::take(&mut self.sent).into_iter().chain([open]) {
            for posted in batch.records {
                self.mark_diverged(posted.partition);
                lost.waiting.extend(posted.ticket);
            }
            lost.encoded.push(batch.encoded);
        }
        self.bytes = 0;
        lost
    }

    /// Marks a partition in which the replica missed a write.
    pub fn mark_diverged(&mut self, partition: Partition) {
        if injected_bug!(DroppedHint) {
            return;
        }
        self.diverged.insert(partition);
    }

    /// Takes the partitions that need repair.
    pub fn take_diverged(&mut self) -> PartitionSet {
        std::mem::take(&mut self.diverged)
    }

    /// The sequence number of the last sealed frame.
    pub fn last_sealed(&self) -> u64 {
        self.next_sequence - 1
    }

    /// Whether everything up to `sequence` has been acknowledged.
    pub fn is_acknowledged_to(&self, sequence: u64) -> bool {
        self.sent.front().is_none_or(|batch| batch.sequence > sequence)
    }

    /// Whether something was sent and not acknowledged.
    pub fn is_waiting(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Bytes unsent and unacknowledged.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Builds a frame without a header.
    fn bare(_: u64, _: usize, records: &[u8]) -> Bytes {
        Bytes::copy_from_slice(records)
    }

    fn posted(partition: u16) -> Posted {
        Posted { partition: Partition(partition), ticket: Some(Ticket { tally: u64::from(partition), op: 0 }) }
    }

    #[test]
    fn a_full_outbox_drops_the_record_and_marks_its_partition() {
        let mut outbox = Outbox::new(10);
        assert!(outbox.post(b"1234567890", posted(1)));
        outbox.begin_batch();
        assert!(!outbox.post(b"123", posted(2)));
        assert_eq!(outbox.take_diverged().iter().collect::<Vec<_>>(), [Partition(2)]);
        assert!(outbox.take_diverged().is_empty());
    }

    #[test]
    fn frame_overflow_is_detected() {
        let mut outbox = Outbox::new(usize::MAX);
        let record = vec![0; RECORD_BYTES_MAX];
        assert!(!outbox.would_overflow(&record), "alone it fits");
        outbox.post(b"1", posted(1));
        assert!(outbox.would_overflow(&record) && !outbox.would_overflow(&record[1..]));
    }

    #[test]
    fn batches_are_admitted_whole() {
        let mut outbox = Outbox::new(10);
        outbox.begin_batch();
        assert!((0..3).all(|_| outbox.post(b"12345678", posted(1))));
        outbox.begin_batch();
        assert!(!outbox.post(b"1", posted(1)));
        outbox.seal(bare).expect("records wait");
        outbox.acknowledged(outbox.last_sealed());
        assert!(!outbox.post(b"1", posted(1)), "room in the middle of a batch would let half of it pass");
        outbox.begin_batch();
        assert!(outbox.post(b"1", posted(1)));
    }

    #[test]
    fn lost_link_returns_tickets_and_marks_partitions() {
        let mut outbox = Outbox::new(1_000);
        outbox.post(b"a", posted(1));
        assert_eq!(
            outbox
                .seal(|sequence, count, records| [&[sequence as u8, count as u8], records].concat().into())
                .as_deref(),
            Some(&b"\x01\x01a"[..])
        );
        outbox.post(b"b", posted(2));
        let lost = outbox.lose_all();
        assert_eq!(lost.waiting.into_iter().map(|ticket| ticket.tally).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(lost.encoded, [&b"a"[..], b"b"]);
        assert_eq!(outbox.take_diverged().count(), 2);
        assert_eq!(outbox.bytes(), 0);
        assert!(outbox.is_acknowledged_to(u64::MAX));
    }

    proptest! {
        #[test]
        fn byte_count_tracks_outstanding_records(steps in prop::collection::vec((0u8..4, 1usize..200), 1..200)) {
            let mut outbox = Outbox::new(500);
            let mut open = 0usize;
            let mut sent = std::collections::VecDeque::new();
            let mut fits = true;
            for (step, size) in steps {
                match step {
                    3 => {
                        fits = outbox.bytes() < 500;
                        outbox.begin_batch();
                    }
                    0 => {
                        prop_assert_eq!(outbox.post(&vec![0; size], posted(0)), fits);
                        open += if fits { size } else { 0 };
                    }
                    1 => {
                        let frame = outbox.seal(bare);
                        prop_assert_eq!(frame.as_ref().map_or(0, Bytes::len), open);
                        sent.extend(frame.map(|_| (outbox.last_sealed(), std::mem::take(&mut open))));
                    }
                    _ => {
                        if let Some((sequence, _)) = sent.pop_front() {
                            prop_assert!(!outbox.is_acknowledged_to(sequence));
                            prop_assert!(!outbox.acknowledged(sequence).is_empty());
                            prop_assert!(outbox.is_acknowledged_to(sequence));
                        }
                    }
                }
                prop_assert_eq!(outbox.bytes(), open + sent.iter().map(|(_, n)| n).sum::<usize>());
            }
        }
    }
}
