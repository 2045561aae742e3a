//! What a store provides for a query.

use super::document::Source;
use super::index::{Index, Record};
use super::limits::Budget;
use super::plan::Plan;
use crate::base::error::ErrorText;
use crate::base::hlc::UnixMs;
use crate::types::collection::CollectionRef;

/// The units of work for the lookup of a key.
const LOOKUP_WORK: usize = 4;

pub(crate) struct Context<'a> {
    pub(crate) index: &'a Index,
    /// The partitions to search. `None` is all.
    pub(crate) includes: Option<&'a dyn Fn(usize) -> bool>,
    /// The value of a key in a partition. If it is not in memory, the store discards the reply and repeats the query.
    pub(crate) value: &'a dyn Fn(usize, &[u8]) -> Option<CollectionRef<'a>>,
    pub(crate) now: UnixMs,
    pub(crate) budget: &'a Budget<'a>,
}

impl<'a> Context<'a> {
    /// Returns true if the document is live, and is among those that are searched.
    #[inline]
    pub(super) fn is_wanted(&self, plan: &Plan, record: &Record) -> bool {
        record.deadline > self.now
            && self.includes.is_none_or(|includes| includes(record.partition.into()))
            && plan.keys.as_ref().is_none_or(|keys| keys.contains(record.key()))
    }

    pub(super) fn source(&self, record: &'a Record) -> Result<Option<Source<'a>>, ErrorText> {
        let value = (self.value)(record.partition.into(), record.key());
        self.budget.spend(LOOKUP_WORK)?;
        Ok(value.map(|value| Source { key: record.key(), value, now: self.now }))
    }
}
