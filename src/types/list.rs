//! The layout of a list: its elements are the keys of one section, in order.

use super::collection::{CollectionRef, SECTIONS_MAX};

pub(crate) const ELEMENTS: usize = 0;

/// Checks a list from an untrusted source.
pub(crate) fn is_valid(list: CollectionRef<'_>) -> bool {
    list.section(ELEMENTS).iter().all(|pair| pair.value.is_empty())
        && (1..SECTIONS_MAX).all(|number| list.section(number).is_empty())
}

/// The encoding that Redis would use for a list of about this size.
pub(crate) fn encoding_name(list: CollectionRef<'_>) -> &'static str {
    let room = list.section(ELEMENTS).iter().try_fold(8_192_usize, |room, pair| room.checked_sub(pair.key.len() + 2));
    if room.is_some() { "listpack" } else { "quicklist" }
}
