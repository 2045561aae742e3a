//! Sets the files aside before other members can replace data that only this node may have.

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
    view: Arc<View>,
    /// [`View::lapses`] of the last view.
    lapses: u32,
}

impl StoreActor {
    pub(crate) fn with_data_dir(self, data_dir: Option<PathBuf>, catalog: SharedCatalog) -> Self {
        let view = self.view.load_full();
        Self { set_aside: data_dir.map(|data_dir| SetAsideState { data_dir, catalog, view, lapses: 0 }), ..self }
    }

    /// Must see each view before the store acts on it.
    pub(super) fn set_aside_if_in_doubt(&mut self, view: &Arc<View>) {
        let (Some(state), Some(persistence)) = (&mut self.set_aside, &mut self.persistence) else { return };
        let before = std::mem::replace(&mut state.view, view.clone());
        let is_forgotten = state.lapses < view.lapses;
        state.lapses = view.lapses;

        let (cause, catalog) = match view.lost_bootstrap {
            Some(lost) if self.lost_bootstrap != Some(lost) => {
                (LwwSetAsideCause::LostBootstrap(lost), state.catalog.of_bootstrap(lost))
            }
            // A store that started after the node had rejoined has no earlier view to compare.
            _ if is_forgotten && (before.lapses >= view.lapses || !holders_kept_running(&before, view)) => {
                (LwwSetAsideCause::Forgotten(view.lapses), state.catalog.load())
            }
            _ => return,
        };

        let loses_catalog = matches!(cause, LwwSetAsideCause::LostBootstrap(_)) && catalog.has_user_entries();
        if loses_catalog || self.core.has_data() {
            persistence.post(&mut self.core);
            let data_dir = state.data_dir.clone();
            let wall_ms = self.clock.wall_ms();
            persistence.disk.set_aside(SetAside { cause, data_dir, catalog, wall_ms });
        }
    }
}
