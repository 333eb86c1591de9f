#![allow(clippy::unwrap_used, clippy::expect_used)]

mod leases;
mod services;

use super::*;

/// A simulated fleet, with its leader's table and the replicated health.
struct Fleet {
    table: Table,
    known: BTreeMap<PeerId, ReplicatedHealth>,
    /// Each peer's lease expiry, by its own clock.
    leases: BTreeMap<PeerId, u64>,
    now_ms: u64,
    mass: bool,
    /// The service of each peer; none for registered peers.
    services: Vec<ServiceId>,
    deaths: usize,
}

impl Fleet {
    fn new(peers: usize) -> Self {
        let unknown = ReplicatedHealth {
            health: Health::Unknown,
            since_ms: 0,
            departing: false,
            joined: None,
            may_serve: true,
            lease_ms: None,
        };
        let ids = (0..peers).map(|peer| PeerId::new(&format!("p{peer}")).unwrap());
        Self {
            table: Table::new(Terms::default(), 0),
            known: ids.map(|id| (id, unknown)).collect(),
            leases: BTreeMap::new(),
            now_ms: 0,
            mass: false,
            services: Vec::new(),
            deaths: 0,
        }
    }

    /// Simulates one second in which the selected peers send heartbeats.
    fn second(&mut self, speaks: impl Fn(usize) -> bool) {
        self.second_of(|at| speaks(at).then(Report::default));
    }

    /// Simulates one second in which peers send the given reports.
    fn second_of(&mut self, says: impl Fn(usize) -> Option<Report>) {
        self.now_ms += 1_000;
        let ids: Vec<PeerId> = self.known.keys().cloned().collect();
        for (at, id) in ids.iter().enumerate() {
            let Some(report) = says(at) else { continue };
            let lease = self.table.record_heartbeat(id, self.known[id], self.now_ms, report);
            if lease > 0 {
                self.leases.insert(id.clone(), self.now_ms + lease);
            }
        }
        let all = self
            .known
            .iter()
            .enumerate()
            .map(|(at, (id, known))| (id, self.services.get(at), *known));
        let findings = self.table.evaluate(self.now_ms, all);
        self.mass = findings.mass_silence.is_some();
        for (id, from, to) in findings.transitions {
            let known = self.known.get_mut(&id).unwrap();
            assert_eq!(known.health, from);
            (known.health, known.since_ms) = (to, self.now_ms);
            if to == Health::Dead {
                self.deaths += 1;
                let lease = self.leases.get(&id).copied().unwrap_or_default();
                assert!(lease < self.now_ms, "{id} is declared dead while it may serve");
            }
        }
    }

    fn seconds(&mut self, count: usize, speaks: impl Fn(usize) -> bool) {
        (0..count).for_each(|_| self.second(&speaks));
    }

    fn count(&self, health: Health) -> usize {
        self.known.values().filter(|known| known.health == health).count()
    }

    /// Marks the selected peers as drained.
    fn drain(&mut self, drained: impl Fn(usize) -> bool) {
        for (at, known) in self.known.values_mut().enumerate() {
            known.departing |= drained(at);
        }
    }

    fn elect(&mut self) {
        self.table = Table::new(Terms::default(), self.now_ms);
    }

    /// Lets the same node lead again, after another one has.
    fn reelect(&mut self) {
        let silences = self.table.silences();
        self.elect();
        self.table.continue_silences(silences);
    }
}

/// Gives a table one lease for all peers.
fn set_terms(table: &mut Table, terms: Terms, longest_ms: u64, pause: Pause) {
    let usual = Lease {
        granted_ms: terms.lease_ms,
        longest_ms: longest_ms.max(terms.lease_ms),
        pause,
    };
    table.set_terms(terms, Leases::uniform(usual));
}

#[test]
fn new_leader_of_a_large_fleet_suspects_later_and_declares_no_death_later() {
    let seconds_until = |peers, health| {
        let mut fleet = Fleet::new(peers);
        fleet.seconds(3, |_| true);
        fleet.elect();
        (1..20).find(|_| {
            fleet.second(|peer| peer != 3);
            fleet.count(health) == 1
        })
    };
    assert_eq!(seconds_until(10, Health::Suspect), Some(5));
    assert_eq!(seconds_until(4_096, Health::Suspect), Some(8));
    assert_eq!(seconds_until(4_096, Health::Dead), Some(13));
    assert_eq!(seconds_until(10, Health::Dead), Some(13));
    let short = Terms::default().with_lease(Some(3_000));
    let extra_ms = [Terms::default(), short].map(|terms| terms.reconnect_ms(100_000));
    assert_eq!(extra_ms, [5_000, 0]);
}

#[test]
fn a_silent_peer_is_suspected_then_dead_then_alive_again() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    assert_eq!(fleet.count(Health::Alive), 10);
    fleet.seconds(6, |peer| peer != 3);
    assert_eq!((fleet.count(Health::Suspect), fleet.count(Health::Dead)), (1, 0));
    fleet.seconds(13, |peer| peer != 3);
    assert_eq!(fleet.count(Health::Dead), 1);
    fleet.seconds(1, |_| true);
    assert_eq!(
        fleet.count(Health::Dead),
        1,
        "one heartbeat does not revive a dead peer"
    );
    fleet.seconds(2, |_| true);
    assert_eq!(fleet.count(Health::Alive), 10);
}

#[test]
fn heartbeats_postpone_the_deadline_of_a_live_peer() {
    let mut fleet = Fleet::new(3);
    fleet.seconds(3, |_| true);
    for second in 0..60 {
        fleet.second(|_| true);
        assert_eq!(fleet.count(Health::Alive), 3, "after {second} s");
    }
}

#[test]
fn no_peer_is_declared_dead_during_mass_silence() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    fleet.seconds(120, |peer| peer < 6);
    assert!(fleet.mass);
    assert_eq!((fleet.count(Health::Suspect), fleet.count(Health::Dead)), (4, 0));
    // The network recovers for all peers but one. That peer gets one more suspicion timeout, and is then declared dead.
    fleet.seconds(3, |peer| peer != 9);
    assert!(fleet.mass);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Suspect)), (9, 1));
    fleet.seconds(5, |peer| peer != 9);
    assert!(!fleet.mass);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Dead)), (9, 1));
}

#[test]
fn last_peers_to_return_from_mass_silence_are_not_declared_dead() {
    let mut fleet = Fleet::new(100);
    fleet.seconds(3, |_| true);
    for round in 0..2 {
        fleet.seconds(30, |peer| peer < 55);
        assert!(fleet.mass);
        // The peers return over several seconds, and some of them under a new leader.
        for second in 0..6 {
            fleet.seconds(1, |peer| peer < 55 + second * 8);
            if round == 1 && second == 3 {
                fleet.elect();
            }
        }
        assert_eq!(fleet.count(Health::Dead), 0);
        fleet.seconds(4, |_| true);
        assert_eq!(fleet.count(Health::Alive), 100);
        assert!(!fleet.mass);
    }
}

#[test]
fn fleet_startup_is_not_mass_silence() {
    let mut fleet = Fleet::new(10);
    for _ in 0..4 {
        fleet.second(|_| true);
        assert!(!fleet.mass);
    }
    fleet.second(|peer| peer != 3);
    assert!(!fleet.mass);
}

#[test]
fn no_lease_is_granted_after_a_fork_until_unknown_leases_expire() {
    let mut fleet = Fleet::new(3);
    fleet.seconds(3, |_| true);
    fleet.seconds(6, |peer| peer != 2);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Suspect)), (2, 1));
    // Much later, a leader of the forked history takes over. It has the peers' health from the time of the fork.
    fleet.now_ms += 3_600_000;
    fleet.elect();
    let terms = Terms::default();
    set_terms(&mut fleet.table, terms, terms.lease_ms, Pause::Running);
    fleet.leases.clear();
    fleet.seconds(67, |peer| peer != 2);
    assert_eq!((fleet.leases.len(), fleet.count(Health::Dead)), (0, 0));
    set_terms(&mut fleet.table, terms, terms.lease_ms, Pause::None);
    fleet.second(|peer| peer != 2);
    assert_eq!((fleet.leases.len(), fleet.count(Health::Dead)), (2, 1));
}

#[test]
fn switching_off_a_drained_zone_is_not_mass_silence() {
    let mut fleet = Fleet::new(99);
    fleet.seconds(3, |_| true);
    let in_zone = |peer| peer < 33;
    fleet.drain(in_zone);
    fleet.seconds(30, |peer| !in_zone(peer));
    assert!(!fleet.mass);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Dead)), (66, 33));
    // One dies in another zone.
    fleet.seconds(30, |peer| !in_zone(peer) && peer != 50);
    assert!(!fleet.mass);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Dead)), (65, 34));
    // The network fails for half of the others.
    fleet.seconds(30, |peer| peer > 66);
    assert!(fleet.mass);
    assert_eq!((fleet.count(Health::Suspect), fleet.count(Health::Dead)), (33, 34));
}

#[test]
fn leaving_peers_do_not_count_towards_mass_silence() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    let leaving = |peer: usize| Report {
        condition: match peer < 5 {
            true => Condition::Leaving,
            false => Condition::Ready,
        },
        ..Report::default()
    };
    fleet.second_of(|peer| Some(leaving(peer)));
    fleet.seconds(30, |peer| peer > 5);
    assert!(!fleet.mass);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Dead)), (4, 6));
    // The peers return, and count again.
    fleet.seconds(3, |_| true);
    fleet.seconds(30, |peer| peer > 5);
    assert!(fleet.mass);
    assert_eq!((fleet.count(Health::Alive), fleet.count(Health::Suspect)), (4, 6));
}

#[test]
fn a_silent_peer_that_is_drained_is_declared_dead_even_in_a_mass_silence() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    fleet.seconds(6, |peer| peer < 3);
    assert!(fleet.mass);
    // The peer was just suspected, so its lease may be valid. `second_of` asserts that no peer dies before its lease
    // expires.
    fleet.drain(|peer| peer == 3);
    fleet.seconds(5, |peer| peer < 3);
    assert_eq!((fleet.count(Health::Suspect), fleet.count(Health::Dead)), (7, 0));
    fleet.seconds(10, |peer| peer < 3);
    assert!(fleet.mass);
    assert_eq!((fleet.count(Health::Suspect), fleet.count(Health::Dead)), (6, 1));
    // Once few enough of the remaining peers are silent, they are declared dead too.
    fleet.drain(|peer| (4..9).contains(&peer));
    fleet.seconds(1, |peer| peer < 3);
    assert!(!fleet.mass);
    assert_eq!((fleet.count(Health::Suspect), fleet.count(Health::Dead)), (0, 7));
}

#[test]
fn elections_do_not_postpone_the_death_of_a_suspect_peer() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    fleet.seconds(6, |peer| peer != 3);
    assert_eq!(fleet.count(Health::Suspect), 1);
    // Every leader is replaced before its suspicion timeout passes.
    for _ in 0..5 {
        fleet.elect();
        fleet.seconds(3, |peer| peer != 3);
    }
    assert_eq!((fleet.count(Health::Dead), fleet.count(Health::Alive)), (1, 9));
}

#[test]
fn leaders_that_each_last_three_seconds_suspect_a_silent_peer_but_not_a_late_one() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    for leadership in 0..20 {
        fleet.reelect();
        // Peer 4 needs almost the whole leadership to find each leader.
        fleet.seconds(2, |peer| peer != 3 && peer != 4);
        fleet.second(|peer| peer != 3);
        assert_eq!(fleet.count(Health::Alive), if leadership == 0 { 10 } else { 9 });
    }
    assert_eq!(fleet.count(Health::Dead), 1);
}

#[test]
fn lease_is_not_renewed_once_its_peer_is_suspected() {
    let mut fleet = Fleet::new(2);
    fleet.seconds(3, |_| true);
    let id = PeerId::new("p0").unwrap();
    let alive = fleet.known[&id];
    let late = fleet.now_ms + 5_000;
    let other = PeerId::new("p1").unwrap();
    fleet
        .table
        .record_heartbeat(&other, fleet.known[&other], late, Report::default());
    let others = [(&id, None, alive)];
    let findings = fleet.table.evaluate(late, others.into_iter());
    assert_eq!(findings.transitions, [(id.clone(), Health::Alive, Health::Suspect)]);
    // The peer sends a heartbeat while the proposal is in flight. The proposal may still commit with its original time.
    let beat = |fleet: &mut Fleet| fleet.table.record_heartbeat(&id, alive, late + 1, Report::default());
    assert_eq!(beat(&mut fleet), 4_999, "the rest of its last lease");
    let again = fleet.table.evaluate(late + 2, others.into_iter());
    assert_eq!(
        again.transitions, findings.transitions,
        "a pending suspicion is proposed again"
    );
    // A handler that saw the peer alive stalls until after the verdict.
    fleet.seconds(20, |peer| peer == 1);
    assert_eq!(fleet.known[&id].health, Health::Dead);
    assert_eq!(beat(&mut fleet), 4_999);
    fleet.seconds(3, |_| true);
    assert_eq!(fleet.leases[&id], fleet.now_ms + 10_000);
}

/// Returns the seconds until a number of peers are dead.
fn seconds_until_dead(fleet: &mut Fleet, count: usize, speaks: impl Fn(usize) -> bool) -> Option<u64> {
    (1..=120).find(|_| {
        fleet.second(&speaks);
        fleet.count(Health::Dead) == count
    })
}

#[test]
fn death_counts_from_the_last_heartbeat_or_the_election_with_the_peers_own_lease() {
    for (lease_ms, seconds) in [(None, 13), (Some(3_000), 4), (Some(60_000), 13)] {
        for has_election in [false, true] {
            let mut fleet = Fleet::new(4);
            fleet.known.values_mut().for_each(|known| known.lease_ms = lease_ms);
            fleet.seconds(20, |_| true);
            if has_election {
                fleet.elect();
            }
            assert_eq!(seconds_until_dead(&mut fleet, 1, |peer| peer != 3), Some(seconds));
        }
    }
}

#[test]
fn stalled_leader_restarts_the_timers() {
    let mut fleet = Fleet::new(4);
    fleet.seconds(3, |_| true);
    fleet.now_ms += 6_000;
    fleet.table.restart_timers(fleet.now_ms);
    fleet.second(|_| false);
    assert_eq!(fleet.count(Health::Alive), 4);
}

fn batch_and_orders() -> Fleet {
    let mut fleet = Fleet::new(9);
    fleet.services = [["batch"; 4].as_slice(), &["orders"; 5]]
        .concat()
        .iter()
        .map(|id| id.parse().unwrap())
        .collect();
    fleet.seconds(30, |_| true);
    fleet
}

#[test]
fn silence_of_one_service_delays_no_verdict_in_another() {
    let mut fleet = batch_and_orders();
    fleet.seconds(60, |peer| peer >= 4);
    assert!(fleet.mass && fleet.count(Health::Dead) == 0);
    assert_eq!(seconds_until_dead(&mut fleet, 1, |peer| peer >= 5), Some(13));
}

#[test]
fn mass_silence_of_a_service_ends_only_if_a_survivor_has_responded_throughout() {
    let mut fleet = batch_and_orders();
    assert_eq!(seconds_until_dead(&mut fleet, 2, |peer| peer < 7), Some(25));

    // The leader is cut off from all peers, which then return one by one.
    let mut fleet = batch_and_orders();
    fleet.seconds(60, |_| false);
    for back in 1..=9 {
        fleet.second(|peer| peer < back);
    }
    fleet.seconds(30, |_| true);
    assert_eq!(fleet.count(Health::Alive), 9);
    assert_eq!(fleet.deaths, 0);
}

#[test]
fn leaving_peer_heartbeat_is_recorded_without_a_lease() {
    let mut fleet = Fleet::new(1);
    fleet.seconds(3, |_| true);
    let id = PeerId::new("p0").unwrap();
    let leaving = Report {
        condition: Condition::Leaving,
        ..Report::default()
    };
    let known = fleet.known[&id];
    assert_eq!(
        fleet
            .table
            .record_heartbeat(&id, known, fleet.now_ms + 1, leaving.clone()),
        0
    );
    assert_eq!(fleet.table.state_of(&id).unwrap().report, leaving);
    assert_eq!(
        fleet
            .table
            .record_heartbeat(&id, known, fleet.now_ms + 2, Report::default()),
        10_000
    );
}

#[test]
fn heartbeat_burst_does_not_revive_a_peer() {
    let terms = Terms::default();
    let (mut table, peer) = (Table::new(terms, 0), PeerId::new("p1").unwrap());
    let known = ReplicatedHealth {
        health: Health::Dead,
        since_ms: 0,
        departing: false,
        joined: None,
        may_serve: true,
        lease_ms: None,
    };
    let alive = |table: &mut Table, now_ms: u64| {
        table.record_heartbeat(&peer, known, now_ms, Report::default());
        let findings = table.evaluate(now_ms, std::iter::once((&peer, None, known)));
        !findings.transitions.is_empty()
    };
    assert!((0..1_000).all(|beat| !alive(&mut table, 100 + beat / 100)));
    let paced = (1..).find(|beat| alive(&mut table, 200 + beat * terms.fast_interval_ms()));
    assert_eq!(paced, Some(u64::from(terms.steady_beats) - 1));
}

#[test]
fn lowering_the_lease_setting_does_not_shorten_granted_leases() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    let short = Terms {
        lease_ms: 1_000,
        suspect_after_ms: 1_500,
        ..Terms::default()
    };
    set_terms(&mut fleet.table, short, 10_000, Pause::None);
    fleet.seconds(12, |peer| peer != 3);
    assert_eq!(fleet.count(Health::Dead), 0);
    set_terms(&mut fleet.table, short, 1_000, Pause::None);
    fleet.seconds(1, |peer| peer != 3);
    assert_eq!(fleet.count(Health::Dead), 1);
}

#[test]
fn new_leader_waits_a_full_timeout_before_suspecting() {
    let mut fleet = Fleet::new(10);
    fleet.seconds(3, |_| true);
    fleet.elect();
    fleet.seconds(4, |peer| peer != 3);
    assert_eq!(fleet.count(Health::Alive), 10);
}

#[test]
fn timeline_id_states_any_lease_and_keeps_its_prefix() {
    let random = crate::TimelineId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
    assert_eq!(random.lost_lease_ms(), None);
    for lease_ms in [1_000, Terms::lease_max_ms()] {
        let id = random.with_lost_lease(lease_ms);
        assert_eq!((id.lost_lease_ms(), id.0 >> 48), (Some(lease_ms), random.0 >> 48));
    }
}
