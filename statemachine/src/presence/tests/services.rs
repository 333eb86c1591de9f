//! Services with leases of their own. `batch` has the peers 0 to 3, and `orders` the peers 4 to 8.

use super::*;

/// Returns leases in which `batch` declares its own, and `orders` has the usual one.
fn with_batch(lease: Lease) -> Leases {
    let mut leases = Leases::default();
    leases.declared.insert("batch".parse().unwrap(), lease);
    leases
}

fn fleet_with(leases: Leases) -> Fleet {
    let mut fleet = batch_and_orders();
    fleet.table.set_terms(Terms::default(), leases);
    fleet.seconds(130, |_| true);
    fleet
}

fn lease_left_ms(fleet: &Fleet, peer: &str) -> u64 {
    fleet.leases[peer].saturating_sub(fleet.now_ms)
}

#[test]
fn each_service_gets_its_own_lease_and_a_process_may_ask_for_less() {
    let mut fleet = batch_and_orders();
    fleet.known.get_mut("p1").unwrap().lease_ms = Some(20_000);
    fleet.table.set_terms(Terms::default(), with_batch(Lease::new(60_000)));
    fleet.second(|_| true);
    assert_eq!(
        ["p0", "p1", "p4"].map(|peer| lease_left_ms(&fleet, peer)),
        [60_000, 20_000, 10_000]
    );
}

#[test]
fn death_and_mass_silence_wait_for_the_lease_of_the_silent_service_only() {
    for (batch_ms, silent, seconds) in [
        (60_000, 0..1, 68),
        (60_000, 4..5, 13),
        (60_000, 4..6, 25),
        (3_000, 0..1, 4),
        (3_000, 0..2, 9),
        (30_000, 0..2, 65),
    ] {
        let mut fleet = fleet_with(with_batch(Lease::new(batch_ms)));
        let waited = seconds_until_dead(&mut fleet, silent.len(), |peer| !silent.contains(&peer));
        assert_eq!(waited, Some(seconds), "{batch_ms} ms, peers {silent:?}");
    }
}

#[test]
fn mass_silence_follows_the_lease_that_the_processes_asked_for() {
    let mut fleet = batch_and_orders();
    fleet.known.values_mut().for_each(|known| known.lease_ms = Some(10_000));
    let long = Terms {
        lease_ms: 60_000,
        ..Terms::default()
    };
    set_terms(&mut fleet.table, long, 60_000, Pause::None);
    assert_eq!(seconds_until_dead(&mut fleet, 2, |peer| peer < 7), Some(25));
}

#[test]
fn lowered_lease_is_granted_at_once_and_the_longer_one_is_waited_for() {
    let mut fleet = fleet_with(with_batch(Lease::new(60_000)));
    let lowered = Lease {
        longest_ms: 60_000,
        ..Lease::new(3_000)
    };
    fleet.table.set_terms(Terms::default(), with_batch(lowered));
    assert_eq!(seconds_until_dead(&mut fleet, 1, |peer| peer != 0), Some(68));
    assert_eq!(lease_left_ms(&fleet, "p1"), 3_000);
}

/// Cuts history, and plays the 12 s of the usual pause. The pause of `batch` goes on.
fn after_usual_pause(speaks: impl Fn(usize) -> bool) -> Fleet {
    let batch = Lease {
        pause: Pause::Running,
        ..Lease::new(60_000)
    };
    // The last commit made the peers alive, and the new leader continues from its mesh time.
    let mut fleet = batch_and_orders();
    let began_ms = fleet.now_ms;
    fleet.known.values_mut().for_each(|known| known.since_ms = began_ms);
    fleet.leases.clear();

    let mut leases = with_batch(batch);
    leases.usual.pause = Pause::Running;
    fleet.table = Table::with_leases(Terms::default(), leases.clone(), began_ms);
    fleet.seconds(12, speaks);
    assert_eq!((fleet.leases.len(), fleet.deaths), (0, 0));

    leases.usual.pause = Pause::Ended {
        began_ms,
        ended_ms: began_ms + 12_100,
    };
    fleet.table.set_terms(Terms::default(), leases);
    fleet
}

#[test]
fn mass_silence_that_spans_a_pause_ends_with_it_while_a_longer_pause_goes_on() {
    let speaks = |peer| (1..7).contains(&peer);
    let mut fleet = after_usual_pause(speaks);
    fleet.second(speaks);
    assert_eq!(fleet.count(Health::Dead), 2);
    assert_eq!(fleet.known["p0"].health, Health::Suspect);
    assert_eq!(
        Vec::from_iter(fleet.leases.keys().map(PeerId::as_str)),
        ["p4", "p5", "p6"]
    );
}

#[test]
fn pause_ends_no_mass_silence_without_a_peer_that_was_heard_throughout() {
    // All peers of `orders` miss the pause, and then return one by one.
    let mut fleet = after_usual_pause(|peer| peer < 4);
    for back in 5..=9 {
        fleet.seconds(2, |peer| peer < back);
    }
    assert_eq!((fleet.count(Health::Alive), fleet.deaths), (9, 0));
}
