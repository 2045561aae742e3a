//! Redis's string formats for a HyperLogLog.
//!
//! The header is `HYLL`, a format byte, three unused bytes and a little-endian cached count, whose top bit marks it as
//! stale. The dense format has six bits per register, lowest bits first. The sparse format has runs of equal registers:
//! `00llllll` or `01llllll llllllll` for zeros, and `1rrrrrll` for a rank. Lengths and ranks are stored minus 1.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::estimate::{REGISTERS, Registers};
use crate::base::error::ErrorText;

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";
const FORMAT_OFFSET: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// The default of Redis's `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_RANK_MAX: u8 = 32;
/// Longest run with a rank above zero.
const RANK_RUN_MAX: usize = 4;
/// Attempts to join runs after a change. The same number as in Redis gives the same bytes.
const JOIN_STEPS: usize = 5;

/// A value with a valid header. It is copied when it first changes.
pub(crate) struct Sketch<'a>(Cow<'a, [u8]>);

struct Run {
    rank: u8,
    len: usize,
    /// The offset of the next run.
    end: usize,
}

fn run_at(bytes: &[u8], at: usize) -> Option<Run> {
    let first = *bytes.get(at)?;
    let low = usize::from(first & 0x3f);
    Some(match first >> 6 {
        0 => Run { rank: 0, len: low + 1, end: at + 1 },
        1 => Run { rank: 0, len: (low << 8 | usize::from(*bytes.get(at + 1)?)) + 1, end: at + 2 },
        _ => Run { rank: (first >> 2 & 0x1f) + 1, len: (low & 3) + 1, end: at + 1 },
    })
}

/// Encodes pairs of a rank and a length, omitting empty runs.
fn encode_runs(runs: &[(u8, usize)]) -> SmallVec<[u8; 8]> {
    let mut out = SmallVec::new();
    for &run in runs {
        match run {
            (_, 0) => {}
            (0, len @ ..=64) => out.push(len as u8 - 1),
            (0, len) => out.extend((0x4000 | (len as u16 - 1)).to_be_bytes()),
            (rank, len) => out.push(0x80 | (rank - 1) << 2 | (len as u8 - 1)),
        }
    }
    out
}

fn join_runs(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOIN_STEPS {
        let Some(run) = run_at(bytes, at) else { return };
        match run_at(bytes, run.end) {
            Some(next) if run.rank > 0 && next.rank == run.rank && run.len + next.len <= RANK_RUN_MAX => {
                bytes.splice(at..next.end, encode_runs(&[(run.rank, run.len + next.len)]));
            }
            _ => at = run.end,
        }
    }
}

/// Reads four dense registers from three bytes.
fn unpack(bytes: &[u8]) -> [u8; 4] {
    [bytes[0], bytes[0] >> 6 | bytes[1] << 2, bytes[1] >> 4 | bytes[2] << 4, bytes[2] >> 2].map(|rank| rank & 0x3f)
}

fn pack(ranks: &[u8]) -> [u8; 3] {
    [ranks[0] | ranks[1] << 6, ranks[1] >> 2 | ranks[2] << 4, ranks[2] >> 4 | ranks[3] << 2]
}

impl<'a> Sketch<'a> {
    /// A new sketch, which counts as changed.
    pub(crate) fn empty() -> Self {
        Self([&b"HYLL"[..], &[SPARSE], &[0; 11], &encode_runs(&[(0, REGISTERS)])].concat().into())
    }

    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, ErrorText> {
        match (bytes.strip_prefix(b"HYLL"), bytes.len()) {
            (Some([DENSE, ..]), DENSE_BYTES) | (Some([SPARSE, ..]), HEADER_BYTES..) => Ok(Self(bytes.into())),
            _ => Err(NOT_A_SKETCH.into()),
        }
    }

    pub(crate) fn is_dense(&self) -> bool {
        self.0[FORMAT_OFFSET] == DENSE
    }

    pub(crate) fn is_changed(&self) -> bool {
        matches!(self.0, Cow::Owned(_))
    }

    pub(crate) fn cached_count(&self) -> Option<i64> {
        Some(i64::from_le_bytes(*self.0[..HEADER_BYTES].last_chunk()?)).filter(|count| *count >= 0)
    }

    /// Returns the value with its cached count marked as stale.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let mut bytes = self.0.into_owned();
        bytes[HEADER_BYTES - 1] |= 0x80;
        bytes
    }

    /// Raises each of `registers` to this sketch's rank.
    pub(crate) fn merge_into(&self, registers: &mut Registers) -> Result<(), ErrorText> {
        if self.is_dense() {
            for (four, bytes) in registers.chunks_exact_mut(4).zip(self.0[HEADER_BYTES..].chunks_exact(3)) {
                for (register, rank) in four.iter_mut().zip(unpack(bytes)) {
                    *register = rank.max(*register);
                }
            }
            return Ok(());
        }
        let mut at = HEADER_BYTES;
        let mut rest = &mut registers[..];
        while let Some(run) = run_at(&self.0, at) {
            let covered = rest.split_off_mut(..run.len).ok_or(CORRUPT)?;
            if run.rank > 0 {
                for register in covered.iter_mut() {
                    *register = run.rank.max(*register);
                }
            }
            at = run.end;
        }
        if rest.is_empty() && at == self.0.len() { Ok(()) } else { Err(CORRUPT.into()) }
    }

    pub(crate) fn set_dense(&mut self, registers: &Registers) {
        let bytes = self.0.to_mut();
        bytes.truncate(HEADER_BYTES);
        bytes[FORMAT_OFFSET] = DENSE;
        bytes.extend(registers.chunks_exact(4).flat_map(pack));
    }

    /// Sets a register to `rank` if it is lower.
    pub(crate) fn raise(&mut self, index: usize, rank: u8) -> Result<(), ErrorText> {
        if !self.is_dense() {
            if rank <= SPARSE_RANK_MAX && self.raise_sparse(index, rank)? {
                return Ok(());
            }
            let mut registers = [0; REGISTERS];
            self.merge_into(&mut registers)?;
            self.set_dense(&registers);
        }
        let at = HEADER_BYTES + index / 4 * 3;
        let mut ranks = unpack(&self.0[at..]);
        if ranks[index % 4] < rank {
            ranks[index % 4] = rank;
            self.0.to_mut()[at..at + 3].copy_from_slice(&pack(&ranks));
        }
        Ok(())
    }

    /// Returns false, without a change, if the result is too large for the sparse format.
    fn raise_sparse(&mut self, mut index: usize, rank: u8) -> Result<bool, ErrorText> {
        let mut previous = HEADER_BYTES;
        let mut at = HEADER_BYTES;
        let mut run = run_at(&self.0, at).ok_or(CORRUPT)?;
        while index >= run.len {
            index -= run.len;
            previous = at;
            at = run.end;
            run = run_at(&self.0, at).ok_or(CORRUPT)?;
        }
        if run.rank < rank {
            let split = encode_runs(&[(run.rank, index), (rank, 1), (run.rank, run.len - index - 1)]);
            if self.0.len() + split.len() - (run.end - at) > SPARSE_BYTES_MAX.max(self.0.len()) {
                return Ok(false);
            }
            self.0.to_mut().splice(at..run.end, split);
            join_runs(self.0.to_mut(), previous);
        }
        Ok(true)
    }
}
