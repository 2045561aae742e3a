//! `MONITOR`: copies the Redis commands of this node's clients to the connections that ask for them.

use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::commands::session::slowlog::CapturedArgs;
use crate::commands::{Command, ErrorText};
use crate::protocol::resp::value::Value;

const MONITORS_MAX: usize = 32;

pub(in crate::actors::connection) fn start(
    context: &ConnectionContext,
    entry: &ConnectionState,
) -> Result<Value, ErrorText> {
    let monitors = &context.handles.services().monitors;
    let mut session = entry.session.borrow_mut();
    let (mailbox, task) =
        entry.open_mailbox().zip(entry.task.borrow().clone()).ok_or("ERR MONITOR needs a Redis connection")?;
    if session.is_in_transaction() {
        return Err("ERR MONITOR isn't allowed for DENY BLOCKING client".into());
    } else if monitors.count() >= MONITORS_MAX {
        return Err(format!("ERR a node serves at most {MONITORS_MAX} monitors").into());
    }
    monitors.insert(session.id(), &mailbox, &task);
    session.is_monitor = true;
    Ok(Value::OK)
}

pub(in crate::actors::connection) fn stop(context: &ConnectionContext, entry: &ConnectionState) {
    let mut session = entry.session.borrow_mut();
    if std::mem::take(&mut session.is_monitor) {
        context.handles.services().monitors.remove(session.id());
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
