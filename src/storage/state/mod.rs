//! The parts of a `Store` beside its data: policies, and the state of unfinished work. None refers to `Store`.

mod eviction;
mod execution;
mod frequencies;
mod memory;
mod policy;
mod progress;
mod reads;
mod scripts;
mod search;

pub(super) use self::eviction::{AGE_MAX, EntryLocation, EvictionGuard, Evictor, Victims};
pub(super) use self::execution::{Execution, Register};
pub(super) use self::frequencies::Frequencies;
pub(super) use self::memory::Memory;
pub(super) use self::policy::StorePolicy;
pub(super) use self::progress::{Background, Cold, Recovery, SystemChanges};
pub(super) use self::reads::{ExpiredKeys, ReadLog};
pub(super) use self::scripts::Scripts;
pub(crate) use self::search::SearchSetup;
