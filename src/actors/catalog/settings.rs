//! Applies the settings of the catalog and of `CONFIG SET` to this node's actors.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::actors::connection::handles::Handles;
use crate::actors::pubsub::SetClasses;
use crate::actors::runtime::overrides::{EVENTS, MEMORY, POLICY, Setting};
use crate::actors::runtime::task::{join_all, spawn};
use crate::actors::store::SetPolicy;
use crate::base::mutex::lock;

const RESTORE_MARGIN_LASTS: Duration = Duration::from_secs(60);

impl Handles {
    /// Calls `edit` with each setting, and sends the actors those for which it returns true. The task ends
    /// when the stores, or the brokers of the reachable members, have them.
    pub(crate) fn change_settings(&self, edit: &dyn Fn(&mut Setting) -> bool) -> OptionFuture<JoinHandle<()>> {
        // The lock also keeps the messages of concurrent changes in order.
        let live = &self.live;
        let mut settings = lock(&self.live.overrides);
        let names = live.update(&mut settings, edit);
        if names.is_empty() {
            return None.into();
        }
        let policy = || SetPolicy(live.memory.limit().unwrap_or(0), live.policy());
        let stores = self.local.stores.iter().filter(|_| names.contains(&POLICY) || names.contains(&MEMORY));
        let stores = join_all(stores.map(|store| store.send(policy())));
        let broker =
            OptionFuture::from(names.contains(&EVENTS).then(|| self.hub.send(SetClasses(live.event_classes()))));
        // Sending fails only if the node is stopping.
        Some(spawn(async { drop((stores.await, broker.await)) })).into()
    }

    /// Gives a restore its margin of memory, which lapses unless it is renewed, or takes it back.
    pub(crate) async fn set_restoring(&self, is_restoring: bool) {
        let apply = |handles: &Self, is_restoring| {
            handles.live.memory.set_restoring(is_restoring);
            handles.change_settings(&|setting| setting.name == MEMORY)
        };
        let turn = self.live.restore_turn.fetch_add(1, Ordering::Relaxed) + 1;
        let handles = self.clone();
        spawn(async move {
            sleep(RESTORE_MARGIN_LASTS).await;
            if handles.live.restore_turn.load(Ordering::Relaxed) == turn {
                apply(&handles, false).await;
            }
        });
        apply(self, is_restoring).await;
    }

    pub(crate) fn setting_warnings(&self) -> Vec<String> {
        lock(&self.live.overrides).iter().filter_map(|setting| setting.warning(self.identity.node.as_str())).collect()
    }

    /// The value and source of each setting, by name.
    pub(crate) fn describe_settings(&self) -> Value {
        let describe = |setting: &Setting| {
            let (value, source) = setting.current();
            (setting.name, json!({ "value": value, "source": source.name() }))
        };
        lock(&self.live.overrides).iter().map(describe).collect()
    }
}
