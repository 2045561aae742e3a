//! The options of a `VECTOR` field, and the formats of its values.

use super::quantization::Metric;
use crate::base::error::ErrorText;
use crate::search::args::{Args, bad, keyword, shown, unsupported};
use crate::search::limits::{DEGREE_MAX, DIMENSIONS_MAX, EF_CONSTRUCTION_MAX, HITS_MAX};

const ELEMENTS: [(&str, Element); 4] = [
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BrainFloat16),
];
const METRICS: [(&str, Metric); 3] = [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

/// The type of a vector's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Element {
    Float32,
    Float64,
    Float16,
    BrainFloat16,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::search) struct Spec {
    element: Element,
    pub(in crate::search) dimensions: usize,
    pub(super) metric: Metric,
    /// `None` for `FLAT`.
    pub(in crate::search) graph: Option<GraphOptions>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::search) struct GraphOptions {
    /// `M`.
    pub(in crate::search) degree: usize,
    pub(in crate::search) ef_construction: usize,
    pub(in crate::search) ef_runtime: usize,
    /// A range query explores beyond its radius by this share.
    pub(in crate::search) epsilon: f64,
}

impl Spec {
    /// Reads what follows `VECTOR`.
    pub(in crate::search) fn parse(args: &mut Args<'_>) -> Result<Self, ErrorText> {
        let algorithm = keyword(args.value("vector similarity algorithm")?);
        let mut graph = match &*algorithm {
            "FLAT" => None,
            "HNSW" => Some(GraphOptions { degree: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 }),
            _ => return Err(unsupported(&format!("the vector algorithm `{}`", shown(algorithm.as_bytes())))),
        };

        let pairs = &mut Args(args.list("vector similarity number of parameters")?);
        let mut element = None;
        let mut dimensions = None;
        let mut metric = None;
        while let Some(name) = pairs.take().map(|name| keyword(name)) {
            let option = &format!("vector similarity {algorithm} index `{name}`");
            let mut count = |max: usize| match pairs.count(option)? {
                count if (1..=max).contains(&count) => Ok(count),
                _ => Err(bad(option, &format!("Value is outside acceptable bounds, 1 to {max}"))),
            };

            match (&*name, &mut graph) {
                ("DIM", _) => dimensions = Some(count(DIMENSIONS_MAX)?),
                ("M", Some(graph)) => graph.degree = count(DEGREE_MAX)?,
                ("EF_CONSTRUCTION", Some(graph)) => graph.ef_construction = count(EF_CONSTRUCTION_MAX)?,
                ("EF_RUNTIME", Some(graph)) => graph.ef_runtime = count(HITS_MAX)?,
                ("EPSILON", Some(graph)) => graph.epsilon = pairs.number(option)?.max(0.0),
                // Memory is taken as needed.
                ("INITIAL_CAP" | "BLOCK_SIZE", _) => _ = pairs.count(option)?,
                ("TYPE", _) => element = Some(named(&ELEMENTS, "the vector type", pairs.value(option)?)?),
                ("DISTANCE_METRIC", _) => metric = Some(named(&METRICS, "the metric", pairs.value(option)?)?),
                _ => return Err(bad(&format!("algorithm {algorithm}"), &shown(name.as_bytes()))),
            }
        }

        let missing = |name: &str| {
            format!("Missing mandatory parameter: cannot create {algorithm} index without specifying {name} argument")
        };
        Ok(Self {
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
            graph,
        })
    }

    /// The names of its algorithm, type and metric.
    pub(in crate::search) fn names(&self) -> [&'static str; 3] {
        let algorithm = if self.graph.is_some() { "HNSW" } else { "FLAT" };
        let (element, _) = ELEMENTS[self.element as usize];
        let (metric, _) = METRICS[self.metric as usize];
        [algorithm, element, metric]
    }

    pub(in crate::search) fn blob_bytes(&self) -> usize {
        let element_bytes = match self.element {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::BrainFloat16 => 2,
        };
        self.dimensions * element_bytes
    }

    /// Reads little-endian numbers. Returns `None` if the size is wrong.
    pub(in crate::search) fn decode(&self, blob: &[u8]) -> Option<Vec<f64>> {
        if blob.len() != self.blob_bytes() {
            return None;
        }

        let halves = blob.as_chunks().0.iter().map(|bytes| u16::from_le_bytes(*bytes));
        Some(match self.element {
            Element::Float64 => blob.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes)).collect(),
            Element::Float32 => blob.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes).into()).collect(),
            Element::Float16 => halves.map(from_float16).collect(),
            // A bfloat16 is the upper half of a 32-bit float.
            Element::BrainFloat16 => halves.map(|bits| f32::from_bits(u32::from(bits) << 16).into()).collect(),
        })
    }

    /// Rounds a number of a JSON array to the precision that it would have in a blob.
    pub(in crate::search) fn round(&self, number: f64) -> f64 {
        let fraction_bits = match self.element {
            Element::Float64 | Element::Float32 => return self.round_distance(number),
            Element::Float16 => 10,
            Element::BrainFloat16 => 7,
        };

        // The bits of infinity mask the exponent, which leaves the largest power of two up to the number's magnitude.
        // `unit` is the distance between adjacent 16-bit numbers there.
        let power_of_two = f64::from_bits(number.to_bits() & f64::INFINITY.to_bits());
        let unit = (power_of_two / f64::from(1 << fraction_bits)).max(f64::MIN_POSITIVE);
        (number / unit).round_ties_even() * unit
    }

    pub(in crate::search) fn round_distance(&self, distance: f64) -> f64 {
        if self.element == Element::Float64 { distance } else { f64::from(distance as f32) }
    }

    /// The distance to the nearest of a document's vectors. Not a number sorts last.
    pub(in crate::search) fn distance(&self, target: &[f64], vectors: &[Vec<f64>]) -> f64 {
        let nearest = vectors.iter().map(|vector| self.metric.exact(target, vector)).fold(f64::NAN, f64::min);
        if nearest.is_nan() { f64::NAN } else { self.round_distance(nearest) }
    }
}

fn named<T: Copy>(table: &[(&str, T)], what: &str, name: &[u8]) -> Result<T, ErrorText> {
    let found = table.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    found.map(|(_, value)| *value).ok_or_else(|| unsupported(&format!("{what} `{}`", shown(name))))
}

/// Decodes IEEE 754 half precision: a sign, 5 bits of exponent with a bias of 15, and 10 bits of fraction.
fn from_float16(bits: u16) -> f64 {
    let sign = if bits >> 15 == 1 { -1.0 } else { 1.0 };
    let exponent = bits >> 10 & 31;
    let fraction = f64::from(bits & 1023);

    // A normal number is `(1 + fraction / 2^10) * 2^(exponent - 15)`. The exponent 0 marks a subnormal one.
    sign * match exponent {
        0 => fraction / f64::from(1 << 24),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        _ => (1024.0 + fraction) * f64::from(1 << exponent) / f64::from(1 << 25),
    }
}
