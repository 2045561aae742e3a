//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use std::sync::Arc;

use actix::Addr;

use crate::actors::runtime::auth::Authenticator;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::store::StoreActor;
use crate::disk::Disk;
use crate::net::Connector;

pub(super) mod root {
    pub use crate::actors::connection::handles;
    pub use crate::actors::connection::redis::topology;
    pub use crate::actors::control::{pages as views, report};
    pub use crate::actors::repair as sync;
    pub use crate::actors::runtime::{
        admission, auth as guard, clock, identity, latency, lazy_free as release, process, settings as live,
    };
    pub use crate::actors::store::shards as local;
}

pub(super) mod connection {
    pub use crate::actors::connection::push::subscriptions;
    pub use crate::actors::connection::redis::topology;
    pub use crate::actors::connection::{
        ConnectionTracker as Census, HttpKeyRequest as Outside, HttpOperation as Wanted, IncrementCounter as Note,
        pause_until_connected as hold_until_met,
    };
}

pub(super) mod connection_subscriptions {
    pub use crate::actors::connection::push::subscriptions::MemberUnreachable as Unasked;
}

pub(super) mod gossip {
    pub use crate::actors::gossip::ProbeMember as Doubt;
}

pub(super) mod pubsub {
    pub use crate::actors::connection::push::subscriptions::{
        MemberUnreachable, MemberUnreachable as Unasked, names, subscribers,
    };
    pub use crate::actors::pubsub::{Broker as Hub, BrokerStats as HubStats, UpdateInterest as Heed};
}

pub(super) mod repair {
    pub use crate::actors::repair::{CommitWatermark as Settle, LockForRepair as Visit, ProposeWatermark as Settles};
}

pub(super) mod replication {
    pub use crate::actors::replication::ClockDrifted as Mistimed;
    pub use crate::actors::runtime::view::ViewChanged;
}

pub(super) mod ring {
    pub use crate::actors::ring::{LivenessChanged as Sighted, PersistTo as KeepOn, initial_view as knowing};
}

pub(super) mod router {
    pub use crate::actors::connection::Open;
    pub use crate::actors::router::RouterHandle as Front;
    pub use crate::actors::runtime::view::SharedView;
}

pub(super) mod runtime_auth {
    pub use crate::actors::runtime::auth::{Authenticator as Guard, LoginError as NoEntry};
}

pub(super) mod runtime_settings {
    pub use crate::actors::runtime::settings::RuntimeSettings as Live;
}

pub(super) mod store {
    pub use crate::actors::store::{
        AdvanceWatermark as Settle, AskFingerprints as AskPrints, AskRangeDigests as AskSums, DeferredReply as Kept,
        EventSink as Audience, KeyQuery as Question, KeyspaceEvents as Noticed, MarkStale as Lapse,
        PurgeStale as Outlive, QuorumContext as Grounds, QuorumRead as Survey, QuorumReadReply as Surveyed,
        ResetWatermarks as Unsettle, SetWriteFence as Guard,
    };
}

renamed_methods! {
    Authenticator {
        asks_clients = requires_login(self: &Self) -> bool;
        note_refusal = audit_refusal(self: &Self, clock: &Clock, from: &str, user: &[u8], reason: &str);
        note_action = audit_action(self: &Self, from: &str, user: &str, action: &str);
    }
    Clock {
        doubt = request_check(self: &Self);
        doubted = check_requested(self: &Self) -> impl Future<Output = ()>;
    }
    Identity {
        client_guard = client_authenticator(self: &Self) -> Option<&Arc<Authenticator>>;
        way = connector(self: &Self) -> Connector;
    }
    StoreActor {
        keeping = with_disk(self: Self, disk: Option<Disk>, me: Addr<Self>) -> Self;
    }
}
