//! Tests of the choice of a path.

use proptest::prelude::*;

use super::*;

const TIMED_OUT: Change = Change::DialFailed { is_refused: false };
const REFUSED: Change = Change::DialFailed { is_refused: true };

fn address(n: u8) -> SocketAddr {
    ([10, 0, 0, n], 5000).into()
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Applies the changes one second apart, and checks the path after each.
fn follow(member: SocketAddr, steps: &[(Change, Option<Path>)]) -> PathState {
    let mut state = PathState::new(member, Moment::ZERO);
    for (second, (change, expected)) in (1..).zip(steps) {
        state.change(*change, Moment::from_secs(second));
        assert_eq!(state.path(), *expected, "step {second}: {change:?}");
    }
    state
}

#[test]
fn a_broken_link_is_relayed_until_it_heals() {
    let first = address(2);
    let second = address(3);
    let direct = Some(Path::Direct);
    let steps = [
        (Change::Connected, direct),
        (Change::Disconnected, direct),
        (Change::Answered(first), direct),
        (TIMED_OUT, Some(Path::Relayed(first))),
        (Change::Answered(second), Some(Path::Relayed(first))),
        (Change::RelayLost(first), None),
        (Change::Answered(second), Some(Path::Relayed(second))),
        (Change::RelaySilentSince(Moment::from_secs(7)), Some(Path::Relayed(second))),
        (Change::Inbound(true), Some(Path::Reversed)),
        (Change::Connected, direct),
    ];
    follow(address(1), &steps);
}

#[test]
fn a_restarted_member_is_dialled_before_another_path_is_used() {
    follow(address(1), &[(REFUSED, None), (Change::Inbound(true), None), (Change::Connected, Some(Path::Direct))]);
    follow(address(1), &[(TIMED_OUT, None), (Change::Inbound(true), None), (TIMED_OUT, Some(Path::Reversed))]);
}

#[test]
fn a_stopped_member_is_not_cut_off() {
    let later = Moment::from_secs(2);
    assert!(follow(address(1), &[(TIMED_OUT, None)]).is_cut_off_since(later));
    assert!(!follow(address(1), &[(TIMED_OUT, None)]).is_cut_off_since(Moment::ZERO));
    assert!(!follow(address(1), &[(REFUSED, None)]).is_cut_off_since(later));
}

#[test]
fn outbound_only_members_have_distinct_addresses_and_no_direct_path() {
    let [a, b] = ["a", "b"].map(|id| outbound_only_address(&id.parse().unwrap(), 5000));
    assert!(a != b && is_outbound_only(a) && a.to_string().starts_with("[100::"));
    assert!(!is_outbound_only("[::1]:5000".parse().unwrap()) && !is_outbound_only(address(1)));
    follow(a, &[(Change::Inbound(true), Some(Path::Reversed)), (Change::Inbound(false), None)]);
}

#[test]
fn udp_is_blocked_while_no_datagram_arrives() {
    let mut state = follow(address(1), &[(Change::Connected, Some(Path::Direct))]);
    let tunnels = [(0, 0), (5, 5), (6, 5), (7, 5), (20, 5), (22, 6), (22, 6)].map(|(sent, arrived)| {
        state.udp.confirm(sent, arrived);
        state.needs_tunnel()
    });
    assert_eq!(tunnels, [false, false, false, true, true, false, false]);
}

#[test]
fn only_a_steadily_slow_path_is_reported() {
    let mut state = follow(address(1), &[(Change::Connected, Some(Path::Direct))]);
    let reports = [1, 90, 95, 500, 90, 85, 80].map(|rtt| {
        state.measure(None, ms(rtt));
        state.slow_rtt(RoundTrip::DEFAULT)
    });
    assert_eq!(reports, [None, None, None, None, None, Some(ms(85)), None]);
    state.measure(Some(address(2)), ms(1));
    assert_eq!(state.rtt(), Some(ms(80)), "the relay is not in use");
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        Just(Change::Connected),
        Just(Change::Disconnected),
        any::<bool>().prop_map(|is_refused| Change::DialFailed { is_refused }),
        any::<bool>().prop_map(Change::Inbound),
        (2..4u8).prop_map(|n| Change::Answered(address(n))),
        (2..4u8).prop_map(|n| Change::RelayLost(address(n))),
    ]
}

proptest! {
    #[test]
    fn a_relay_is_the_last_resort(changes in prop::collection::vec(change(), 1..30)) {
        let mut state = PathState::new(address(1), Moment::ZERO);
        for change in changes {
            state.change(change, Moment::ZERO);
            prop_assert!(state.relay().is_none() || state.needs_relay());
            prop_assert_eq!(state.lost_at.is_some(), state.path().is_none());
        }
    }
}
