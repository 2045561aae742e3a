//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

#![allow(missing_docs)]

use std::time::Duration;

use bytes::Bytes;

use crate::base::channel::Kind;
use crate::base::hlc::UnixMs;
use crate::base::level::Level;
use crate::base::reply::Wire;
use crate::commands::session::Session;
use crate::commands::session::login::{Login, Unauthorized};
use crate::commands::session::subscriptions::{PubSubCommand, Subscriptions};
use crate::commands::session::transaction::{ReadyTransaction, Transaction};
use crate::commands::{Command, ParseError, Parsed};
use crate::protocol::journal::BlockHead;
use crate::protocol::resp::decode::Decoder;

pub(super) mod root {
    pub use crate::commands::{self, access};

    pub mod request {
        pub use crate::commands::request::{LcsOptions as LcsAsk, LcsOutput as LcsWant, MultiKeyCommand as Several, *};
    }
}

pub(super) mod base64 {
    pub use crate::protocol::base64::decode_lenient as decode_what_is;
}

pub(super) mod memcached {
    pub use crate::protocol::memcached::{Action as Asked, encode as dress};
}

pub(super) mod memcached_encode {
    pub use crate::protocol::memcached::encode::ReplyFormat as Dress;
}

pub(super) mod memcached_login {
    pub use crate::protocol::memcached::login::LoginInput as Said;
}

pub(super) mod native {
    pub use crate::protocol::native::{
        AuthMessage as Proving, CachedReply as Answered, EntryFingerprints as PrintsOf, QuorumReadKey as Surveyed,
        QuorumWriteMeta as Counted, RangeDigests as SumsOf, SubscriptionUpdate as Wanted, divergent_indices as apart,
    };
}

pub(super) mod native_frame {
    pub use crate::protocol::native::frame::OP_OVERHEAD_BYTES as OP_BYTES_BESIDES;
}

pub(super) mod resp {
    pub use crate::commands as command;
    pub use crate::commands::session::{self, control, info, settings, subscriptions};

    pub mod login {
        pub use crate::commands::session::login::{Unauthorized as Barred, *};
    }

    pub mod slowlog {
        pub use crate::commands::session::slowlog::{CapturedArgs as Told, SlowLogCommand as SlowAsk, *};
    }

    pub mod topology {
        pub use crate::commands::session::topology::{ClusterQuery as ClusterAsk, *};
    }

    pub mod transaction {
        pub use crate::commands::session::transaction::{ReadyTransaction as Taken, *};
    }
}

renamed_methods! {
    Command {
        is_noted = is_audited(self: &Self) -> bool;
    }
    BlockHead {
        is_sound = is_valid(self: &Self, content: &[u8]) -> bool;
    }
    Decoder {
        distrust = set_unauthenticated(self: &mut Self, unauthenticated: bool);
    }
    Login {
        is_stranger = needs_auth(self: &Self) -> bool;
        outstays = auth_expired(self: &Self, now: UnixMs, max_ms: u64, subscribed: bool) -> bool;
        forget = log_out(self: &mut Self, now: UnixMs);
        bars = check_access(
            self: &Self, command: &'static Command, parsed: Option<&Parsed>
        ) -> Option<(Unauthorized, ParseError)>;
    }
    Session {
        outstays = auth_expired(self: &Self, now: UnixMs, max: Duration) -> bool;
        speak = set_wire_and_level(self: &mut Self, wire: Wire, level: Level);
        listens = is_subscribed(self: &Self) -> bool;
    }
    PubSubCommand {
        is_heard = replies_with_push(self: &Self) -> bool;
    }
    Subscriptions {
        news = new_names(self: &Self, kind: Kind, names: &[Bytes]) -> Result<Vec<Bytes>, &'static str>;
    }
    ReadyTransaction {
        fits_one_go = check_atomic_size(self: &Self) -> Result<(), &'static str>;
    }
    Transaction {
        spoil = mark_aborted(self: &mut Self);
    }
}
