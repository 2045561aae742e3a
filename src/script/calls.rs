//! Parses and authorizes the commands that a script calls, and answers those that need no data.

use bytes::Bytes;
use smallvec::SmallVec;

use super::timer::ScriptControl;
use crate::base::arena::Arena;
use crate::base::channel::Kind;
use crate::base::database;
use crate::base::mutex::lock;
use crate::base::op::Op;
use crate::base::reply::TOO_LONG;
use crate::base::user::User;
use crate::commands::database::{scope, scope_command, selected};
use crate::commands::eval::Call;
use crate::commands::properties::{Flag, Span, Special};
use crate::commands::request::Request;
use crate::commands::session::SessionCommand;
use crate::commands::session::info::Sections;
use crate::commands::session::role::READ_ONLY_REPLICA;
use crate::commands::session::slowlog::CapturedArgs;
use crate::commands::session::subscriptions::PubSubCommand;
use crate::commands::{Command, Context, Parsed, access, generic, lookup, parse, rules, sort};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

/// Monitors do not see the calls of a run beyond this size.
const MONITORED_BYTES_MAX: usize = 1024 * 1024;

/// What the host must do for a call.
pub(crate) enum Called {
    /// Execute a request, whose keys are in stored form.
    Request(Request),
    /// Send a message of this size after the commit, and reply with the number of its subscribers.
    Publish {
        message: PubSubCommand,
        bytes: usize,
        receivers: i64,
    },
    /// Reply with [`time_reply`].
    Time,
    Reply(Value),
}

/// The connection state of one run.
pub(crate) struct Calls<'a> {
    call: &'a Call<'a>,
    /// The key of the script's operation, which its commands usually name.
    key: Bytes,
    context: Context,
    may_write: bool,
    database: u8,
    /// The calls so far, if the client's node has a monitor.
    monitored: String,
    counts: SmallVec<[(&'static Command, u64); 8]>,
    /// For short copies that live until the script ends.
    pub(crate) arena: Arena,
}

impl<'a> Calls<'a> {
    pub(crate) fn new(op: &Op, call: &'a Call<'a>, context: Context) -> Self {
        Self {
            call,
            key: op.key.clone(),
            context,
            may_write: op.act.writes(),
            database: database::split(&op.key).0,
            monitored: String::new(),
            counts: SmallVec::new(),
            arena: Arena::default(),
        }
    }

    pub(crate) fn permits(&self, args: &[&[u8]]) -> bool {
        let args = &mut args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect::<Args>();
        self.call.user.as_ref().is_none_or(|user| match user.rules() {
            Some(rules) => rules::command_of(args).is_some() && rules::refusal(&rules, args).is_none(),
            None => parse(args, &self.context)
                .is_ok_and(|(command, parsed)| access::command(user, command, &parsed).is_ok()),
        })
    }

    #[inline]
    pub(crate) fn interpret(&mut self, args: &[&[u8]], control: &ScriptControl) -> Called {
        let command = lookup(args[0]);
        let called = command.map(|command| args.get(1).and_then(|name| command.subcommand(name)).unwrap_or(command));
        if let Some(command) = called.filter(|command| command.takes(args.len())) {
            match self.counts.iter_mut().find(|(counted, _)| std::ptr::eq(*counted, command)) {
                Some((_, count)) => *count += 1,
                None => self.counts.push((command, 1)),
            }
        }
        if !self.call.client.monitor.is_empty() && self.monitored.len() < MONITORED_BYTES_MAX {
            self.record(command, args);
        }
        match command.and_then(|command| self.single_key(command, args)) {
            Some(request) => Called::Request(request),
            None => self.interpret_any(command, args, control),
        }
    }

    /// As in Redis, a call that is refused before it starts is left out.
    #[cold]
    fn record(&mut self, command: Option<&Command>, args: &[&[u8]]) {
        let args = &mut args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect::<Args>();
        let line = format!("[{} lua]{}\n", self.database, CapturedArgs::of(args).quoted());
        let is_shown = |command: &Command| !command.has(Flag::NoScript) && !command.has(Flag::Admin);
        if command.is_some_and(is_shown) && self.parse(args).is_ok_and(|(command, _)| is_shown(command)) {
            self.monitored += &line;
        }
    }

    /// Adds the calls to the statistics. Call it only for a run that is not repeated.
    pub(crate) fn report_counts(&self, control: &ScriptControl) {
        let mut totals = lock(&control.calls);
        for (command, count) in &self.counts {
            totals.entry(std::ptr::from_ref(*command).addr()).or_insert_with(|| (command.name, 0)).1 += count;
        }
    }

    /// The message that takes the calls to the monitors of the client's node.
    #[inline]
    pub(crate) fn monitor_message(&self) -> Option<PubSubCommand> {
        (!self.monitored.is_empty()).then(|| PubSubCommand::Publish {
            kind: Kind::MONITOR,
            channel: Bytes::copy_from_slice(self.call.client.monitor),
            payload: self.monitored.clone().into(),
        })
    }

    /// Builds the request of a valid and permitted collection command, without a copy of each argument.
    #[inline]
    fn single_key(&mut self, command: &Command, args: &[&[u8]]) -> Option<Request> {
        // Scripts sort differently. See `sort::mark_scripted`.
        if command.span == Span::Sort {
            return None;
        }
        let op = generic::encode_single_key(command, args, &mut self.arena)?;
        let is_invalid = op.value.len() > self.context.value_bytes_max || command.writes() && !self.may_write;
        let mut request = Request::One(op);
        let is_denied = |user: &User| user.has_rules() || access::request(user, &request).is_err();
        if is_invalid || self.call.user.as_ref().is_some_and(is_denied) {
            return None;
        }
        scope(&mut request, self.database).ok().map(|()| request)
    }

    /// The name of `command` replaces the first argument, which saves a copy. Only generic commands quote their name.
    fn interpret_any(
        &mut self,
        command: Option<&'static Command>,
        borrowed: &[&[u8]],
        control: &ScriptControl,
    ) -> Called {
        let args = &mut Args::with_capacity(borrowed.len());
        let named = command.filter(|command| !command.is_generic());
        args.push(named.map_or_else(|| self.arena.copy(borrowed[0]), |command| command.name.into()));
        for &arg in &borrowed[1..] {
            args.push(if arg == self.key { self.key.clone() } else { self.arena.copy(arg) });
        }
        if command.is_some_and(|command| command.span == Span::Sort) {
            sort::mark_scripted(args);
        }

        match self.parse(args) {
            Err(text) => Called::Reply(Value::error(text)),
            Ok((_, Parsed::Request(request))) => Called::Request(request),
            Ok((_, Parsed::PubSub(PubSubCommand::Publish { kind, channel, payload }))) => {
                let bytes = channel.len() + payload.len() + size_of::<PubSubCommand>();
                // The message outlives the script, so it must not keep a block of the arena.
                let [channel, payload] = [channel, payload].map(|part| Bytes::copy_from_slice(&part));
                let receivers = lock(&control.subscribers).receivers(kind, &channel).cast_signed();
                Called::Publish { message: PubSubCommand::Publish { kind, channel, payload }, bytes, receivers }
            }
            Ok((_, Parsed::Session(SessionCommand::Info(names)))) => {
                let text = control.node.get().map(|node| node.info(Sections::named(&names)));
                Called::Reply(Value::Verbatim(text.unwrap_or_default().into()))
            }
            Ok((command, Parsed::Session(action))) => self.session(command, action),
            Ok((_, Parsed::PubSub(_) | Parsed::Transaction(_))) => Called::Reply(Value::error(NOT_ALLOWED)),
        }
    }

    /// Parses and authorizes a command, or returns its error reply.
    fn parse(&self, args: &mut Args) -> Result<(&'static Command, Parsed), Bytes> {
        let count = args.len();
        if args.iter().any(|arg| arg.len() > self.context.value_bytes_max) {
            return Err(TOO_LONG.into());
        }
        if let Some(user) = &self.call.user
            && let Some((command, refusal)) = user.rules().and_then(|rules| rules::refusal(&rules, args))
        {
            let refused = refusal.text("ERR ACL failure in script:", user.name(), command);
            return Err(if command.has(Flag::NoScript) { NOT_ALLOWED.into() } else { refused });
        }

        let is_on_replica = self.call.client.is_read_only;
        let refusal = if is_on_replica { READ_ONLY_REPLICA } else { READ_ONLY };
        let (command, mut parsed) = parse(args, &self.context).map_err(|error| match error.command {
            None => "ERR Unknown Redis command called from script".into(),
            Some(command) if !command.takes(count) => {
                "ERR Wrong number of args calling Redis command from script".into()
            }
            Some(command) if command.writes() && !self.may_write => refusal.into(),
            Some(_) => error.text,
        })?;

        if let Some(user) = self.call.user.as_ref().filter(|user| !user.has_rules()) {
            access::command(user, command, &parsed)
                .map_err(|denied| access::text(denied, command.name).into_owned())?;
        }
        let publishes = matches!(parsed, Parsed::PubSub(PubSubCommand::Publish { .. }));
        if !self.may_write && (command.writes() || publishes && !is_on_replica) {
            return Err(refusal.into());
        }

        if let Parsed::Request(_) = parsed {
            scope_command(command, &mut parsed, self.database).map_err(|error| error.text)?;
        }
        Ok((command, parsed))
    }

    fn session(&mut self, command: &Command, action: SessionCommand) -> Called {
        if let Some(database) = selected(command, &action) {
            self.database = database;
            return Called::Reply(Value::OK);
        }
        Called::Reply(match action {
            _ if command.special == Special::WaitAof => Value::Array(vec![Value::Int(0); 2]),
            // The connection executes these, and their parsers return only the arguments.
            _ if command.special == Special::Memory => Value::error(NOT_ALLOWED),
            SessionCommand::Answer(value) if !command.has(Flag::NoScript) => value,
            SessionCommand::Ping(text) => text.map_or(Value::simple("PONG"), Value::Bulk),
            SessionCommand::Time => return Called::Time,
            _ => Value::error(NOT_ALLOWED),
        })
    }
}

/// The reply to `TIME`.
pub(crate) fn time_reply(unix_us: u64) -> Value {
    Value::Array([unix_us / 1_000_000, unix_us % 1_000_000].map(|part| Value::Bulk(part.to_string().into())).into())
}
