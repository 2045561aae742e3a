//! Hashing and estimation, with the parameters that Redis uses.

use crate::types::murmur::murmur_hash_64a;

const INDEX_BITS: usize = 14;
const RANK_BITS: usize = 64 - INDEX_BITS;
pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;

/// The highest rank seen for each index.
pub(crate) type Registers = [u8; REGISTERS];

const SEED: u64 = 0xadc8_3b19;

/// An element's register index and its rank, the position of the lowest set bit in the rest of its hash.
pub(crate) fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur_hash_64a(element, SEED);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1)
}

/// The improved estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
pub(crate) fn cardinality(registers: &Registers) -> u64 {
    let mut histogram = [0u32; 256];
    for block in registers.chunks_exact(8) {
        // Small sets leave most blocks empty.
        if block == [0; 8] {
            histogram[0] += 8;
        } else {
            for rank in block {
                histogram[usize::from(*rank)] += 1;
            }
        }
    }
    let m = REGISTERS as f64;
    let count = |rank: usize| f64::from(histogram[rank]);
    let saturated = m * tau(1.0 - count(RANK_BITS + 1) / m);
    let sum = (1..=RANK_BITS).rfold(saturated, |sum, rank| (sum + count(rank)) / 2.0) + m * sigma(count(0) / m);
    (std::f64::consts::LOG2_E / 2.0 * m * m / sum).round() as u64
}

/// Both series converge to full precision within this many terms.
const TERMS: usize = 64;

/// The correction for the fraction `x` of registers that are zero. At 1 it is large enough to make the estimate 0.
fn sigma(mut x: f64) -> f64 {
    let mut sum = x;
    let mut weight = 1.0;
    for _ in 0..TERMS {
        x *= x;
        sum += x * weight;
        weight *= 2.0;
    }
    sum
}

/// The correction for saturated registers, given the fraction `x` of the others.
fn tau(mut x: f64) -> f64 {
    let mut sum = 1.0 - x;
    let mut weight = 1.0;
    for _ in 0..TERMS {
        x = x.sqrt();
        weight /= 2.0;
        sum -= (1.0 - x) * (1.0 - x) * weight;
    }
    sum / 3.0
}
