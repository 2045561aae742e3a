//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::hlc::{UnixMs, Version};
use crate::base::id::NodeId;
use crate::cluster::forget::Absences;
use crate::cluster::hints::{DroppedHints, Hint, Hints};
use crate::cluster::link::{Link, LinkHealth, Moment};
use crate::cluster::membership::Membership;
use crate::cluster::outbox::Outbox;
use crate::cluster::quorum_read::KeyRead;
use crate::cluster::ring::Ring;
use crate::cluster::view::{LivenessReport, PeerIx, View, ViewBuilder};

pub(super) mod root {
    pub use crate::cluster::{quorum_read as survey, watermark as settle};
}

pub(super) mod hints {
    pub use crate::cluster::hints::DroppedHints as GivenUp;
}

pub(super) mod leave {
    pub use crate::cluster::leave::{LeaveError as Stays, has_successor as has_heir};
}

pub(super) mod link {
    pub use crate::cluster::link::LinkHealth as Finding;
}

pub(super) mod plan {
    pub use crate::cluster::plan::PlanError as Unplanned;
}

pub(super) mod pubsub {
    pub use crate::cluster::pubsub::{
        AdvertisedSubscriptions as Ledger, PublishQueue as Mailbag, QueuedMessage as Parcel,
        SubscriptionTable as Roster,
    };
}

pub(super) mod quorum_read {
    pub use crate::cluster::quorum_read::KeyRead as Subject;
}

pub(super) mod view {
    pub use crate::cluster::view::{LivenessReport as Sighting, ViewBuilder as Cartographer};
}

pub(super) mod watermark {
    pub use crate::cluster::watermark::{UnsharedWrites as News, Watermarks as Standing};
}

renamed_methods! {
    Absences {
        sighted = record_liveness(self: &mut Self, id: &NodeId, is_alive: bool, uptime: Duration);
        look = tick(self: &mut Self, view: &View, uptime: Duration, wall_ms: UnixMs);
    }
    Hints {
        note = store(self: &mut Self, peer: PeerIx, key: &[u8], version: Version, now: Moment) -> DroppedHints;
        page_over = finish_page(self: &mut Self, peer: PeerIx, number: u64, delivered: &[Hint], dropped: &[Hint]);
    }
    Link {
        lives = record_activity(self: &mut Self, at: Moment);
        excuse = resume_after_pause(self: &mut Self, now: Moment);
        look = check(self: &mut Self, waiting: bool, now: Moment) -> LinkHealth;
    }
    Outbox {
        is_ripe = should_flush(self: &Self) -> bool;
    }
    KeyRead {
        may_pass = is_retryable(self: &Self) -> bool;
    }
    View {
        is_sovereign = is_standalone(self: &Self) -> bool;
    }
    ViewBuilder {
        draw = build(
            self: &mut Self, membership: &Membership, ring: Arc<Ring>, reports: &BTreeMap<NodeId, LivenessReport>
        ) -> View;
    }
}
