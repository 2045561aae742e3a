//! Keeps a copy of the data files in `set-aside/` before repair can destroy writes that only this node has. The node
//! continues as usual; the copy is for the operator. Two events cause this:
//!
//! - *Lost bootstrap.* This node's cluster meets one that was started separately, and that one wins. Its values and its
//!   catalog replace the local ones.
//! - *Forgotten.* The other members removed this node from the ring, and it has rejoined. Keys that they lack now count
//!   as deleted. That is right if they kept running, but one that restarted may have come back with an older disk.

use std::path::PathBuf;
use std::sync::Arc;

use super::StoreActor;
use crate::actors::runtime::catalog::SharedCatalog;
use crate::cluster::view::View;
use crate::cluster::watermark::holders_kept_running;
use crate::disk::{LwwSetAsideCause, SetAside};

/// What a store with a data directory needs to set its files aside.
pub(super) struct SetAsideState {
    data_dir: PathBuf,
    catalog: SharedCatalog,
    /// The last view, or the current one when the store started.
    last_view: Arc<View>,
    /// How often this node had been forgotten in the last view that was checked.
    times_forgotten: u32,
}

impl StoreActor {
    pub(crate) fn with_data_dir(self, data_dir: Option<PathBuf>, catalog: SharedCatalog) -> Self {
        let last_view = self.view.load_full();
        Self {
            set_aside: data_dir.map(|data_dir| SetAsideState { data_dir, catalog, last_view, times_forgotten: 0 }),
            ..self
        }
    }

    /// Sets the files aside if `view` is the first to show either event. Call this before `check_bootstrap`, which
    /// changes the data and records the loss as seen.
    pub(super) fn set_aside_if_in_doubt(&mut self, view: &Arc<View>) {
        let (Some(state), Some(persistence)) = (&mut self.set_aside, &mut self.persistence) else { return };
        let before = std::mem::replace(&mut state.last_view, view.clone());
        let times_forgotten = view.lapses;
        let is_newly_forgotten = state.times_forgotten < times_forgotten;
        state.times_forgotten = times_forgotten;

        // A store that started after the node had rejoined has no earlier view, so it cannot rule out a restart.
        let has_earlier_view = before.lapses < times_forgotten;
        let peers_may_have_lost_writes = || !has_earlier_view || !holders_kept_running(&before, view);

        let (cause, catalog) = match view.lost_bootstrap {
            Some(lost) if self.lost_bootstrap != Some(lost) => {
                (LwwSetAsideCause::LostBootstrap(lost), state.catalog.of_bootstrap(lost))
            }
            _ if is_newly_forgotten && peers_may_have_lost_writes() => {
                (LwwSetAsideCause::Forgotten(times_forgotten), state.catalog.load())
            }
            _ => return,
        };

        let loses_catalog = matches!(cause, LwwSetAsideCause::LostBootstrap(_)) && catalog.has_user_entries();
        if loses_catalog || self.core.has_data() {
            // The pending changes go to the log writer first, so that the copy includes them.
            persistence.post(&mut self.core);
            let data_dir = state.data_dir.clone();
            let wall_ms = self.clock.wall_ms();
            persistence.disk.set_aside(SetAside { cause, data_dir, catalog, wall_ms });
        }
    }
}
