//! The connections of this node that have sent `MONITOR`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::task::AbortHandle;

use super::mailbox::Mailbox;

/// A monitor that falls further behind is disconnected.
const QUEUED_BYTES_MAX: usize = 4 << 20;

type ById = BTreeMap<u64, (Arc<Mailbox>, AbortHandle)>;

#[derive(Debug, Default)]
pub(in crate::actors::connection) struct Monitors(ArcSwapOption<ById>);

impl Monitors {
    pub(in crate::actors::connection) fn any(&self) -> bool {
        self.0.load().is_some()
    }

    pub(in crate::actors::connection) fn count(&self) -> usize {
        self.0.load().as_ref().map_or(0, |monitors| monitors.len())
    }

    pub(in crate::actors::connection) fn insert(&self, id: u64, mailbox: &Arc<Mailbox>, task: &AbortHandle) {
        self.update(|monitors| drop(monitors.insert(id, (mailbox.clone(), task.clone()))));
    }

    pub(in crate::actors::connection) fn remove(&self, id: u64) {
        self.update(|monitors| drop(monitors.remove(&id)));
    }

    /// Sends every monitor a line with the time and this text.
    pub(in crate::actors::connection) fn post(&self, now_us: u64, text: &str) {
        let Some(monitors) = self.0.load_full() else { return };
        let line = format!("+{}.{:06} {text}\r\n", now_us / 1_000_000, now_us % 1_000_000);
        for (mailbox, task) in monitors.values() {
            mailbox.post(|mail| {
                if mail.lines.len() < QUEUED_BYTES_MAX {
                    mail.lines.extend_from_slice(line.as_bytes())
                } else {
                    task.abort()
                }
            });
        }
    }

    fn update(&self, change: impl Fn(&mut ById)) {
        self.0.rcu(|monitors| {
            let mut monitors = monitors.as_deref().cloned().unwrap_or_default();
            change(&mut monitors);
            (!monitors.is_empty()).then(|| Arc::new(monitors))
        });
    }
}
