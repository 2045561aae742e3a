//! The properties that a command declares in the table. Rights, routing, planning, scripts, transactions and
//! client-side caching read these, never a command's name.

use bytes::Bytes;

use crate::types::collection::CollectionType;

/// The Redis flags and ACL categories of a command. A family names those that it repeats.
pub(super) struct Class(pub(super) &'static str, pub(super) &'static str);

/// A property that a command has or lacks.
#[derive(Clone, Copy)]
pub(crate) enum Flag {
    /// Redis's flags `admin`, `no_auth` and `noscript`. `Command::flags` sets them.
    Admin,
    NoAuth,
    NoScript,
    /// It runs a script that may write.
    MayWrite,
    /// It deletes whole databases.
    Flushes,
    /// Its first argument is a channel.
    Publishes,
    /// Its arguments are channels.
    Subscribes,
    /// Its channels are patterns.
    Patterns,
    /// A subscribed RESP2 connection may send it.
    WhileSubscribed,
    /// The Sentinel port has it too. It must not affect or reveal data or another connection.
    OnSentinel,
    /// A client may send it before it turns replies off.
    Setup,
    /// A preceding `CLIENT CACHING` applies to the command after this one.
    KeepsCaching,
    /// It belongs to the strings, hashes or HyperLogLogs, whose writes store data that a later write announces.
    /// `Command::about` sets this.
    StoresData,
    /// It announces earlier writes despite [`Flag::StoresData`].
    Announces,
    /// Parsing it converts a payload, which takes several times that payload's memory.
    Converts,
}

/// The replies which prove that a command has changed each of its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proof {
    None,
    Ok,
    AnyInteger,
    Positive,
    KeyCount,
}

/// The access to a command's keys, as Redis key specification flags. It decides the rights that a user needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyFlags {
    /// Those that `COMMAND INFO` reports.
    Reported,
    /// Those of the key at the first fixed position, and those of all others.
    ByPosition(&'static str, &'static str),
    /// The arguments may replace the reported ones.
    ByArguments(fn(&[Bytes]) -> Option<&'static str>),
}

/// How a generic command runs if its keys span partitions. Pops and moves also wait this way if they block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Span {
    /// It is refused.
    None,
    /// `key... timeout`: pops from the first key that has an element.
    Pop(CollectionType),
    /// The same for `[timeout] numkeys key...`.
    CountedPop(CollectionType),
    ReadStreams,
    MoveElement,
    MoveMember,
    SetStrings,
    SetDocuments,
    GetDocuments,
    /// It computes its result from whole values, and writes only its first key.
    Combine,
    /// The same with a string result. Only a collection can be stored on another node, so it runs beside its
    /// destination.
    CombineStrings,
    /// These combine too. `SORT` also reads keys through patterns, and release 0.2.0 cannot store a geo result.
    Sort,
    GeoSearch,
    GeoRadius,
    /// It wraps the command in its arguments.
    Resume,
}

impl Span {
    /// Returns true if the command computes its result from whole values, and writes only its first key.
    pub(crate) fn combines(self) -> bool {
        matches!(self, Self::Combine | Self::CombineStrings | Self::Sort | Self::GeoSearch | Self::GeoRadius)
    }
}

/// Identifies a command, or the subcommands of a container, that a connection or a script must treat specially.
/// `Parsed` is a released type, so it cannot say this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Special {
    None,
    Acl,
    BackgroundSave,
    Caching,
    Cluster,
    /// The subcommands of `CLUSTER` that list the slots.
    ClusterSlots,
    Eval,
    EvalSha,
    Exec,
    Failover,
    FlushDb,
    Function,
    FunctionCall,
    GetRedirect,
    Info,
    Kill,
    LastSave,
    Memory,
    Monitor,
    NoTouch,
    Order,
    ReadFrom,
    ReplConf,
    RewriteLog,
    Role,
    Save,
    Script,
    Search,
    Select,
    Sentinel,
    Sync,
    Tracking,
    TrackingInfo,
    Unblock,
    Wait,
    WaitAof,
}
