//! Exhaustive checks of quorums while owners change, for three copies on five members. Sets of members are bit masks.

use trellis::client::Level;
use trellis::cluster::view::{PeerIx, Route};

const EVERYONE: u32 = 0b11111;
const OWNERS: u32 = 0b00111;

fn members(set: u32) -> impl Iterator<Item = u32> {
    (0..5).map(|n| 1 << n).filter(move |member| set & member != 0)
}

fn is_quorum(answering: u32, owners: u32, holders: u32) -> bool {
    let [owners, holders] = [owners, holders].map(|set| members(set).map(PeerIx).collect());
    let required = Route { owners, holders, ..Route::default() }.required(Level::Quorum);
    required.sets.iter().all(|(set, needed)| set.iter().filter(|peer| answering & peer.0 != 0).count() >= *needed)
}

/// The route has no record of the loss, as after a restart with an empty disk. A restart under a new ID also changes
/// the ring, so any three members may own the partition afterwards.
#[test]
fn a_quorum_write_survives_a_concurrent_claim_or_release_and_one_data_loss() {
    for holders in 1..=EVERYONE {
        let copying = OWNERS & !holders;
        let changing = if copying == 0 { holders & !OWNERS } else { copying };
        let writes = (1..=EVERYONE).filter(|set| set & !(OWNERS | holders) == 0 && is_quorum(*set, OWNERS, holders));
        for written in writes {
            for (changed, lost) in members(changing).flat_map(|one| members(written).map(move |lost| (one, lost))) {
                let (remaining, stale) = ((holders ^ changed) & !lost, !written | lost);
                for owners in (1..=EVERYONE).filter(|set| set.count_ones() == 3) {
                    assert!(
                        !is_quorum(stale, owners, remaining),
                        "holders {holders:05b}, written {written:05b}, changed {changed:05b}, lost {lost:05b}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_moving_partition_with_three_holders_tolerates_any_one_member_being_down() {
    for holders in (1..=EVERYONE).filter(|set| set.count_ones() >= 3) {
        assert!(members(EVERYONE).all(|down| is_quorum(!down, OWNERS, holders)), "holders {holders:05b}");
    }
}
