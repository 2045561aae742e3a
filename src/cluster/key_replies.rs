//! Collects the replies to a quorum read of one key.
//!
//! Usually every replica has the coordinator's entry, and counting them is enough. The first reply that says anything
//! else starts the full evaluation of `cluster::quorum_read`.

use crate::base::entry::{Body, BodyRef, Entry};
use crate::base::hlc::{UnixMs, Version};
use crate::base::level::Level;
use crate::cluster::quorum_read::KeyRead;
use crate::cluster::tally::Progress;
use crate::cluster::view::{PeerIx, Peers, Route};
use crate::protocol::native::Holding;

pub(crate) struct KeyReplies<'v> {
    pub(crate) route: &'v Route,
    level: Level,
    me: PeerIx,
    now: UnixMs,
    ours: Option<Entry>,
    /// The other replicas that reported `ours` before the full evaluation started.
    agreeing: Peers,
    full: Option<Box<KeyRead>>,
}

impl<'v> KeyReplies<'v> {
    #[inline]
    pub(crate) fn new(route: &'v Route, level: Level, me: PeerIx, ours: Option<Entry>, now: UnixMs) -> Self {
        let is_horizon = ours.as_ref().is_some_and(|entry| entry.version.is_horizon());
        let mut replies = Self { route, level, me, now, ours, agreeing: Peers::new(), full: None };
        if is_horizon || route.holders != route.owners || !route.owners.contains(&me) {
            replies.evaluate();
        }
        replies
    }

    /// The full evaluation, if it has started. Otherwise there is nothing to merge or repair.
    pub(crate) fn full(&self) -> Option<&KeyRead> {
        self.full.as_deref()
    }

    pub(crate) fn full_mut(&mut self) -> Option<&mut KeyRead> {
        self.full.as_deref_mut()
    }

    /// Starts or continues the full evaluation.
    pub(crate) fn evaluate(&mut self) -> &mut KeyRead {
        self.full.get_or_insert_with(|| {
            let mut read = KeyRead::new(self.route.required(self.level), self.me, self.ours.clone(), self.now);
            for peer in &self.agreeing {
                read.holds(*peer, self.ours.clone());
            }
            Box::new(read)
        })
    }

    /// The version of the local value, or [`Version::ZERO`] if there is none.
    pub(crate) fn live_version(&self) -> Version {
        let is_value = |entry: &&Entry| entry.body != Body::Tombstone && !entry.version.is_horizon();
        self.ours.as_ref().filter(is_value).map_or(Version::ZERO, |entry| entry.version)
    }

    pub(crate) fn newest(&self) -> Option<&Entry> {
        self.full().map_or(self.ours.as_ref(), KeyRead::newest)
    }

    pub(crate) fn progress(&self) -> Progress {
        match self.full() {
            Some(read) => read.progress(),
            None if 1 + self.agreeing.len() >= self.level.required(self.route.owners.len()) => Progress::Met,
            None => Progress::Pending,
        }
    }

    /// Records one replica's response. Entries at or below the GC watermark count only from holders, which have the
    /// complete partition. Another replica may still have keys that were deleted while it was offline.
    pub(crate) fn receive(&mut self, peer: PeerIx, holding: &Holding<'_>, gc_watermark: Version) {
        if self.full.is_none() && self.is_ours(holding) {
            return self.agreeing.push(peer);
        }
        let is_holder = self.route.holders.contains(&peer);
        let read = self.evaluate();
        match holding {
            Holding::Nothing => read.holds(peer, None),
            Holding::Same => read.holds(peer, read.ours().cloned()),
            Holding::Entry(entry) => {
                read.holds(peer, (is_holder || entry.version > gc_watermark).then(|| entry.to_entry()))
            }
            Holding::Leased { .. } | Holding::OtherRoute => read.declines(peer),
        }
    }

    fn is_ours(&self, holding: &Holding<'_>) -> bool {
        match (holding, &self.ours) {
            (Holding::Same, _) | (Holding::Nothing, None) => true,
            (Holding::Entry(theirs), Some(Entry { version, body: Body::Tombstone })) => {
                theirs.version == *version && matches!(theirs.body, BodyRef::Tombstone)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn tombstone(time: u64) -> Option<Entry> {
        (time > 0).then_some(Entry { version: Version { time, origin: 1 }, body: Body::Tombstone })
    }

    proptest! {
            #[test]
            fn counting_equals_the_full_evaluation(
                ours in 0..3u64,
                theirs in prop::collection::vec(0..5u64, 0..5),
                level in prop::sample::select(vec![Level::Quorum, Level::All]),
            ) {
                let owners: Peers = (0..5).map(PeerIx).collect();
                let route = Route { holders: owners.clone(), owners, ..Route::default() };
                let start = || KeyReplies::new(&route, level, PeerIx(0), tombstone(ours), 0);
                let mut lazy = start();
                let mut eager = start();
                eager.evaluate();
                let stale = |read: &KeyRead| read.heard().filter(|peer| read.lacks(*peer)).collect::<Vec<_>>();
                for (peer, time) in (1..).map(PeerIx).zip(theirs) {
                    let entry = tombstone(time);
                    let holding = match (time, &entry) {
                        (3, _) => Holding::Same,
                        (4, _) => Holding::OtherRoute,
                        (_, Some(entry)) => Holding::Entry(entry.as_ref()),
                        (_, None) => Holding::Nothing,
                    };
                    lazy.receive(peer, &holding, Version::ZERO);
                    eager.receive(peer, &holding, Version::ZERO);
                    prop_assert_eq!((lazy.progress(), lazy.newest()), (eager.progress(), eager.newest()));
                    prop_assert_eq!(lazy.full().map(stale).unwrap_or_default(), stale(eager.evaluate()));
                }
            }
    }
}
