//! The table of waits. A service with a lease of 10 s loses machines, and waits no longer because another has 60 s.
//!
//! Each case is a run of its own, with two regions, a witness and automatic failover. `orders` has four peers and the
//! default lease. `ledger` has two peers, which no fault hits.

use std::time::Duration;

use api_client::methods;
use clap::ValueEnum;
use proto::v1::{CreateNamespaceRequest, TransferLeadershipRequest};

use super::{
    REQUESTS_MIN, World, evidence::OPEN, faults::Fault, invariants, operator::automatic::arm, plan::Plan,
    workload::Services,
};
use crate::world::{
    Result, clock, ensure,
    findings::Findings,
    layout::{Host, Layout, Region::East},
    machine::Tuning,
    outcome::{Outcome, shortfalls},
    simulation::PHASE_TIMEOUT,
};

const SECOND: Duration = Duration::from_secs(1);
const HIT: &str = "orders";
const SPARED: &str = "ledger";
/// The time for which a run goes on after the fault. The longest pause has ended by then.
const WATCHED: Duration = Duration::from_secs(90);
/// The longest stop and start under a new token, with the wait for a request. An agent holds requests for that moment.
const RESTART_MAX: Duration = SECOND;
const LEADER_LASTS: Duration = Duration::from_secs(3);

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Case {
    /// Two of the four machines are lost, beside a lease of 60 s.
    Machines,
    /// They are lost with the active region, and all leases are 10 s.
    Region,
    /// They are lost with the active region, beside a lease of 60 s.
    Both,
    /// One machine is lost, and the leader changes every 3 s.
    Elections,
}

impl Case {
    /// Returns the command line of a run, without the seed.
    #[must_use]
    pub fn command(self) -> String {
        format!("waits {self:?}").to_lowercase()
    }

    /// Returns the lease of the spared service.
    fn spared_lease(self) -> Duration {
        match self {
            Self::Machines | Self::Both => 60 * SECOND,
            Self::Region | Self::Elections => 10 * SECOND,
        }
    }

    /// Returns the time from the fault within which every key of the hit service must be served again.
    fn limit(self) -> Duration {
        match self {
            // The suspicion, two leases, and the moves.
            Self::Machines => 27 * SECOND,
            Self::Region | Self::Both => 25 * SECOND,
            // One node has to lead twice before it suspects the peer.
            Self::Elections => 40 * SECOND,
        }
    }
}

/// Runs one case.
///
/// # Errors
/// The simulation itself failed. Violations are in the outcome.
pub fn run(seed: u64, case: Case) -> Result<Outcome> {
    let layout = Layout([3, 1, 0]);
    let disks = tempfile::tempdir()?;
    let plan = plan(case)?;
    let mut world = World::new(seed, layout, Tuning::default(), || Services::new(&plan, disks))?;
    world.workload.has_short_leases = false;

    let mut waits = Findings::default();
    let mut summary = Vec::new();
    let played = world.play_case(case, &mut waits).map(|waited| {
        summary.push(format!("{HIT} is served again after {waited:.1?}"));
    });
    let progress = world.verdict(&played);

    let mut findings = invariants::check_safety(&world.workload.evidence);
    findings.push(("own-wait", waits));
    findings.push(("progress", progress));
    Ok(Outcome {
        seed,
        command: case.command(),
        findings,
        fired: world.fired.clone(),
        shortfalls: shortfalls(&[(world.workload.requests, REQUESTS_MIN, "requests")]),
        summary,
        simulated: clock::now(),
        record: world.log.take(),
    })
}

fn plan(case: Case) -> Result<Plan> {
    let namespace = |service: &str, lease| CreateNamespaceRequest {
        id: service.to_owned(),
        service: service.to_owned(),
        shards: 8,
        lease,
        ..Default::default()
    };
    Ok(Plan {
        services: vec![(HIT, 4), (SPARED, 2)],
        namespaces: vec![
            namespace(HIT, None),
            namespace(SPARED, Some(case.spared_lease().try_into()?)),
        ],
        faults: Vec::new(),
        storm: Duration::ZERO,
        request_max: Duration::from_millis(300),
        move_pause_max: Duration::ZERO,
    })
}

impl World {
    /// Returns the time from the fault until the hit service is served again.
    fn play_case(&mut self, case: Case, findings: &mut Findings) -> Result<Duration> {
        self.set_up()?;
        arm(self)?;
        self.run_until(PHASE_TIMEOUT, "each peer to own its share", |world| {
            world.workload.members.iter().all(|slot| slot.shards().len() >= 2)
        })?;
        self.advance_up_to(5)?;
        self.advance(5 * SECOND)?;

        let began = clock::now();
        let lost = if case == Case::Elections { 1 } else { 2 };
        for slot in 0..lost {
            self.inject(Fault::Freeze, slot, 2 * WATCHED)?;
        }
        if matches!(case, Case::Region | Case::Both) {
            self.lose_region(East);
        }

        let mut elected = began;
        while !self.is_hit_service_served(lost) {
            ensure(clock::now() < began + WATCHED, &format!("{HIT} stays unserved"))?;
            if case == Case::Elections && clock::now() >= elected + LEADER_LASTS {
                elected = clock::now();
                self.pass_leadership_on()?;
            }
            self.advance(SECOND / 10)?;
        }
        let waited = clock::now() - began;
        findings.check(waited <= case.limit(), || {
            format!("{HIT} was unserved for {waited:.1?}")
        });

        if case != Case::Region {
            self.advance(WATCHED.saturating_sub(waited))?;
            self.check_spared_service(began, findings);
        }
        Ok(waited)
    }

    /// Returns true if each key of the hit service is served by a peer that was not lost.
    fn is_hit_service_served(&self, lost: usize) -> bool {
        let survivors = &self.workload.members[lost..];
        let mut keys = self.workload.evidence.keys.iter().filter(|key| *key.service == *HIT);
        keys.all(|key| survivors.iter().any(|slot| slot.serves(key)))
    }

    fn pass_leadership_on(&mut self) -> Result {
        let (Host::Node(_, number), _) = self.leader(East)? else {
            return Err("the leader is no node".into());
        };
        let request = TransferLeadershipRequest {
            to: number % 3 + 1,
            ..Default::default()
        };
        self.call::<methods::TransferLeadership>(East, request)??;
        self.count_fault("leader-change", true);
        Ok(())
    }

    /// Checks that each key of the spared service has been claimed since a time, except for a restart under a new token.
    fn check_spared_service(&self, since: Duration, findings: &mut Findings) {
        let evidence = &self.workload.evidence;
        for key in evidence.keys.iter().filter(|key| *key.service == *SPARED) {
            let mut served_until = since;
            for claim in evidence.claims().filter(|claim| claim.fact.key == *key) {
                if claim.from <= served_until.saturating_add(RESTART_MAX) {
                    served_until = served_until.max(claim.until);
                }
            }
            findings.check(served_until == OPEN, || {
                format!("{key} was unserved from {served_until:.1?}")
            });
        }
    }
}
