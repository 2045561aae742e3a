//! Builds the listpacks that hold the entries of a stream.

use super::Target;

/// The total size in four bytes, and the number of elements in two.
const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;

pub(super) struct Listpack {
    bytes: Vec<u8>,
    count: usize,
    target: Target,
    /// An element has a length for which the servers expect different encodings.
    pub(super) has_ambiguous_length: bool,
}

impl Listpack {
    pub(super) fn new(target: Target) -> Self {
        Self { bytes: vec![0; HEADER_BYTES], count: 0, target, has_ambiguous_length: false }
    }

    pub(super) fn integer(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            -0x1000..0x1000 => self.push(&(0xc000 | number as u16 & 0x1fff).to_be_bytes(), &[]),
            -0x8000_0000..0x8000_0000 => self.push(&[0xf3], &number.to_le_bytes()[..4]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn count(&mut self, count: usize) {
        self.integer(count as i64);
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        match string.len() {
            len @ ..0x40 => self.push(&[0x80 | len as u8], string),
            len @ 0x40..0x1000 => self.push(&(0xe000 | len as u16).to_be_bytes(), string),
            len => self.push(&((len as u64) << 8 | 0xf0).to_le_bytes()[..5], string),
        }
    }

    /// Appends an element, and then its length in groups of seven bits, for reading backwards.
    fn push(&mut self, head: &[u8], data: &[u8]) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(data);
        self.count += 1;
        let len = head.len() + data.len();
        let mut groups = len.ilog2() / 7 + 1;
        // Redis 7.4 needs one more group if two or more are exactly full. Redis 8.8 and Valkey 9.1 refuse that.
        if groups > 1 && len + 1 == 1 << (7 * groups) {
            self.has_ambiguous_length = true;
            groups += u32::from(self.target == Target::Redis7);
        }
        let group = |n: u32| (len >> (7 * n)) as u8 & 0x7f | u8::from(n + 1 < groups) << 7;
        self.bytes.extend((0..groups).rev().map(group));
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = u32::try_from(self.bytes.len()).expect("a stream entry is smaller than 4 GiB");
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes());
        self.bytes
    }
}
