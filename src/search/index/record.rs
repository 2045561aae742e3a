//! What an index remembers of a document. With it, a document can be removed, and its phrases and numbers can be
//! checked, without the stored value.
//!
//! The data is the key, followed by *runs* of 32-bit words. A run's first word has the position of its field in the
//! highest 10 bits and the number of other words in the rest. Those are the terms of one text in order, the tags of a
//! field, the slots of its vectors, or the halves of its numbers.

use crate::base::hlc::UnixMs;

const LENGTH_BITS: u32 = 22;
/// A longer value takes several runs. This is even, so that no number is split.
const RUN_WORDS_MAX: usize = (1 << LENGTH_BITS) - 2;

pub(in crate::search) struct Record {
    pub(super) data: Box<[u8]>,
    pub(super) key_bytes: u32,
    /// The time of the value's version. It orders results that rank the same.
    pub(in crate::search) time: u64,
    pub(in crate::search) deadline: UnixMs,
    pub(in crate::search) score: f32,
    /// The sum and the maximum of its terms' frequencies.
    pub(in crate::search) length: u32,
    pub(in crate::search) frequency_max: u16,
    pub(in crate::search) partition: u16,
}

/// Appends a field's words. Even none make a run, which shows that the document has the field.
pub(super) fn put_runs(data: &mut Vec<u8>, field: usize, words: &[u32]) {
    let empty_run = words.is_empty().then_some(words);
    for run in words.chunks(RUN_WORDS_MAX).chain(empty_run) {
        let header = (field as u32) << LENGTH_BITS | run.len() as u32;
        data.extend_from_slice(&header.to_le_bytes());
        for word in run {
            data.extend_from_slice(&word.to_le_bytes());
        }
    }
}

/// The halves of a number, which sort as the numbers do.
#[inline]
pub(in crate::search) fn ordered(number: f64) -> [u32; 2] {
    // Adding zero turns -0 into 0.
    let bits = (number + 0.0).to_bits();

    // The bits of negative floats sort in reverse, so they are inverted. Setting the top bit puts the others above.
    let bits = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    [(bits >> 32) as u32, bits as u32]
}

#[derive(Clone, Copy)]
pub(in crate::search) struct Run<'a> {
    pub(in crate::search) field: usize,
    words: &'a [[u8; 4]],
}

impl<'a> Run<'a> {
    #[inline]
    pub(in crate::search) fn terms(self) -> impl Iterator<Item = u32> + use<'a> {
        self.words.iter().map(|word| u32::from_le_bytes(*word))
    }

    #[inline]
    pub(in crate::search) fn numbers(self) -> impl Iterator<Item = f64> + use<'a> {
        // The inverse of `ordered`.
        self.words.as_chunks().0.iter().map(|&[high, low]| {
            let bits = u64::from(u32::from_le_bytes(high)) << 32 | u64::from(u32::from_le_bytes(low));
            f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
        })
    }
}

impl Record {
    #[inline]
    pub(in crate::search) fn key(&self) -> &[u8] {
        &self.data[..self.key_bytes as usize]
    }

    #[inline]
    pub(in crate::search) fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        let mut rest = self.data[self.key_bytes as usize..].as_chunks().0;
        std::iter::from_fn(move || {
            let header = u32::from_le_bytes(*rest.split_off_first()?) as usize;
            let length = header % (1 << LENGTH_BITS);
            let words = rest.split_off(..length)?;
            Some(Run { field: header >> LENGTH_BITS, words })
        })
    }

    #[inline]
    pub(in crate::search) fn numbers(&self, field: usize) -> impl Iterator<Item = f64> {
        self.runs().filter(move |run| run.field == field).flat_map(Run::numbers)
    }
}
