//! Why a node asks to be stopped, other than after leaving its cluster.

use crate::disk::small_files::Joining;

#[derive(Debug)]
pub(crate) enum Ending {
    /// A later process with its ID has yielded, and only a new incarnation takes the ID back.
    Restart,
    /// It has stored no write, and starts again empty to join an older cluster.
    Join(Joining),
    /// An earlier process with its ID runs at this address.
    Yield(String),
}
