//! Reads all keys of a cluster in bounded memory, for `backup` and `export`.

pub(crate) mod causal;
pub(crate) mod items;
pub(crate) mod libraries;
pub(crate) mod main_shard;
