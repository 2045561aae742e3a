//! The simulator: nodes and their clients on a simulated network and clock, determined by one seed. Shared by
//! `tests/sim` and `examples/simulate.rs`.

mod cache;
pub(crate) mod checks;
mod client;
mod cluster;
mod collections;
mod combined;
mod convergence;
mod disks;
mod faults;
mod history;
mod jobs;
mod level_one;
mod local_reads;
mod networks;
mod objects;
mod operations;
mod pauses;
mod replication_factor;
mod rng;
mod run;
mod scenario;
mod search;
mod strong;
mod transactions;

pub(crate) use level_one::Losses;
pub(crate) use run::{Outcome, Task, run};
pub(crate) use scenario::Scenario;
pub(crate) use strong::checker;
