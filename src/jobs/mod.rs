//! The stored records of the scheduler (jobs, routes and hooks) and the operations on them.

pub(crate) mod cron;
pub(crate) mod cron_syntax;
pub(crate) mod endpoint;
pub(crate) mod hook;
pub(crate) mod job;
pub(crate) mod list;
pub(crate) mod op;
pub(crate) mod route;
#[cfg(test)]
mod tests;
