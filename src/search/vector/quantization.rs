//! Scalar quantization of vectors to 16 bits. It gives distances with a known error, so only the few vectors that may
//! be in a result need their exact distance.
#![allow(unsafe_code)]

use std::hash::Hash;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::base::prefetch::prefetch_all;

/// A vector is scaled to this length and rounded, so that no dot product exceeds 31 bits.
const LENGTH: f64 = i16::MAX as f64;
/// Covers the rounding of exact distances to 32 bits.
const MARGIN: f64 = 1.01;

/// The interval that contains an exact distance.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) low: f64,
    pub(super) high: f64,
}

/// A smaller distance is nearer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::search) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the dot product.
    InnerProduct,
    Cosine,
}

impl Metric {
    pub(super) fn exact(self, a: &[f64], b: &[f64]) -> f64 {
        let pairs = a.iter().zip(b);
        match self {
            Self::L2 => pairs.map(|(a, b)| (a - b) * (a - b)).sum(),
            Self::InnerProduct => 1.0 - pairs.map(|(a, b)| a * b).sum::<f64>(),
            Self::Cosine => {
                let [ab, aa, bb] = pairs.fold([0.0; 3], |[ab, aa, bb], (a, b)| [ab + a * b, aa + a * a, bb + b * b]);
                (1.0 - ab / (aa * bb).sqrt()).clamp(0.0, 2.0)
            }
        }
    }

    /// The distance between two quantized vectors. For the cosine it is doubled: the vectors have unit length, so their
    /// squared Euclidean distance is `2 - 2 cos`.
    #[inline]
    pub(super) fn estimate(self, a: &Quantized, b: &Quantized) -> f64 {
        let product = f64::from(dot(&a.values, &b.values)) * a.scale * b.scale;
        if self == Self::InnerProduct { 1.0 - product } else { a.squared_norm + b.squared_norm - 2.0 * product }
    }

    /// The lowest and highest possible distance between the original vectors.
    #[inline]
    pub(super) fn bounds(self, a: &Quantized, b: &Quantized) -> Bounds {
        let estimate = self.estimate(a, b);
        // Rounding has moved each element by at most half a unit, and so the vector by at most this many units.
        let rounding = MARGIN * (a.values.len() as f64).sqrt() / 2.0;

        if self == Self::InnerProduct {
            // The product with a zero vector is exact.
            if a.scale == 0.0 || b.scale == 0.0 {
                return Bounds { low: estimate, high: estimate };
            }
            // Each vector's error is multiplied by the other vector, and the two errors by each other.
            let error = a.scale * b.scale * rounding * (2.0 * LENGTH + rounding) + f64::from(f32::EPSILON);
            return Bounds { low: estimate - error, high: estimate + error };
        }

        // The triangle inequality holds for the Euclidean distance, not for its square.
        let euclidean = estimate.max(0.0).sqrt();
        let error = (a.scale + b.scale) * rounding;
        let factor = if self == Self::Cosine { 0.5 } else { 1.0 };
        let signed_square = |root: f64| root * root.abs() * factor;
        Bounds { low: signed_square(euclidean - error), high: signed_square(euclidean + error) }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Quantized {
    /// The vector's squared length, as rounded.
    squared_norm: f64,
    /// What a unit of `values` stands for.
    scale: f64,
    values: Arc<[i16]>,
}

impl Quantized {
    /// Returns `None` if the vector has no finite distance to others.
    pub(super) fn new(vector: &[f64], metric: Metric) -> Option<Self> {
        let length = vector.iter().map(|value| value * value).sum::<f64>().sqrt();
        if !length.is_finite() || length == 0.0 && metric == Metric::Cosine {
            return None;
        }

        let factor = if length > 0.0 { LENGTH / length } else { 0.0 };
        // The cast truncates, so adding a half away from zero rounds to the nearest integer.
        let quantize = |value: &f64| (value * factor + 0.5_f64.copysign(*value)) as i16;
        let values: Arc<[i16]> = vector.iter().map(quantize).collect();

        let represented_length = if metric == Metric::Cosine { 1.0 } else { length };
        let scale = represented_length / LENGTH;
        let squared_norm = f64::from(dot(&values, &values)) * scale * scale;
        Some(Self { squared_norm, scale, values })
    }

    pub(super) fn hash(&self, seed: u64) -> u32 {
        let mut hasher = Xxh3::with_seed(seed);
        (&self.values, self.scale.to_bits()).hash(&mut hasher);
        hasher.digest() as u32
    }

    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch_all(&*self.values);
    }
}

#[inline]
fn dot(a: &[i16], b: &[i16]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has the instructions that the function is compiled for.
        return unsafe { dot_avx2(a, b) };
    }
    dot_portable(a, b)
}

/// The compiler would use only half of each register for `dot_portable`.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_avx2(a: &[i16], b: &[i16]) -> i32 {
    use std::arch::x86_64::{__m256i, _mm256_add_epi32, _mm256_madd_epi16, _mm256_setzero_si256};
    use std::mem::transmute;

    let (a, a_rest) = a.as_chunks();
    let (b, b_rest) = b.as_chunks();

    let mut sums = _mm256_setzero_si256();
    // SAFETY: these types have the same size, and any bits are valid for them.
    let register = |values: &[i16; 16]| unsafe { transmute::<[i16; 16], __m256i>(*values) };
    for (a, b) in a.iter().zip(b) {
        sums = _mm256_add_epi32(sums, _mm256_madd_epi16(register(a), register(b)));
    }

    // SAFETY: as above.
    let sums = unsafe { transmute::<__m256i, [i32; 8]>(sums) };
    sums.into_iter().fold(dot_portable(a_rest, b_rest), i32::wrapping_add)
}

/// The compiler turns this into the vector instructions that its caller may use.
#[inline(always)]
fn dot_portable(a: &[i16], b: &[i16]) -> i32 {
    a.iter().zip(b).fold(0, |sum: i32, (a, b)| sum.wrapping_add(i32::from(*a).wrapping_mul(i32::from(*b))))
}
