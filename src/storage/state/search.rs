//! The link from a store's search indexes to their node.

use std::sync::Arc;

use crate::base::memory::NodeMemory;
use crate::search::{Linker, SharedDefinitions};

/// What a node provides for its stores' indexes.
#[derive(Clone)]
pub(crate) struct SearchSetup {
    pub(crate) definitions: SharedDefinitions,
    pub(crate) memory: Arc<NodeMemory>,
    pub(crate) linker: Linker,
}
