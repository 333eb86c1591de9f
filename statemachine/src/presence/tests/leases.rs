//! Leases across elections, pauses, rollbacks and strain.

use super::*;

fn id(name: &str) -> PeerId {
    name.parse().unwrap()
}

impl Fleet {
    fn is_free(&self, name: &str) -> bool {
        self.table.lease_expired(&id(name), self.known[&id(name)], self.now_ms)
    }

    fn keeping_lease_ms(&self, name: &str) -> u64 {
        self.table.keeping_lease_ms(&id(name), self.known[&id(name)])
    }

    fn beat(&mut self, name: &str, received_ms: u64) -> u64 {
        let stored = self.known[&id(name)];
        self.table
            .record_heartbeat(&id(name), stored, received_ms, Report::default())
    }

    fn health(&self, name: &str) -> Health {
        self.known[&id(name)].health
    }

    /// Gives a name to a new process.
    fn restart(&mut self, name: &str) {
        let stored = self.known.get_mut(&id(name)).unwrap();
        (stored.health, stored.since_ms) = (Health::Unknown, self.now_ms);
        stored.joined = Some(crate::Revision(self.now_ms));
    }
}

/// Returns three peers, of which `p0` was suspected just now.
fn with_suspect() -> Fleet {
    let mut fleet = Fleet::new(3);
    fleet.seconds(20, |_| true);
    fleet.seconds(5, |peer| peer != 0);
    assert_eq!(fleet.health("p0"), Health::Suspect);
    fleet
}

#[test]
fn new_leader_gives_a_suspect_peer_the_rest_of_a_lease_from_its_suspicion() {
    let mut fleet = with_suspect();
    let suspected_ms = fleet.now_ms;
    fleet.now_ms += 2_000;
    fleet.elect();
    assert_eq!(fleet.beat("p0", suspected_ms - 20_000), 8_000, "an outdated clock");
    assert_eq!(fleet.beat("p0", suspected_ms + 3_000), 7_000);
    // Neither a stall nor a longer setting extends it.
    fleet.table.restart_timers(suspected_ms + 9_000);
    let longer = Terms {
        lease_ms: 60_000,
        ..Terms::default()
    };
    set_terms(&mut fleet.table, longer, 60_000, Pause::None);
    assert_eq!(fleet.beat("p0", suspected_ms + 9_000), 1_000);
    assert_eq!(fleet.beat("p0", suspected_ms + 10_000), 0);
}

#[test]
fn peer_that_a_new_leader_suspects_gets_the_rest_of_a_lease_from_the_election() {
    let mut fleet = Fleet::new(3);
    fleet.seconds(20, |_| true);
    fleet.elect();
    fleet.seconds(6, |peer| peer != 0);
    assert_eq!(fleet.health("p0"), Health::Suspect);
    assert_eq!(fleet.beat("p0", fleet.now_ms), 4_000);
}

#[test]
fn name_of_a_silent_peer_is_free_during_a_pause_and_the_peer_inherits_no_lease() {
    let mut fleet = with_suspect();
    fleet.elect();
    assert!(!fleet.is_free("p0"));
    fleet.known.get_mut(&id("p0")).unwrap().lease_ms = Some(10_000);
    set_terms(&mut fleet.table, Terms::default(), 60_000, Pause::Running);
    fleet.second(|peer| peer != 0);
    assert_eq!(["p0", "p1"].map(|name| fleet.keeping_lease_ms(name)), [0, 10_000]);
    assert!(!fleet.is_free("p0"), "it may hold a keeping lease");
    fleet.seconds(12, |peer| peer != 0);
    assert!(fleet.is_free("p0") && !fleet.is_free("p1"));
    // The takeover may be applied only after the pause.
    set_terms(&mut fleet.table, Terms::default(), 10_000, Pause::None);
    assert_eq!(fleet.beat("p0", fleet.now_ms), 0);
}

#[test]
fn keeping_lease_is_as_long_as_a_lease_and_holds_the_name_even_if_the_setting_falls() {
    let mut fleet = Fleet::new(3);
    fleet.seconds(20, |_| true);
    let long = Terms {
        lease_ms: 60_000,
        ..Terms::default()
    };
    set_terms(&mut fleet.table, long, 60_000, Pause::Running);
    fleet.second(|_| true);
    assert_eq!(fleet.keeping_lease_ms("p0"), 60_000);
    set_terms(&mut fleet.table, Terms::default(), 60_000, Pause::Running);
    fleet.seconds(67, |peer| peer != 0);
    assert!(!fleet.is_free("p0"));
    fleet.seconds(6, |peer| peer != 0);
    assert!(fleet.is_free("p0"));
}

#[test]
fn new_leader_hears_the_alive_peers_of_a_service_before_it_admits_another() {
    // `p4` is heard after four seconds, or suspected after five.
    for (heard_from, admitted_at) in [(4, 4), (u64::MAX, 5)] {
        let mut fleet = batch_and_orders();
        fleet.elect();
        fleet.restart("p0");
        fleet.restart("p8");
        for second in 1..=5 {
            fleet.second(|peer| peer != 4 || second >= heard_from);
            assert_eq!(fleet.health("p0") == Health::Alive, second >= 2, "the other service");
            assert_eq!(fleet.health("p8") == Health::Alive, second >= admitted_at);
        }
    }
}

#[test]
fn service_admits_no_process_until_the_lease_of_its_peer_that_is_ahead_has_expired() {
    let mut fleet = batch_and_orders();
    let ahead = PeerAhead {
        service: "orders".parse().ok(),
        id: id("p4"),
        joined: None,
    };
    fleet.table.record_ahead(ahead, fleet.now_ms);
    fleet.restart("p0");
    fleet.restart("p8");
    fleet.seconds(12, |_| true);
    assert_eq!(
        ["p0", "p8"].map(|name| fleet.health(name)),
        [Health::Alive, Health::Unknown]
    );
    fleet.second(|_| true);
    assert_eq!(fleet.health("p8"), Health::Alive);
}

#[test]
fn strain_excuses_a_silence_for_at_most_three_leases() {
    // The strain begins in the first second.
    for (is_strained, seconds) in [
        ((|second| second <= 10) as fn(u64) -> bool, 15),
        (|_| true, 30),
        (|second| second <= 2, 7),
    ] {
        let mut fleet = Fleet::new(3);
        fleet.seconds(20, |_| true);
        let suspected = (1..60).find(|second| {
            if is_strained(*second) {
                fleet.table.record_strain(fleet.now_ms + 1_000);
            }
            fleet.second(|peer| peer != 0);
            fleet.health("p0") != Health::Alive
        });
        assert_eq!(suspected, Some(seconds));
    }
}

#[test]
fn lasting_strain_lets_a_late_suspect_return_and_stay_and_a_silent_one_die() {
    let mut fleet = Fleet::new(8);
    fleet.seconds(20, |_| true);
    fleet.seconds(6, |peer| peer > 1);
    assert_eq!([fleet.health("p0"), fleet.health("p1")], [Health::Suspect; 2]);
    for second in 7..120 {
        fleet.table.record_strain(fleet.now_ms + 1_000);
        fleet.second(|peer| peer > 1 || (peer == 1 && second % 14 == 0));
        let silent = if second < 30 { Health::Suspect } else { Health::Dead };
        let late = if second < 14 { Health::Suspect } else { Health::Alive };
        assert_eq!(
            [fleet.health("p0"), fleet.health("p1")],
            [silent, late],
            "at {second} s"
        );
    }
}
