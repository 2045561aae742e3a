//! The parsed commands that a connection executes itself. The families build them, and `session` exports them.

pub mod control;

use bytes::Bytes;

use self::control::{ClientFilter, KillFilter, Pause, Replies};
use crate::base::channel::Kind;
use crate::base::level::Level;
use crate::base::reply::Wire;
use crate::base::user::DEFAULT_USER;
use crate::protocol::resp::value::Value;

/// A command the connection answers itself.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionCommand {
    /// A constant reply.
    Answer(Value),
    /// `PING`.
    Ping(Option<Bytes>),
    /// `HELLO`.
    Hello(Hello),
    /// `AUTH`.
    Auth {
        /// The default user unless named.
        user: Option<Bytes>,
        /// The password.
        password: Bytes,
    },
    /// `ACL WHOAMI`.
    WhoAmI,
    /// `ACL LIST`, or the names alone.
    Users {
        /// `ACL USERS`.
        names: bool,
    },
    /// `QUIT`.
    Quit,
    /// `RESET`.
    Reset,
    /// `CLIENT ID`.
    ClientId,
    /// `CLIENT GETNAME`.
    ClientName,
    /// `CLIENT SETNAME`; empty removes it.
    ClientSetName(Bytes),
    /// `CLIENT SETINFO lib-name`.
    ClientLibName(Bytes),
    /// `CLIENT SETINFO lib-ver`.
    ClientLibVersion(Bytes),
    /// `CLIENT INFO`.
    ClientInfo,
    /// `CLIENT LIST`.
    ClientList(ClientFilter),
    /// `INFO` of these sections.
    Info(Vec<Bytes>),
    /// `CONFIG GET` of these patterns.
    ConfigGet(Vec<Bytes>),
    /// `TIME`.
    Time,
    /// `TRELLIS CONSISTENCY`. `None` returns the current level.
    Consistency(Option<Level>),
    /// A `CLUSTER` topology query.
    Cluster(ClusterQuery),
    /// `CLIENT KILL`.
    ClientKill(KillFilter),
    /// `CLIENT PAUSE`.
    ClientPause(Pause),
    /// `CLIENT UNPAUSE`.
    ClientUnpause,
    /// `CLIENT REPLY`.
    ClientReply(Replies),
    /// `CONFIG SET` of these names and values.
    ConfigSet(Vec<(Bytes, Bytes)>),
    /// `CONFIG RESETSTAT`.
    ResetStatistics,
    /// `SLOWLOG`.
    SlowLog(SlowLogCommand),
    /// `LATENCY HISTOGRAM` of these commands, or of all.
    Histograms(Vec<Bytes>),
}

/// Arguments of `HELLO`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hello {
    /// The version asked for.
    pub wire: Option<Wire>,
    /// User and password.
    pub auth: Option<(Bytes, Bytes)>,
    /// The connection's name.
    pub name: Option<Bytes>,
}

impl SessionCommand {
    /// Returns true if the command re-enables replies, including its own.
    pub fn unmutes(&self) -> bool {
        matches!(self, Self::ClientReply(Replies::On) | Self::Reset)
    }

    /// Returns the user name and password, if the command carries them.
    pub fn credentials(&self) -> Option<(&[u8], &[u8])> {
        match self {
            Self::Auth { user, password } => Some((user.as_deref().unwrap_or(DEFAULT_USER.as_bytes()), password)),
            Self::Hello(Hello { auth: Some((user, password)), .. }) => Some((user, password)),
            _ => None,
        }
    }
}

/// A command about the transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionCommand {
    /// `MULTI`.
    Multi,
    /// `EXEC`.
    Exec,
    /// `DISCARD`.
    Discard,
    /// `WATCH` of these keys.
    Watch(Vec<Bytes>),
    /// `UNWATCH`.
    Unwatch,
}

/// A command about channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubSubCommand {
    /// `SUBSCRIBE`, `PSUBSCRIBE`, `SSUBSCRIBE`.
    Subscribe(Kind, Vec<Bytes>),
    /// `UNSUBSCRIBE`, `PUNSUBSCRIBE`, `SUNSUBSCRIBE`. An empty list means all.
    Unsubscribe(Kind, Vec<Bytes>),
    /// `PUBLISH`, `SPUBLISH`.
    Publish {
        /// The channel kind.
        kind: Kind,
        /// The channel name.
        channel: Bytes,
        /// The message body.
        payload: Bytes,
    },
    /// `PUBSUB CHANNELS` or `PUBSUB SHARDCHANNELS` with a pattern.
    Channels(Kind, Bytes),
    /// `PUBSUB NUMPAT`.
    CountPatterns,
    /// `PUBSUB NUMSUB`, `PUBSUB SHARDNUMSUB`.
    Subscribers(Kind, Vec<Bytes>),
}

/// A `CLUSTER` topology subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterQuery {
    /// `SLOTS`.
    Slots,
    /// `SHARDS`.
    Shards,
    /// `NODES`.
    Nodes,
    /// `INFO`.
    Info,
    /// `MYID`.
    MyId,
    /// `MYSHARDID`.
    MyShardId,
    /// `LINKS`.
    Links,
    /// `REPLICAS` of the node with this id.
    Replicas(Bytes),
    /// `COUNT-FAILURE-REPORTS` of the node with this id.
    FailureReports(Bytes),
}

/// A `SLOWLOG` subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowLogCommand {
    /// `GET` with a count.
    Entries(usize),
    /// `LEN`.
    Len,
    /// `RESET`.
    Reset,
}

/// Default count of `SLOWLOG GET`.
pub const SLOWLOG_SHOWN_DEFAULT: usize = 10;
