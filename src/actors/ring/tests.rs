//! Tests of the views that the ring actor publishes after a merge.

use arc_swap::ArcSwap;

use super::*;
use crate::cluster::fixtures::{id, member};

/// A node may restart with a different weight before it learns of its previous incarnation.
#[test]
fn new_incarnation_changes_weight_at_same_epoch() {
    let former = member("b");
    let later = Member { weight: 3, incarnation: 11, ..member("b") };
    let weights = actix::System::new().block_on(async move {
        let (membership, view_builder, view) = initial_view(&member("a"), Membership::default());
        let view: SharedView = Arc::new(ArcSwap::from_pointee(view));
        let identity = Identity::for_tests(id("a"), 10);
        let config =
            RingConfig { identity, clock: Clock::os(), me: member("a"), forget_after: None, departed: Arc::default() };
        let ring = RingActor::new(config, membership, view_builder, view.clone()).start();
        let mut seen = Vec::new();
        for life in [former, later] {
            let mut theirs = Membership::default();
            theirs.join(life).expect("a valid member");
            ring.send(Exchange(encode_payload(&(&theirs, FeatureTable::default())))).await.expect("it runs");
            let view = view.load();
            assert_eq!(view.epoch, view.ring.epoch());
            seen.push((view.epoch, view.ring.members().iter().map(|member| member.weight).collect::<Vec<_>>()));
        }
        seen
    });
    assert_eq!(weights, [(2, vec![1, 1]), (2, vec![1, 3])]);
}

#[test]
fn arrays_wait_for_older_members_and_then_exclude_them() {
    actix::System::new().block_on(async move {
        let (membership, view_builder, view) = initial_view(&member("a"), Membership::default());
        let view: SharedView = Arc::new(ArcSwap::from_pointee(view));
        let identity = Identity::for_tests(id("a"), 10);
        let config =
            RingConfig { identity, clock: Clock::os(), me: member("a"), forget_after: None, departed: Arc::default() };
        let ring = RingActor::new(config, membership, view_builder, view.clone()).start();
        // The bits of release 0.3.0, and those of a later one that has stored an array.
        let older = 0x7ff_u64;
        let with_arrays = 0x7_ffff_u64 | 1 << 62;
        for (incarnation, bits, is_accepted, allows_format_6) in
            [(11, older, true, false), (12, with_arrays, true, true), (13, older, false, true)]
        {
            let mut theirs = Membership::default();
            theirs.join(Member { incarnation, ..member("b") }).expect("a valid member");
            let features: FeatureTable = serde_json::from_str(&format!(r#"{{"b":[{incarnation},{bits}]}}"#)).unwrap();
            ring.send(Exchange(encode_payload(&(&theirs, features)))).await.expect("it runs");
            let view = view.load();
            assert_eq!(view.others().any(|(_, peer)| peer.member.incarnation == incarnation), is_accepted);
            assert_eq!(view.allowed_formats().contains(crate::base::formats::Formats::V6), allows_format_6);
        }
    });
}
