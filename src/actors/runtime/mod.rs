//! Services and types that the actors share. This module depends on no actor.

#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod admission;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod auth;
pub(crate) mod blob_state;
pub(crate) mod catalog;
pub mod clock;
pub(crate) mod ending;
pub(crate) mod freeze_guard;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod identity;
pub(crate) mod indexing;
pub(crate) mod job_metrics;
pub(crate) mod keyspace_state;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod latency;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod lazy_free;
pub(crate) mod other_cluster;
pub(crate) mod overrides;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod process;
pub(crate) mod query;
pub(crate) mod rates;
pub(crate) mod samples;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod settings;
pub(crate) mod task;
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub mod view;
pub(crate) mod visit;
pub(crate) mod wait;
