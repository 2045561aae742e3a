//! Pages about the whole cluster. The node asks every member for its part, and names those that do not answer.

mod cluster;
mod job_counts;
mod lists;
mod parts;
mod sampler;
mod settings;

pub(crate) use cluster::cluster;
pub(crate) use job_counts::job_counts;
pub(crate) use lists::{ENTRIES_MAX, own_slow_log};
pub(crate) use parts::{CLIENTS, SLOW_LOG, member_lists};
pub(crate) use sampler::sample_continuously;
pub(crate) use settings::{list_settings, missing_mode, overridden_limits, reset_setting, set_restoring};
