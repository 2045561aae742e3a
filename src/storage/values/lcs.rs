//! Longest common subsequence, with the same tie-breaking and match ranges as Redis's `LCS`. The table uses one bit per
//! pair of bytes and is filled incrementally.

use crate::commands::request::LcsOutput;
use crate::protocol::resp::value::Value;

/// A matching substring, as inclusive byte ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Match {
    /// The range in the first value.
    pub a: (usize, usize),
    /// The range in the second value.
    pub b: (usize, usize),
}

impl Match {
    /// Length of the match.
    pub fn bytes(&self) -> usize {
        self.a.1 - self.a.0 + 1
    }
}

/// An incremental LCS computation.
pub struct Lcs<'a> {
    a: &'a [u8],
    b: &'a [u8],
    /// Lengths for the last row filled.
    row: Vec<u32>,
    /// One bit per cell, set if backtracking moves up rather than left.
    up: Vec<u64>,
    /// Rows filled.
    filled: usize,
}

impl<'a> Lcs<'a> {
    /// Creates an unfilled table.
    ///
    /// # Panics
    /// If [`Self::table_bytes`] returns `None` for these lengths.
    pub fn new(a: &'a [u8], b: &'a [u8]) -> Self {
        assert!(Self::table_bytes(a.len(), b.len()).is_some(), "LCS table size overflows");
        Self { a, b, row: vec![0; b.len() + 1], up: vec![0; a.len() * words(b.len())], filled: 0 }
    }

    /// Size of the table that Redis would allocate, 32 times the size of this one. `None` on overflow.
    pub fn table_bytes(a: usize, b: usize) -> Option<usize> {
        let bytes = (a + 1).checked_mul(b + 1)?.checked_mul(size_of::<u32>())?;
        (a.max(b) < u32::MAX as usize).then_some(bytes)
    }

    /// Fills about `pairs` cells, and at least one row. Returns false if the table was already complete.
    pub fn fill(&mut self, pairs: usize) -> bool {
        let rows = (pairs / (self.b.len() + 1)).max(1);
        let last = self.a.len().min(self.filled + rows);
        let any = self.filled < last;
        for row in self.filled..last {
            self.fill_row(row);
        }
        self.filled = last;
        any
    }

    fn fill_row(&mut self, row: usize) {
        let words = words(self.b.len());
        let up = &mut self.up[row * words..(row + 1) * words];
        let mut diagonal = 0;
        let mut left = 0;
        for (column, (byte, length)) in self.b.iter().zip(&mut self.row[1..]).enumerate() {
            let above = *length;
            if self.a[row] == *byte {
                left = diagonal + 1;
            } else if above > left {
                up[column / 64] |= 1 << (column % 64);
                left = above;
            }
            *length = left;
            diagonal = above;
        }
    }

    /// Length of the subsequence. The table must be complete.
    pub fn bytes(&self) -> usize {
        self.row.last().map_or(0, |length| *length as usize)
    }

    /// Returns the subsequence and its matches, last match first, as Redis does. The table must be complete.
    pub fn trace(&self) -> (Vec<u8>, Vec<Match>) {
        let mut i = self.a.len();
        let mut j = self.b.len();
        let mut text = Vec::with_capacity(self.bytes());
        let mut matches = Vec::new();
        let mut piece: Option<Match> = None;
        while i > 0 && j > 0 {
            if self.a[i - 1] == self.b[j - 1] {
                i -= 1;
                j -= 1;
                text.push(self.a[i]);
                let grown = piece.get_or_insert(Match { a: (i, i), b: (j, j) });
                grown.a.0 = i;
                grown.b.0 = j;
            } else {
                matches.extend(piece.take());
                if self.is_up(i - 1, j - 1) { i -= 1 } else { j -= 1 }
            }
        }
        matches.extend(piece);
        text.reverse();
        (text, matches)
    }

    fn is_up(&self, row: usize, column: usize) -> bool {
        self.up[row * words(self.b.len()) + column / 64] >> (column % 64) & 1 == 1
    }
}

/// Words of bits in a row.
fn words(columns: usize) -> usize {
    columns.div_ceil(64)
}

impl Lcs<'_> {
    /// The reply of `LCS`, once the table is filled.
    pub(crate) fn reply(&self, want: LcsOutput) -> Value {
        match want {
            LcsOutput::Length => int(self.bytes()),
            LcsOutput::Text => Value::Bulk(self.trace().0.into()),
            LcsOutput::Matches { shortest, with_length } => {
                let (_, matches) = self.trace();
                let long = matches.iter().filter(|found| found.bytes() >= shortest);
                let matches = long.map(|found| encode_match(found, with_length)).collect();
                Value::Map(vec![
                    (Value::bulk("matches"), Value::Array(matches)),
                    (Value::bulk("len"), int(self.bytes())),
                ])
            }
        }
    }
}

fn encode_match(found: &Match, with_length: bool) -> Value {
    let span = |(first, last)| Value::Array(vec![int(first), int(last)]);
    let mut parts = vec![span(found.a), span(found.b)];
    if with_length {
        parts.push(int(found.bytes()));
    }
    Value::Array(parts)
}

fn int(number: usize) -> Value {
    Value::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn done<'a>(a: &'a [u8], b: &'a [u8], pairs: usize) -> Lcs<'a> {
        let mut lcs = Lcs::new(a, b);
        while lcs.fill(pairs) {}
        lcs
    }

    #[test]
    fn the_example_of_the_documentation_is_found_in_the_same_pieces() {
        let lcs = done(b"ohmytext", b"mynewtext", 1);
        let (text, matches) = lcs.trace();
        assert_eq!((&text[..], lcs.bytes()), (&b"mytext"[..], 6));
        assert_eq!(matches, [Match { a: (4, 7), b: (5, 8) }, Match { a: (2, 3), b: (0, 1) }]);
        assert_eq!(matches[0].bytes(), 4);
    }

    #[test]
    fn values_that_share_no_byte_have_no_subsequence() {
        for (a, b) in [(&b""[..], &b""[..]), (b"", b"x"), (b"x", b""), (b"ab", b"cd")] {
            let lcs = done(a, b, 100);
            assert_eq!((lcs.bytes(), lcs.trace()), (0, (vec![], vec![])));
        }
    }

    #[test]
    fn table_size_matches_redis() {
        assert_eq!(Lcs::table_bytes(0, 0), Some(4));
        assert_eq!(Lcs::table_bytes(9, 19), Some(10 * 20 * 4));
        assert_eq!(Lcs::table_bytes(u32::MAX as usize, 1), None);
    }

    proptest! {
        #[test]
        fn result_is_an_lcs(
            a in prop::collection::vec(0u8..4, 0..90),
            b in prop::collection::vec(0u8..4, 0..90),
            pairs in 1usize..500,
        ) {
            let lcs = done(&a, &b, pairs);
            let (text, matches) = lcs.trace();
            let joined = |side: fn(&Match) -> (usize, usize), of: &[u8]| -> Vec<u8> {
                matches.iter().rev().flat_map(|m| of[side(m).0..=side(m).1].to_vec()).collect()
            };
            prop_assert_eq!(text.len(), lcs.bytes());
            prop_assert_eq!(&joined(|m| m.a, &a), &text);
            prop_assert_eq!(&joined(|m| m.b, &b), &text);
            // The textbook's table.
            let mut table = vec![vec![0usize; b.len() + 1]; a.len() + 1];
            for i in 1..=a.len() {
                for j in 1..=b.len() {
                    table[i][j] = if a[i - 1] == b[j - 1] {
                        table[i - 1][j - 1] + 1
                    } else {
                        table[i - 1][j].max(table[i][j - 1])
                    };
                }
            }
            prop_assert_eq!(lcs.bytes(), table[a.len()][b.len()]);
        }
    }
}
