//! Cluster logic: membership, failure detection, placement and repair. Deterministic: time and randomness are
//! arguments, and no decision depends on hash map order.

mod assignment;
mod balance;
pub(crate) mod features;
pub mod forget;
pub mod gossip;
pub mod hints;
pub mod leave;
pub mod link;
pub mod membership;
pub mod outbox;
pub mod partition_set;
pub mod placement;
pub mod plan;
pub mod pubsub;
pub mod ring;
pub mod safety;
pub mod settle;
pub mod slots;
#[cfg(test)]
pub(crate) mod specimen;
pub(crate) mod standby;
pub mod survey;
pub mod sync;
pub mod tally;
pub mod view;
