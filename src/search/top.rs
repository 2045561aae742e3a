//! Keeps the first few of many items, in some order.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// Cutting less often than this saves little memory.
const SLACK_MIN: usize = 32;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Top<T> {
    pub(super) items: Vec<T>,
    /// The items have been cut, so `items[count - 1]` is the threshold that a new item must sort before.
    has_threshold: bool,
}

impl<T> Default for Top<T> {
    fn default() -> Self {
        Self { items: Vec::new(), has_threshold: false }
    }
}

impl<T> Top<T> {
    /// All calls must have the same `count` and `order`.
    #[inline]
    pub(super) fn offer(&mut self, item: T, count: usize, order: &dyn Fn(&T, &T) -> Ordering) -> Offer {
        if count == 0 || self.has_threshold && order(&item, &self.items[count - 1]).is_ge() {
            return Offer::Refused;
        }

        // Surplus items accumulate, so that one linear-time selection drops many of them.
        self.items.push(item);
        if self.items.len() < count.saturating_add(count.max(SLACK_MIN)) {
            return Offer::Added;
        }

        self.items.select_nth_unstable_by(count - 1, order);
        self.items.truncate(count);
        self.has_threshold = true;
        Offer::Cut
    }

    pub(super) fn into_sorted(mut self, count: usize, order: &dyn Fn(&T, &T) -> Ordering) -> Vec<T> {
        self.items.sort_unstable_by(order);
        self.items.truncate(count);
        self.items
    }
}

pub(super) enum Offer {
    Refused,
    Added,
    /// Several items have been dropped.
    Cut,
}
