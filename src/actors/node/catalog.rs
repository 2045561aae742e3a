//! Starts the task that keeps the node's catalog up to date.

use std::sync::Arc;

use actix::Actor;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::placement::subscribe;
use crate::actors::catalog::{Repair, ViewWatcher};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::spawn;

pub(super) fn start(handles: &Handles) -> JoinHandle<()> {
    handles.services().library_changes.follow(handles.catalog(), handles.clock);
    let view_changed = Arc::new(Notify::new());
    subscribe(&handles.ring, &ViewWatcher(view_changed.clone()).start());
    spawn(Repair::new(handles.clone(), handles.identity.incarnation).run(view_changed))
}
