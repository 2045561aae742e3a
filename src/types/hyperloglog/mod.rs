//! The HyperLogLog of Redis: its string formats and its estimator.

pub(crate) mod estimate;
pub(crate) mod sketch;
