//! The data structures behind the Redis types, and their number formats. Commands are in `commands`.

pub(crate) mod bitmap;
pub(crate) mod collection;
pub(crate) mod double;
pub(crate) mod float;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod list;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;

use self::collection::{CollectionRef, CollectionType};

/// Returns true if a collection that a client supplied has the layout of its type.
pub(crate) fn is_valid(collection: CollectionRef<'_>) -> bool {
    let follows_layout = match collection.kind {
        CollectionType::Hash => hash::is_valid,
        CollectionType::List => list::is_valid,
        CollectionType::Set => set::is_valid,
        CollectionType::SortedSet => sorted_set::is_valid,
        CollectionType::Stream => stream::validate::is_valid,
    };
    !collection.is_empty() && follows_layout(collection)
}
