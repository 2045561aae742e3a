//! The data structures behind the Redis types, and their number formats. Commands are in `commands`.

pub(crate) mod array;
pub(crate) mod bitmap;
pub(crate) mod bloom;
pub(crate) mod collection;
pub(crate) mod double;
pub(crate) mod float;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod list;
mod murmur;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;

use self::collection::{CollectionRef, CollectionType, Editor};

/// Returns true if the collection stores times that [`shift_times`] would change.
pub(crate) fn has_times(collection: CollectionRef<'_>) -> bool {
    match collection.kind {
        CollectionType::Hash => hash::first_expiry(collection).is_some(),
        CollectionType::Stream => !collection.section(stream::CONSUMERS).is_empty(),
        CollectionType::List | CollectionType::Set | CollectionType::SortedSet => false,
        CollectionType::Array | CollectionType::Json | CollectionType::Bloom => false,
    }
}

/// Converts the times in a valid collection between cluster time and wall time.
pub(crate) fn shift_times(collection: &mut Editor<'_>, by_ms: i64) {
    if by_ms != 0 && has_times(collection.view()) {
        let is_hash = collection.view().kind == CollectionType::Hash;
        if is_hash { hash::shift_times(collection, by_ms) } else { stream::shift_times(collection, by_ms) }
    }
}

/// Returns true if a collection that a client supplied has the layout of its type.
pub(crate) fn is_valid(collection: CollectionRef<'_>) -> bool {
    let follows_layout = match collection.kind {
        CollectionType::Hash => hash::is_valid,
        CollectionType::List => list::is_valid,
        CollectionType::Set => set::is_valid,
        CollectionType::SortedSet => sorted_set::is_valid,
        CollectionType::Stream => stream::validate::is_valid,
        CollectionType::Array => array::is_valid,
        CollectionType::Json => json::document::is_valid,
        CollectionType::Bloom => bloom::is_valid,
    };
    !collection.is_empty() && !collection.has_incomplete_mark() && follows_layout(collection)
}
