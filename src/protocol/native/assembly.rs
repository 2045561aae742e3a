//! Reassembles frames from socket reads. Each large frame gets an exactly sized allocation, so that a value taken from
//! it does not pin other data.

use bytes::{Buf, Bytes, BytesMut};

use super::frame::{self, FrameError, LENGTH_BYTES};
use crate::base::limits::{LARGE_VALUE_BYTES, READ_CHUNK_BYTES};
use crate::protocol::buffer::make_room;

/// The frame reassembly buffer of one connection.
#[derive(Debug, Default)]
pub struct Assembly {
    buf: BytesMut,
    large: Option<Large>,
}

/// The payload of a large frame, as far as it has arrived.
#[derive(Debug)]
struct Large {
    bytes: BytesMut,
    whole: usize,
}

impl Assembly {
    /// Starts with the bytes already read into `buf`.
    pub fn new(buf: BytesMut) -> Self {
        Self { buf, large: None }
    }

    /// Cuts off the next complete frame's payload.
    ///
    /// # Errors
    /// [`FrameError::TooLong`] before any of an oversized frame is kept.
    pub fn cut(&mut self, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
        if self.large.is_none() {
            let Some(whole) = frame::declared_length(&self.buf, bytes_max)? else { return Ok(None) };
            if whole < LARGE_VALUE_BYTES {
                return frame::cut(&mut self.buf, bytes_max);
            }
            self.buf.advance(LENGTH_BYTES);
            let received = self.buf.len().min(whole);
            let mut bytes = BytesMut::new();
            make_room(&mut bytes, received, whole);
            bytes.extend_from_slice(&self.buf[..received]);
            self.buf.advance(received);
            self.large = Some(Large { bytes, whole });
        }
        let complete = self.large.take_if(|large| large.bytes.len() == large.whole);
        Ok(complete.map(|large| large.bytes.freeze()))
    }

    /// Returns the buffer to read into. Call before each read, after [`Self::cut`] has returned `None`.
    pub fn read_target(&mut self) -> &mut BytesMut {
        match &mut self.large {
            Some(Large { bytes, whole }) => {
                make_room(bytes, 1, *whole);
                bytes
            }
            None => {
                self.buf.reserve(READ_CHUNK_BYTES);
                &mut self.buf
            }
        }
    }

    #[cfg(feature = "server")]
    pub(crate) fn awaits_huge_frame(&self) -> bool {
        self.large.as_ref().is_some_and(|large| large.whole >= crate::base::limits::HUGE_VALUE_BYTES)
    }

    /// Bytes held of frames not yet cut.
    pub fn held_bytes(&self) -> usize {
        self.buf.len() + self.large.as_ref().map_or(0, |large| LENGTH_BYTES + large.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::FRAME_BYTES_MAX;
    use crate::protocol::buffer::LARGE_START_BYTES;
    use bytes::BufMut;
    use proptest::prelude::*;

    /// Feeds `wire` in chunks of at most `piece` bytes.
    fn assemble(wire: &[u8], piece: usize) -> Vec<Bytes> {
        let mut assembly = Assembly::default();
        let mut wire = wire;
        let mut frames = Vec::new();
        while !wire.is_empty() {
            let target = assembly.read_target();
            let taken = piece.min(target.capacity() - target.len()).min(wire.len());
            target.put_slice(&wire[..taken]);
            wire.advance(taken);
            while let Some(frame) = assembly.cut(FRAME_BYTES_MAX).unwrap() {
                frames.push(frame);
            }
        }
        assert_eq!(assembly.held_bytes(), 0);
        frames
    }

    fn wire(lengths: &[usize]) -> Vec<u8> {
        let mut wire = Vec::new();
        for (n, length) in lengths.iter().enumerate() {
            wire.put_u32_le(u32::try_from(*length).unwrap());
            wire.extend((0..*length).map(|at| (at + n) as u8));
        }
        wire
    }

    fn memory(held: Bytes) -> usize {
        held.try_into_mut().expect("the buffer is not shared").capacity()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]
        #[test]
        fn frames_come_out_as_they_went_in(
            lengths in prop::collection::vec(prop_oneof![0usize..40, 32_000usize..34_000, 60_000usize..300_000], 0..6),
            piece in prop_oneof![1_000usize..5_000, Just(usize::MAX)],
        ) {
            let wire = wire(&lengths);
            let mut plain = BytesMut::from(&wire[..]);
            let mut expected = Vec::new();
            while let Some(frame) = frame::cut(&mut plain, FRAME_BYTES_MAX).unwrap() {
                expected.push(frame);
            }
            let frames = assemble(&wire, piece);
            prop_assert_eq!(frames.iter().map(Bytes::len).collect::<Vec<_>>(), lengths);
            prop_assert_eq!(&frames, &expected);
            for frame in frames.into_iter().chain(expected).filter(|frame| frame.len() >= LARGE_VALUE_BYTES) {
                prop_assert_eq!(frame.len(), memory(frame));
            }
        }
    }

    #[test]
    fn a_length_alone_allocates_little() {
        let mut assembly = Assembly::default();
        assembly.read_target().put_u32_le(u32::try_from(FRAME_BYTES_MAX).unwrap());
        assert_eq!(assembly.cut(FRAME_BYTES_MAX), Ok(None));
        assert_eq!(assembly.read_target().capacity(), LARGE_START_BYTES);
        assert_eq!(assembly.held_bytes(), LENGTH_BYTES);
        assert!(matches!(assembly_of(1_025).cut(1_024), Err(FrameError::TooLong { bytes: 1_025, max: 1_024 })));
    }

    fn assembly_of(length: u32) -> Assembly {
        Assembly::new(BytesMut::from(&length.to_le_bytes()[..]))
    }

    #[test]
    fn a_value_keeps_little_more_than_itself_in_memory() {
        for (frame_bytes, value_bytes) in
            [(33_000, 32_900), (90_000, 33_000), (40_000, 30_100), (64 << 20, 33_000), (100, 99)]
        {
            let mut frames = assemble(&wire(&[20, frame_bytes, 20]), usize::MAX);
            let frame = frames.swap_remove(1);
            drop(frames);
            let value = frame::share(&frame, &frame[..value_bytes]);
            drop(frame);
            assert_eq!(value.len(), value_bytes);
            assert!(memory(value) <= value_bytes * 4 / 3, "{value_bytes} of {frame_bytes}");
        }
    }
}
