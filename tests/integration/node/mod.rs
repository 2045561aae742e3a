//! One process: its options, input files, signals, admin endpoint and resource limits.

mod adversity;
pub(crate) mod inputs;
mod options;
mod process;
