//! Recognises the repeats of a change of a function library.
//!
//! A Redis Cluster client sends `FUNCTION LOAD`, `DELETE` and `RESTORE` to every primary, and expects each to succeed.
//! Here the first one changes all nodes. Each of the others therefore accepts the same change once, for a short time.

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::actors::runtime::catalog::SharedCatalog;
use crate::actors::runtime::clock::Clock;
use crate::base::hlc::UnixMs;
use crate::base::mutex::lock;
use crate::commands::libraries::Edit;
use crate::protocol::catalog::{Catalog, Section};

const REPEAT_MS_MAX: u64 = 10_000;

/// The libraries that have just been changed through other nodes.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    previous: Option<Catalog>,
    /// Each name, and the time until which its change may be repeated.
    names: Vec<(String, UnixMs)>,
}

impl RecentChanges {
    /// Records the catalog's changes from now on.
    pub(crate) fn follow(&self, catalog: &SharedCatalog, clock: Clock) {
        let state = self.0.clone();
        catalog.on_change(Box::new(move |catalog| lock(&state).record(catalog, clock.unix_ms())));
    }

    pub(in crate::actors::connection) fn contains(&self, name: &str, now: UnixMs) -> bool {
        lock(&self.0).names.iter().any(|(changed, until)| changed == name && now < *until)
    }

    /// Notes that this node has answered an edit, so that it does not treat the next one as a repeat.
    pub(in crate::actors::connection) fn forget(&self, edit: &Edit) {
        lock(&self.0).names.retain(|(name, _)| !edit.names(name));
    }
}

impl State {
    fn record(&mut self, catalog: &Catalog, now: UnixMs) {
        let Some(previous) = self.previous.replace(catalog.clone()) else { return };
        self.names.retain(|(_, until)| now < *until);
        let differs = |name: &str, value: &Bytes| previous.get(Section::Libraries, name) != Some(value);
        let stored = catalog.iter(Section::Libraries).filter(|(name, value)| differs(name, value));
        let deleted =
            previous.iter(Section::Libraries).filter(|(name, _)| catalog.get(Section::Libraries, name).is_none());
        self.names.extend(stored.chain(deleted).map(|(name, _)| (name.into(), now + REPEAT_MS_MAX)));
    }
}
