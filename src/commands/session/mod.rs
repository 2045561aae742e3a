//! Per-connection state and the commands that use it.

use std::time::Duration;

use bytes::Bytes;

use self::control::{ClientFilter, ClientKind, KillFilter, Pause, Replies};
use self::info::Sections;
use self::login::Login;
use self::role::READ_ONLY_REPLICA;
use self::settings::Change;
use super::access::NOAUTH_HELLO;
use super::action::{ClusterQuery, SlowLogCommand};
pub use super::action::{Hello, SessionCommand, control};
use super::properties::Flag;
pub use super::server::REDIS_VERSION;
use super::{Command, ParseError};
use crate::base::hlc::UnixMs;
use crate::base::level::Level;
use crate::base::reply::Wire;
use crate::protocol::resp::value::Value;

pub mod info;
pub mod login;
pub(crate) mod role;
pub mod settings;
pub mod slowlog;
pub mod subscriptions;
#[cfg(test)]
mod tests;
pub mod topology;
pub mod transaction;

/// Node state needed by session commands.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// Microseconds since the Unix epoch.
    pub now_us: u64,
    /// Settings as `CONFIG GET` shows them, names in lower case.
    pub config: &'a [(String, String)],
}

impl Facts<'_> {
    fn now(&self) -> UnixMs {
        self.now_us / 1000
    }
}

/// The action that the connection must take for a session command.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// Send this reply.
    Reply(Value),
    /// Send this reply, then close.
    Close(Value),
    /// Answer [`info::render`] of these sections, as [`Value::Verbatim`].
    Info(Sections),
    /// Answer the [`Session::line`]s of these connections, as [`Value::Verbatim`].
    Clients(ClientFilter),
    /// Answer this query from the [`Topology`](self::topology::Topology).
    Cluster(ClusterQuery),
    /// List the users' rules or names.
    Users {
        /// `ACL USERS`.
        names: bool,
    },
    /// Close the matching connections and reply with their count.
    Kill(KillFilter),
    /// Pause or resume this node's clients and reply `+OK`.
    Pause(Option<Pause>),
    /// Answer nothing.
    Nothing,
    /// Make these changes to the settings and answer `+OK`.
    Change(Vec<Change>),
    /// Reset the `INFO` statistics and reply `+OK`.
    ResetStatistics,
    /// Answer from the slow log.
    SlowLog(SlowLogCommand),
    /// Answer the latencies of these commands, or of all.
    Histograms(Vec<Bytes>),
}

/// A client connection's state.
#[derive(Clone, Debug)]
pub struct Session {
    id: u64,
    addr: String,
    laddr: String,
    name: Bytes,
    lib_name: Bytes,
    lib_version: Bytes,
    wire: Wire,
    level: Level,
    level_default: Level,
    /// The client has chosen `level`, so it overrides the levels of keyspaces.
    pub(crate) names_level: bool,
    database: u8,
    pub(crate) created: UnixMs,
    last_active: UnixMs,
    last_command: &'static str,
    pub(crate) is_blocked: bool,
    pub(crate) is_monitor: bool,
    /// The client has connected to the replica port.
    pub(crate) is_replica: bool,
    /// That port refuses writes.
    pub(crate) is_read_only: bool,
    /// `CLIENT NO-TOUCH` is on.
    pub(crate) is_untouched: bool,
    /// While tracking is on, the client that gets the invalidations, or 0 for this one.
    pub(crate) redirect: Option<i64>,
    /// Commands queued since `MULTI`.
    queued: Option<usize>,
    /// Subscription counts by kind.
    subscribed: [usize; 3],
    replies: Replies,
    login: Login,
}

impl Session {
    /// The state of a connection accepted at `now` from `addr` on `laddr` (a path and `:0` for a Unix socket).
    pub fn new(id: u64, addr: String, laddr: String, level: Level, now: UnixMs) -> Self {
        Self {
            id,
            addr,
            laddr,
            name: Bytes::new(),
            lib_name: Bytes::new(),
            lib_version: Bytes::new(),
            wire: Wire::default(),
            level,
            level_default: level,
            names_level: false,
            database: 0,
            created: now,
            last_active: now,
            is_blocked: false,
            is_monitor: false,
            is_replica: false,
            is_read_only: false,
            is_untouched: false,
            redirect: None,
            last_command: "NULL",
            queued: None,
            subscribed: [0; 3],
            replies: Replies::On,
            login: Login::Open,
        }
    }

    /// Sets the authentication state.
    pub fn log_in(&mut self, login: Login) {
        self.login = login;
    }

    /// Returns the authentication state.
    pub fn login(&self) -> &Login {
        &self.login
    }

    /// Returns true if the login timeout `max` has passed, or a subscribed or blocked client's user was revoked.
    pub fn auth_expired(&self, now: UnixMs, max: Duration) -> bool {
        let is_waiting = self.is_subscribed() || self.is_blocked || self.is_monitor || self.redirect.is_some();
        self.login.auth_expired(now, max.as_millis() as u64, is_waiting)
    }

    /// Its client's address.
    pub fn address(&self) -> &str {
        &self.addr
    }

    /// Returns true if commands need permission or subscriber-mode checks.
    pub fn is_restricted(&self) -> bool {
        self.is_subscribed() || self.is_read_only || !matches!(self.login, Login::Open)
    }

    /// Returns the client ID, unique on this node.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// How to encode its replies.
    pub fn wire(&self) -> Wire {
        self.wire
    }

    /// Sets the encoding and consistency level for a command embedded in another protocol.
    pub fn set_wire_and_level(&mut self, wire: Wire, level: Level) {
        self.wire = wire;
        self.level = level;
    }

    /// Returns the `CLIENT REPLY` mode.
    pub fn replies(&self) -> Replies {
        self.replies
    }

    /// Re-enables replies after one was skipped.
    pub fn skipped(&mut self) {
        self.replies = Replies::On;
    }

    /// Returns true if the session matches a `CLIENT KILL` filter.
    pub fn fits(&self, filter: &KillFilter) -> bool {
        filter.fits(self.id, (&self.addr, &self.laddr), self.kind(), self.login.name())
    }

    /// Returns the client type.
    pub fn kind(&self) -> ClientKind {
        if self.is_subscribed() { ClientKind::PubSub } else { ClientKind::Normal }
    }

    /// Whether it has subscribed to anything.
    pub fn is_subscribed(&self) -> bool {
        self.subscribed != [0; 3]
    }

    /// Records the subscription counts by kind.
    pub fn note_subscribed(&mut self, subscribed: [usize; 3]) {
        self.subscribed = subscribed;
    }

    /// Returns an error for a write on a read-only port, and for a command that is not allowed while subscribed. RESP2
    /// clients cannot distinguish messages from replies.
    pub fn refuses(&self, command: &'static Command) -> Option<ParseError> {
        if self.is_read_only && command.writes() {
            return Some(ParseError { command: Some(command), text: READ_ONLY_REPLICA.into(), is_late: false });
        } else if !self.is_subscribed() || self.wire != Wire::Resp2 || command.has(Flag::WhileSubscribed) {
            return None;
        }
        let text = format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.name
        );
        Some(ParseError { command: Some(command), text: command.refusal(text.into()), is_late: false })
    }

    /// Returns true from `MULTI` until `EXEC` has finished.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.queued.is_some()
    }

    /// The selected database.
    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    pub(crate) fn select(&mut self, database: u8) {
        self.database = database;
    }

    /// The level of its requests.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns the client's address and name for the slow log.
    pub fn client(&self) -> (String, Bytes) {
        (self.addr.clone(), self.name.clone())
    }

    /// The library name from `CLIENT SETINFO`; empty if the client sent none.
    pub(crate) fn lib_name(&self) -> &[u8] {
        &self.lib_name
    }

    /// When it last sent a command.
    pub fn last_active(&self) -> UnixMs {
        self.last_active
    }

    /// Notes the last command of a batch, by its full name, for `CLIENT LIST`.
    pub fn note(&mut self, command: &'static str, now: UnixMs) {
        self.last_command = command;
        self.last_active = now;
    }

    /// Notes how many commands a transaction has queued, if there is one, for `CLIENT LIST`.
    pub fn note_queued(&mut self, queued: Option<usize>) {
        self.queued = queued;
    }

    /// Executes a session command.
    pub fn execute(&mut self, command: SessionCommand, facts: &Facts<'_>) -> Outcome {
        Outcome::Reply(match command {
            SessionCommand::Answer(value) => value,
            SessionCommand::Ping(text) if self.is_subscribed() && self.wire == Wire::Resp2 => {
                Value::Array(vec![Value::bulk("pong"), Value::Bulk(text.unwrap_or_default())])
            }
            SessionCommand::Ping(None) => Value::simple("PONG"),
            SessionCommand::Ping(Some(text)) => Value::Bulk(text),
            SessionCommand::Hello(hello) => self.hello(hello),
            SessionCommand::Auth { user, .. } => self.login.authenticate(user.as_deref()),
            SessionCommand::WhoAmI => Value::Bulk(Bytes::copy_from_slice(self.login.name().as_bytes())),
            SessionCommand::Users { names } => return Outcome::Users { names },
            SessionCommand::Quit => return Outcome::Close(Value::OK),
            SessionCommand::Reset => {
                self.replies = Replies::On;
                self.name = Bytes::new();
                self.wire = Wire::default();
                self.level = self.level_default;
                self.names_level = false;
                self.database = 0;
                self.is_untouched = false;
                self.login.log_out(facts.now());
                Value::simple("RESET")
            }
            SessionCommand::ClientId => Value::Int(i64::try_from(self.id).unwrap_or(i64::MAX)),
            SessionCommand::ClientName if self.name.is_empty() => Value::Null,
            SessionCommand::ClientName => Value::Bulk(self.name.clone()),
            SessionCommand::ClientSetName(name) => set(&mut self.name, &name),
            SessionCommand::ClientLibName(name) => set(&mut self.lib_name, &name),
            SessionCommand::ClientLibVersion(version) => set(&mut self.lib_version, &version),
            SessionCommand::ClientInfo => Value::Verbatim(self.line(facts.now()).into()),
            SessionCommand::ClientList(filter) => return Outcome::Clients(filter),
            SessionCommand::Info(names) => return Outcome::Info(Sections::named(&names)),
            SessionCommand::ConfigGet(patterns) => settings::matching(&patterns, facts.config),
            SessionCommand::Time => {
                let part = |number: u64| Value::Bulk(number.to_string().into());
                Value::Array(vec![part(facts.now_us / 1_000_000), part(facts.now_us % 1_000_000)])
            }
            SessionCommand::Consistency(None) => Value::Bulk(self.level.to_string().into()),
            SessionCommand::ConfigSet(pairs) => match settings::changes(&pairs, facts.config) {
                Ok(changes) => return Outcome::Change(changes),
                Err(error) => error,
            },
            SessionCommand::ResetStatistics => return Outcome::ResetStatistics,
            SessionCommand::SlowLog(ask) => return Outcome::SlowLog(ask),
            SessionCommand::Histograms(names) => return Outcome::Histograms(names),
            SessionCommand::ClientKill(KillFilter { user: Some(user), .. }) if !self.login.may_know(&user) => {
                Value::error([b"ERR No such user '", &user[..], b"'"].concat())
            }
            SessionCommand::ClientKill(filter) => return Outcome::Kill(filter),
            SessionCommand::ClientPause(pause) => return Outcome::Pause(Some(pause)),
            SessionCommand::ClientUnpause => return Outcome::Pause(None),
            SessionCommand::ClientReply(replies) => return self.reply(replies),
            SessionCommand::Cluster(ask) => return Outcome::Cluster(ask),
            SessionCommand::Consistency(Some(level)) => {
                self.names_level = true;
                self.level = level;
                Value::OK
            }
        })
    }

    /// Handles `CLIENT REPLY`. `SKIP` has no effect while replies are off.
    fn reply(&mut self, replies: Replies) -> Outcome {
        if (self.replies, replies) != (Replies::Off, Replies::SkipNext) {
            self.replies = replies;
        }
        if replies == Replies::On { Outcome::Reply(Value::OK) } else { Outcome::Nothing }
    }

    /// The connection's line in `CLIENT LIST`, line end included.
    pub fn line(&self, now: UnixMs) -> String {
        let seconds = |since: UnixMs| now.saturating_sub(since) / 1000;
        let states = [
            self.is_monitor,
            self.is_subscribed(),
            self.queued.is_some(),
            self.is_blocked,
            self.redirect.is_some(),
            self.is_untouched,
        ];
        let flags: String = "OPxbtT".chars().zip(states).filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();

        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} qbuf=0 qbuf-free=0 \
             argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={}\n",
            self.id,
            self.addr,
            self.laddr,
            String::from_utf8_lossy(&self.name),
            seconds(self.created),
            seconds(self.last_active),
            if flags.is_empty() { "N" } else { &flags },
            self.database,
            self.subscribed[0],
            self.subscribed[1],
            self.subscribed[2],
            self.queued.map_or(-1, |queued| i64::try_from(queued).unwrap_or(i64::MAX)),
            self.last_command,
            self.login.name(),
            self.redirect.unwrap_or(-1),
            version(self.wire),
            String::from_utf8_lossy(&self.lib_name),
            String::from_utf8_lossy(&self.lib_version),
        )
    }

    /// A name is set even when authentication then fails, as in Redis.
    fn hello(&mut self, hello: Hello) -> Value {
        if let Some(name) = hello.name {
            set(&mut self.name, &name);
        }

        if let Some((user, _)) = &hello.auth {
            let answer = self.login.authenticate(Some(user));
            if answer != Value::OK {
                return answer;
            }
        }
        if self.login.needs_auth() {
            return Value::error(NOAUTH_HELLO);
        }

        if let Some(wire) = hello.wire {
            self.wire = wire;
        }

        let fields = [
            ("server", Value::bulk("redis")),
            ("version", Value::bulk(REDIS_VERSION)),
            ("proto", Value::Int(version(self.wire))),
            ("id", Value::Int(i64::try_from(self.id).unwrap_or(i64::MAX))),
            ("mode", Value::bulk("standalone")),
            ("role", Value::bulk(if self.is_replica { "replica" } else { "master" })),
            ("modules", super::module::list()),
        ];
        Value::Map(fields.into_iter().map(|(name, value)| (Value::bulk(name), value)).collect())
    }
}

/// Copies the argument so that the session does not pin the batch's buffer.
fn set(field: &mut Bytes, text: &[u8]) -> Value {
    *field = Bytes::copy_from_slice(text);
    Value::OK
}

fn version(wire: Wire) -> i64 {
    match wire {
        Wire::Resp2 => 2,
        Wire::Resp3 | Wire::Item => 3,
    }
}
