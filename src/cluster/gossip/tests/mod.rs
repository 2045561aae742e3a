//! Gossip scenarios on a simulated network, each run with many seeds.

mod chaos;
mod edges;
mod faults;
mod network;
mod timing;
