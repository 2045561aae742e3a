//! The layout of a set: a `dict` with the members as keys and empty values.

use super::collection::dict::{self, Dict};
use super::collection::{CollectionRef, SECTIONS_MAX};
use crate::base::number;

/// Redis lists a set of up to this many integers in numeric order.
pub(crate) const INTSET_LEN_MAX: usize = 512;

/// Returns true if the collection has the layout of a set.
pub(crate) fn is_valid(set: CollectionRef<'_>) -> bool {
    dict::is_valid(set)
        && Dict::of(set).iter().all(|pair| pair.value.is_empty())
        && (dict::LARGE + 1..SECTIONS_MAX).all(|number| set.section(number).is_empty())
}

/// The reply of `OBJECT ENCODING`.
pub(crate) fn encoding_name(set: CollectionRef<'_>) -> &'static str {
    match Dict::of(set) {
        set if is_intset(members(set)) => "intset",
        set if set.is_large => "hashtable",
        _ => "listpack",
    }
}

pub(crate) fn members(set: Dict<'_>) -> impl ExactSizeIterator<Item = &[u8]> {
    set.iter().map(|pair| pair.key)
}

pub(crate) fn is_intset<'a>(mut members: impl ExactSizeIterator<Item = &'a [u8]>) -> bool {
    members.len() <= INTSET_LEN_MAX && members.all(|member| number::integer(member).is_some())
}
