//! Compares the table's queue and counters with a plain scan over all peers.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

type Known = BTreeMap<PeerId, (Option<ServiceId>, ReplicatedHealth)>;

/// The rules of failure detection, applied to every peer. It uses the table only as a store of heartbeats.
fn scan(table: &mut Table, known: &Known, now_ms: u64) -> Findings {
    let gone: Vec<PeerId> = table
        .reports
        .keys()
        .filter(|id| !known.contains_key(*id))
        .cloned()
        .collect();
    gone.iter().for_each(|id| table.forget(id));
    table.evaluated_ms = now_ms;
    table.update(
        known
            .iter()
            .map(|(peer, (service, stored))| (peer, service.as_ref(), *stored)),
    );
    let (mut findings, terms) = (Findings::default(), table.terms);
    let mut services = BTreeMap::<_, (Attendance, Vec<(&PeerId, u64)>)>::new();
    let mut with_unheard = Vec::new();
    for (peer, (service, stored)) in known {
        if table.state_of(peer).is_some_and(|state| state.joined < stored.joined) {
            table.reports.remove(peer);
        }
        let heartbeat = table.state_of(peer).cloned();
        let is_silent = now_ms >= table.silent_at_ms(peer, *stored);
        let is_steady = heartbeat
            .as_ref()
            .is_some_and(|state| state.steady >= terms.steady_beats);
        if service.is_some() && stored.health == Health::Alive && heartbeat.is_none() && !is_silent {
            with_unheard.push(service);
        }
        let departing = stored.departing
            || heartbeat
                .as_ref()
                .is_some_and(|state| state.report.condition.is_stopping());
        let (counts, expired) = services.entry(service).or_default();
        if matches!(stored.health, Health::Alive | Health::Suspect) && !departing {
            let is_recent = now_ms.saturating_sub(stored.since_ms) < terms.suspect_after_ms;
            counts.total += 1;
            counts.silent += u64::from(is_silent);
            counts.returned += u64::from(!is_silent && (stored.health == Health::Suspect || is_recent));
        }
        let next = match stored.health {
            Health::Alive if is_silent || table.has_suspected(peer, *stored) => {
                table.suspected.insert(peer.clone(), stored.since_ms);
                Some(Health::Suspect)
            }
            Health::Alive => {
                let has_lasted = heartbeat.is_some() && now_ms >= table.survivor_at_ms(peer, *stored);
                counts.survivors += u64::from(!departing && has_lasted);
                None
            }
            _ if !is_silent && stored.may_serve && is_steady => Some(Health::Alive),
            Health::Suspect if is_silent && !table.lease_of(peer).is_paused() => {
                let expiry_ms = table.expiry_ms(peer, *stored);
                if now_ms < expiry_ms {
                    findings.next_expiry_ms = Some(findings.next_expiry_ms.unwrap_or(expiry_ms).min(expiry_ms));
                } else if !departing {
                    expired.push((peer, table.mass_silence_end_ms(peer, *stored)));
                }
                (now_ms >= expiry_ms && departing).then_some(Health::Dead)
            }
            Health::Unknown if is_silent && stored.joined.is_some() => Some(Health::Dead),
            Health::Unknown | Health::Suspect | Health::Dead => None,
        };
        findings
            .transitions
            .extend(next.map(|next| (peer.clone(), stored.health, next)));
    }
    findings.transitions.retain(|(peer, from, to)| {
        *to != Health::Alive || *from == Health::Suspect || !with_unheard.contains(&&known[peer].0)
    });
    let mut silences = Vec::new();
    for (service, (counts, expired)) in services {
        let detect = |silent| MassSilence::detect(silent, counts.total, terms.silent_percent_max);
        let with_returned = detect(counts.silent + counts.returned).filter(|_| !expired.is_empty());
        let silence = detect(counts.silent).or(with_returned);
        let has_waited = |end_ms: u64| service.is_some() && counts.survivors > 0 && now_ms >= end_ms;
        let dead = expired
            .into_iter()
            .filter(|(_, end_ms)| silence.is_none() || has_waited(*end_ms));
        findings
            .transitions
            .extend(dead.map(|(peer, _)| (peer.clone(), Health::Suspect, Health::Dead)));
        silences.extend(silence);
    }
    findings.mass_silence = MassSilence::sum(silences.into_iter());
    findings
}

const PEERS: u8 = 12;

/// Two tables that get the same input: the first is evaluated, and the second is scanned.
struct Pair {
    tables: [Table; 2],
    known: Known,
    /// The health that each peer's last heartbeat was confirmed with. A stalled heartbeat still has it.
    confirmed: BTreeMap<PeerId, ReplicatedHealth>,
    is_silent: [bool; PEERS as usize],
    conditions: [Condition; PEERS as usize],
    now_ms: u64,
}

fn id(number: u8) -> PeerId {
    PeerId::new(&format!("p{number}")).unwrap()
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self {
            tables: [0, 0].map(|now_ms| Table::new(Terms::default(), now_ms)),
            known: Known::new(),
            confirmed: BTreeMap::new(),
            is_silent: Default::default(),
            conditions: Default::default(),
            now_ms: 0,
        };
        (0..PEERS).for_each(|number| pair.join(number, number));
        pair
    }

    fn join(&mut self, number: u8, choice: u8) {
        let service: Option<ServiceId> =
            [None, Some("a"), Some("b")][usize::from(number % 3)].map(|name| name.parse().unwrap());
        let stored = ReplicatedHealth {
            health: Health::Unknown,
            since_ms: self.now_ms,
            departing: false,
            joined: service.is_some().then_some(crate::Revision(self.now_ms)),
            may_serve: choice % 13 != 12,
            lease_ms: choice.is_multiple_of(4).then_some(3_000),
        };
        self.known.insert(id(number), (service, stored));
    }

    fn beat(&mut self, number: u8, stored: ReplicatedHealth, received_ms: u64) {
        let report = Report {
            condition: self.conditions[usize::from(number)],
            ..Report::default()
        };
        let [evaluated, scanned] = self
            .tables
            .each_mut()
            .map(|table| table.record_heartbeat(&id(number), stored, received_ms, report.clone()));
        assert_eq!(evaluated, scanned, "the lease of peer {number}");
    }

    fn disturb(&mut self, action: u8, choice: u8) {
        let (number, now_ms) = (choice % PEERS, self.now_ms);
        let at = usize::from(number);
        match action {
            0 => self.tables = [now_ms; 2].map(|now_ms| Table::new(Terms::default(), now_ms)),
            1 => self.tables.iter_mut().for_each(|table| table.restart_timers(now_ms)),
            2 => {
                let terms = Terms {
                    lease_ms: 2_000 + u64::from(choice) * 40,
                    suspect_after_ms: 1_000 + u64::from(choice % 7) * 1_000,
                    ..Terms::default()
                };
                let pause = match choice % 5 {
                    0 => Pause::Running,
                    1 => Pause::Ended {
                        began_ms: now_ms.saturating_sub(4_000),
                        ended_ms: now_ms,
                    },
                    _ => Pause::None,
                };
                let mut leases = Leases::uniform(Lease {
                    granted_ms: terms.lease_ms,
                    longest_ms: terms.lease_ms.max(8_000),
                    pause,
                });
                let own = Lease::new(1_000 + u64::from(choice % 11) * 1_000);
                leases.declared.insert("b".parse().unwrap(), own);
                for table in &mut self.tables {
                    table.set_terms(terms, leases.clone());
                }
            }
            3 => {
                self.known.remove(&id(number));
                self.tables.iter_mut().for_each(|table| table.forget(&id(number)));
            }
            4..8 => self.join(number, choice),
            8 => {
                _ = self
                    .known
                    .entry(id(number))
                    .and_modify(|(_, stored)| stored.departing ^= true)
            }
            9 => self.conditions[at] = Condition::HandingOver,
            10..14 => self.conditions[at] = Condition::Ready,
            14..24 => self.is_silent[at] ^= true,
            24 => self.is_silent = std::array::from_fn(|peer| peer < at),
            25..30 => {
                if let Some(&stored) = self.confirmed.get(&id(number)) {
                    self.beat(number, stored, now_ms.saturating_sub(u64::from(choice) * 10));
                }
            }
            _ => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn evaluation_equals_a_scan_of_all_peers(steps in prop::collection::vec((0..150_u8, any::<u8>(), 0..8_u64), 500)) {
        let mut pair = Pair::new();
        for (action, choice, ticks) in steps {
            // Whole ticks often meet a deadline exactly.
            pair.now_ms += ticks * 100;
            pair.disturb(action, choice);
            for number in (0..PEERS).filter(|number| number % 2 == choice % 2) {
                let known = pair.known.get(&id(number)).filter(|_| !pair.is_silent[usize::from(number)]);
                if let Some(&(_, stored)) = known {
                    pair.confirmed.insert(id(number), stored);
                    pair.beat(number, stored, pair.now_ms);
                }
            }
            let all = pair.known.iter().map(|(peer, (service, stored))| (peer, service.as_ref(), *stored));
            let findings = pair.tables[0].evaluate(pair.now_ms, all);
            prop_assert_eq!(&findings, &scan(&mut pair.tables[1], &pair.known, pair.now_ms));
            prop_assert_eq!(pair.tables[0].reports(), pair.tables[1].reports());
            // Some proposals are lost.
            for (peer, _, to) in findings.transitions.into_iter().filter(|_| choice % 3 > 0) {
                let (_, stored) = pair.known.get_mut(&peer).unwrap();
                (stored.health, stored.since_ms) = (to, pair.now_ms);
            }
        }
    }
}
