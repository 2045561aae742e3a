//! `MONITOR`: copies the Redis commands of this node's clients to the connections that ask for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::task::AbortHandle;

use super::mailbox::Mailbox;
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::commands::session::slowlog::CapturedArgs;
use crate::commands::{Command, ErrorText};
use crate::protocol::resp::value::Value;

const MONITORS_MAX: usize = 32;
/// A monitor that falls further behind is disconnected.
const QUEUED_BYTES_MAX: usize = 4 << 20;

type ById = BTreeMap<u64, (Arc<Mailbox>, AbortHandle)>;

#[derive(Debug, Default)]
pub(in crate::actors::connection) struct Monitors(ArcSwapOption<ById>);

impl Monitors {
    pub(in crate::actors::connection) fn any(&self) -> bool {
        self.0.load().is_some()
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

pub(in crate::actors::connection) fn start(
    context: &ConnectionContext,
    entry: &ConnectionState,
) -> Result<Value, ErrorText> {
    let monitors = &context.handles.services().monitors;
    let mut session = entry.session.borrow_mut();
    let monitor = Mailbox::of(entry).zip(entry.task.borrow().clone()).ok_or("ERR MONITOR needs a Redis connection")?;
    if session.is_in_transaction() {
        return Err("ERR MONITOR isn't allowed for DENY BLOCKING client".into());
    } else if monitors.0.load().as_ref().is_some_and(|monitors| monitors.len() >= MONITORS_MAX) {
        return Err(format!("ERR a node serves at most {MONITORS_MAX} monitors").into());
    }
    monitors.update(|monitors| drop(monitors.insert(session.id(), monitor.clone())));
    session.is_monitor = true;
    Ok(Value::OK)
}

pub(in crate::actors::connection) fn stop(context: &ConnectionContext, entry: &ConnectionState) {
    let mut session = entry.session.borrow_mut();
    if std::mem::take(&mut session.is_monitor) {
        context.handles.services().monitors.update(|monitors| drop(monitors.remove(&session.id())));
        if let Some(mailbox) = entry.mailbox.get() {
            mailbox.post(|mail| mail.lines.clear());
        }
    }
}

/// Shows a command to all monitors. As in Redis, admin commands are left out, because they may contain secrets.
#[cold]
pub(in crate::actors::connection) fn show(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &Command,
    database: u8,
    args: &CapturedArgs,
) {
    if !command.has_flag("admin") {
        let text = format!("[{database} {}]{}", entry.session.borrow().address(), args.quoted());
        context.handles.services().monitors.post(context.handles.clock.wall_us(), &text);
    }
}
