//! Turns the leading commands of a read into requests, directly from the read buffer.
//!
//! It takes only valid and permitted commands on keys, from a connection with no transaction or other special state. It
//! stops at the first other command, without any effect, and leaves the rest to `execute`.

use bytes::Bytes;

use super::batch::PendingBatch;
use super::scripts;
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::base::counters::Counter;
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::op::Op;
use crate::base::user::User;
use crate::commands::database::scope;
use crate::commands::generic::{self, ArgRefs};
use crate::commands::request::Request;
use crate::commands::scripting::may_write;
use crate::commands::session::control::Replies;
use crate::commands::session::slowlog::CapturedArgs;
use crate::commands::{self, Command, Context, Parsed, access};
use crate::protocol::resp::raw::{RawCommand, RawCommands};

/// The state shared by all commands of one read.
struct Parser<'a> {
    context: &'a ConnectionContext,
    parse_context: Context,
    user: Option<&'a User>,
    database: u8,
    is_read_only: bool,
}

/// Returns the requests of the eligible leading commands, or `None` if the connection cannot use the fast path.
pub(super) fn leading_requests(
    context: &ConnectionContext,
    entry: &ConnectionState,
    commands: RawCommands<'_>,
) -> Option<PendingBatch> {
    let session = entry.session.borrow();
    let handles = &context.handles;
    let user = session.login().user().map(AsRef::as_ref);
    let is_restricted = session.is_subscribed() || session.login().needs_auth() || user.is_some_and(User::has_rules);
    let is_observed = handles.services().monitors.any() || handles.services().pause_state.is_set();
    let is_queued = entry.transaction.borrow().is_open();
    let is_unanswered = session.replies() != Replies::On || entry.freeze.is_abandoned();
    if is_restricted || is_observed || is_queued || entry.is_sentinel() || is_unanswered || session.is_untouched {
        return None;
    }

    let (begun, now) = handles.clock.both();
    let parse_context = Context { now, value_bytes_max: handles.settings.value_bytes_max };
    let parser =
        Parser { context, parse_context, user, database: session.database(), is_read_only: session.is_read_only };
    let mut run = PendingBatch::new(commands.len(), entry, begun);
    let has_slowlog = handles.live.slower_than().is_some();

    for raw in commands.iter() {
        let bytes @ ..HUGE_VALUE_BYTES = raw.bytes() else { break };
        let Some(command) = parser.parse(raw, &mut run) else { break };
        if has_slowlog && run.needs_summary(raw.arg(0), raw.len(), |last| std::ptr::eq(last, command)) {
            run.summaries.push(CapturedArgs::of_raw(raw));
        }
        run.commands.push(command);
        run.bytes += bytes;
    }
    drop(session);

    if let Some(last) = run.commands.last() {
        entry.session.borrow_mut().note(last.name, now);
        context.counters.borrow_mut().add(Counter::Commands, run.commands.len() as u64);
    }
    Some(run)
}

impl Parser<'_> {
    /// Appends the command's request to `run`. It is built in place to avoid copies.
    #[inline(always)]
    fn parse(&self, raw: RawCommand<'_>, run: &mut PendingBatch) -> Option<&'static Command> {
        if raw.len() < 2 {
            return None;
        }
        let Some((command, act)) = commands::get_or_set(raw.arg(0), raw.arg(1), raw.len()) else {
            return self.parse_any(raw, run);
        };
        match raw.len() {
            2 => run.requests.push(Request::One(Op { key: raw.shared(1), act, value: Bytes::new() })),
            _ if self.is_read_only => return None,
            _ => run.requests.push(Request::One(Op { key: raw.shared(1), act, value: raw.shared(2) })),
        }
        self.admit_last(&mut run.requests).then_some(command)
    }

    #[inline(never)]
    fn parse_any(&self, raw: RawCommand<'_>, run: &mut PendingBatch) -> Option<&'static Command> {
        let command = commands::lookup(raw.arg(0)).filter(|command| !command.may_block)?;
        if self.is_read_only && may_write(command) {
            return None;
        }

        let mut args = ArgRefs::new();
        if command.is_generic() || command.keys.is_none() {
            for arg in raw.args() {
                args.push(arg);
            }
        }

        if command.keys.is_none() {
            let request = scripts::cached_call(self.context, command, &args, self.user, self.database, run)?;
            run.requests.push(request);
            return Some(command);
        }

        match generic::encode_single_key(command, &args, &mut self.context.arena.borrow_mut()) {
            Some(op) => run.requests.push(Request::One(op)),
            None => match commands::parse(&mut raw.to_args(), &self.parse_context) {
                Ok((_, Parsed::Request(request))) => run.requests.push(request),
                _ => return None,
            },
        }
        self.admit_last(&mut run.requests).then_some(command)
    }

    /// Checks the user's rights to the last request, and applies the database. Removes the request if it is refused.
    #[inline(always)]
    fn admit_last(&self, requests: &mut Vec<Request>) -> bool {
        let is_refused = |request: &mut Request| {
            self.user.is_some_and(|user| access::request(user, request).is_err())
                || scope(request, self.database).is_err()
        };
        requests.pop_if(is_refused).is_none()
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::COMMANDS;

    #[test]
    fn commands_on_keys_need_no_check_that_the_fast_path_omits() {
        for command in COMMANDS.iter().filter(|command| command.keys.is_some()) {
            assert!(!command.is_for_admins() && !command.is_audited(), "{}", command.name);
            assert!(command.subcommands.is_empty(), "{}", command.name);
        }
    }
}
