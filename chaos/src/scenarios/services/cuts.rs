//! The table of single cuts. If some path or some other leader would serve, no owner may stop.
//!
//! A run has two regions, a witness and automatic failover, and plays one cut after the other. During each cut:
//!
//! - The owners of `orders` keep all their claims. One of them has a lease of 3 s, and one runs in a third region.
//! - A peer of `jobs` hands its shards over and leaves. It then joins again and crashes, and its sentinel reports that.
//! - The active region stays active.

use std::{fmt, time::Duration};

use api_client::methods;
use proto::v1::{CreateNamespaceRequest, TransferLeadershipRequest};
use statemachine::record::{Health, Peer};

use self::Side::{Follower, Leader, Passive, PassiveAndWitness, Peers, Successor, Witness};
use super::{
    REQUESTS_MIN, World,
    evidence::OPEN,
    faults::Fault,
    invariants,
    link_faults::LinkFailure::{self, DropsBoth, DropsIncoming, DropsOutgoing, Refuses},
    operator::automatic::arm,
    plan::Plan,
    workload::Services,
};
use crate::world::{
    Result, clock, ensure,
    findings::Findings,
    layout::{
        Host, Layout,
        Region::{East, West},
    },
    machine::Tuning,
    outcome::{Outcome, shortfalls},
    simulation::PHASE_TIMEOUT,
};

const DROPS: &[LinkFailure] = &[DropsOutgoing, DropsIncoming, DropsBoth];

/// Each link, with the ways in which it is cut. No row joins the peers and the witness, because no peer knows the witness.
#[rustfmt::skip]
const TABLE: &[(Side, Side, &[LinkFailure])] = &[
    // A follower forwards the peers' calls.
    (Peers,     Leader,            LinkFailure::ALL),
    // The watches move to other nodes.
    (Peers,     Follower,          DROPS),
    (Follower,  Leader,            DROPS),
    (Successor, Follower,          DROPS),
    // The peers only probe the passive region.
    (Peers,     Passive,           DROPS),
    // The remaining voter renews the region's lease, and keeps the passive region from taking over.
    (Leader,    Passive,           DROPS),
    (Leader,    Witness,           DROPS),
    (Successor, Passive,           DROPS),
    (Successor, Witness,           DROPS),
    (Passive,   Witness,           DROPS),
    // The leader gives way to a follower that reaches the voters.
    (Leader,    PassiveAndWitness, DROPS),
];

/// Longer than the region's lease and a peer's lease in a row, and than the silence that causes a failover.
const CUT_LASTS: Duration = Duration::from_secs(30);
/// The time into a cut at which the successor takes over.
const FOLLOWS_FOR: Duration = Duration::from_secs(5);
/// The time into a cut at which a peer of `jobs` is stopped. The peer's lease from before the cut has ended by then.
const DEPLOY_AFTER: Duration = Duration::from_secs(11);
/// The time for each step of that peer. It is well below the lease, whose end would also move the shards.
const STEP_WITHIN: Duration = Duration::from_secs(6);
/// The time between two cuts, in which the peers return to the leader.
const REST: Duration = Duration::from_secs(5);

/// The service that nothing disturbs but the cuts, and the service whose peers come and go.
const STEADY: &str = "orders";
const DEPLOYED: &str = "jobs";

/// One end of a link. The leader and the followers are those of the active region when the cut begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    /// The machines of all peers, with their sentinels.
    Peers,
    Leader,
    Follower,
    /// Another follower, which is made the leader during the cut. Most of a follower's links carry nothing until then.
    Successor,
    /// All nodes of the passive region.
    Passive,
    Witness,
    PassiveAndWitness,
}

#[derive(Clone, Copy)]
struct Cut {
    first: Side,
    second: Side,
    failure: LinkFailure,
}

/// Runs the cuts whose names contain `only`, or all. The passive region has three nodes if the seed is odd.
///
/// # Errors
/// No cut has such a name, or the simulation itself failed. Violations are in the outcome.
pub fn run(seed: u64, only: Option<&str>) -> Result<Outcome> {
    let cuts = select(only.unwrap_or_default())?;
    let layout = Layout([3, if seed % 2 == 1 { 3 } else { 1 }, 0]);
    let disks = tempfile::tempdir()?;
    let mut world = World::new(seed, layout, Tuning::default(), || Services::new(&plan(), disks))?;

    let mut owners_stay = Findings::default();
    let played = world.play_cuts(&cuts, &mut owners_stay);
    let progress = world.verdict(&played);

    let mut findings = invariants::check_safety(&world.workload.evidence);
    findings.push(("one-active", world.observer.one_active.clone()));
    findings.push(("owners-stay", owners_stay));
    findings.push(("progress", progress));

    let requests = world.workload.requests;
    Ok(Outcome {
        seed,
        command: command(only),
        findings,
        fired: world.fired.clone(),
        shortfalls: shortfalls(&[(requests, REQUESTS_MIN, "requests")]),
        summary: vec![
            format!("nodes: {layout}"),
            format!("{} cuts, {requests} requests served", cuts.len()),
        ],
        simulated: clock::now(),
        record: world.log.take(),
    })
}

/// Returns the command line of a run, without the seed.
#[must_use]
pub fn command(only: Option<&str>) -> String {
    only.map_or_else(|| "cuts".to_owned(), |only| format!("cuts --only {only}"))
}

fn select(only: &str) -> Result<Vec<Cut>> {
    let mut cuts = Vec::new();
    for &(first, second, failures) in TABLE {
        cuts.extend(failures.iter().map(|&failure| Cut { first, second, failure }));
    }

    let names = Vec::from_iter(cuts.iter().map(Cut::to_string)).join(", ");
    cuts.retain(|cut| cut.to_string().contains(only));
    ensure(!cuts.is_empty(), &format!("cannot find the cut {only} among {names}"))?;
    Ok(cuts)
}

fn plan() -> Plan {
    let namespace = |service: &str| CreateNamespaceRequest {
        id: service.to_owned(),
        service: service.to_owned(),
        shards: 6,
        ..Default::default()
    };
    Plan {
        services: vec![(STEADY, 3), (DEPLOYED, 2)],
        namespaces: vec![namespace(STEADY), namespace(DEPLOYED)],
        faults: Vec::new(),
        storm: Duration::ZERO,
        request_max: Duration::from_millis(300),
        move_pause_max: Duration::ZERO,
    }
}

impl World {
    fn play_cuts(&mut self, cuts: &[Cut], owners_stay: &mut Findings) -> Result {
        self.set_up()?;
        arm(self)?;
        self.run_until(PHASE_TIMEOUT, "each steady peer to own two shards", |world| {
            let mut steady = world.workload.members.iter().filter(|slot| slot.service == STEADY);
            steady.all(|slot| slot.shards().len() == 2)
        })?;

        for &cut in cuts {
            let began = clock::now();
            let played = self.play_cut(cut);
            self.check_owners_stayed(cut, began, owners_stay);
            played.map_err(|error| format!("{cut}: {error}"))?;
        }
        Ok(())
    }

    fn play_cut(&mut self, cut: Cut) -> Result {
        self.log_line(format!("the cut {cut} begins"));
        let began = clock::now();
        let tenures = self.observer.tenures.len();
        let first = self.hosts_of(cut.first)?;
        let links = cut.failure.begin(&self.network, &first, &self.hosts_of(cut.second)?);
        if cut.first == Successor {
            self.advance(FOLLOWS_FOR)?;
            self.make_leader(first[0])?;
        }

        self.advance((began + DEPLOY_AFTER).saturating_sub(clock::now()))?;
        self.deploy_and_crash_peer()?;
        self.advance((began + CUT_LASTS).saturating_sub(clock::now()))?;

        let has_fired = links.iter().any(|link| self.network.has_blocked(*link));
        self.count_fault(&cut.to_string(), has_fired);

        self.heal()?;
        self.advance(REST)?;
        ensure(self.observer.tenures.len() == tenures, "another region has taken over")?;
        self.wait_until_all_served()
    }

    fn hosts_of(&self, side: Side) -> Result<Vec<Host>> {
        let (leader, _) = self.leader(East)?;
        let mut followers = self.layout.nodes(East);
        followers.retain(|node| *node != leader);

        Ok(match side {
            Peers => self.workload.members.iter().map(|slot| slot.host).collect(),
            Leader => vec![leader],
            Follower => vec![followers[0]],
            Successor => vec![followers[1]],
            Passive => self.layout.nodes(West),
            Witness => vec![Host::Witness],
            PassiveAndWitness => [self.layout.nodes(West), vec![Host::Witness]].concat(),
        })
    }

    fn make_leader(&mut self, host: Host) -> Result {
        let Host::Node(region, to) = host else {
            return Err(format!("{host} is no node").into());
        };
        let request = TransferLeadershipRequest {
            to,
            ..Default::default()
        };
        self.call::<methods::TransferLeadership>(region, request)??;
        Ok(())
    }

    /// Makes one peer use each of its calls to the leader: acknowledgements, a leave, a join and an exit report.
    fn deploy_and_crash_peer(&mut self) -> Result {
        let members = &self.workload.members;
        let deployed = (0..members.len()).filter(|slot| members[*slot].service == DEPLOYED);
        let slot = deployed.max_by_key(|slot| members[*slot].shards().len());
        let slot = slot.ok_or("no peer can be deployed")?;

        self.begin_effects(Fault::Stop, slot, Duration::ZERO)?;
        self.run_until(STEP_WITHIN, "a peer to hand its shards over and leave", |world| {
            let has_left = world.peer_in(slot).is_none_or(Peer::is_stopped);
            has_left && world.workload.members[slot].is_stopped() && world.is_all_served()
        })?;

        // A new name has no record of earlier crashes.
        self.workload.members[slot].rename();
        self.workload.members[slot].down_until = Duration::ZERO;
        self.run_until(STEP_WITHIN, "a peer to join", |world| {
            world.peer_in(slot).is_some_and(|peer| peer.health == Health::Alive)
        })?;

        // A successor would report the exit too.
        self.end_instance(slot, 0, "crashes");
        self.workload.members[slot].down_until = Duration::MAX;
        self.run_until(STEP_WITHIN, "a sentinel to report a crash", |world| {
            world.peer_in(slot).is_none_or(|peer| peer.health == Health::Dead)
        })?;

        self.workload.members[slot].rename();
        self.workload.members[slot].down_until = Duration::ZERO;
        Ok(())
    }

    /// Returns the mesh's record of a slot's peer.
    fn peer_in(&self, slot: usize) -> Option<&Peer> {
        let id = self.workload.members[slot].name.parse().ok()?;
        self.observer.state(East)?.mesh.peer(&id)
    }

    /// Checks that one claim has covered each key of the steady service, from `since` until now.
    fn check_owners_stayed(&self, cut: Cut, since: Duration, findings: &mut Findings) {
        let evidence = &self.workload.evidence;
        for key in evidence.keys.iter().filter(|key| *key.service == *STEADY) {
            let mut claims = evidence.claims().rev();
            let claim = claims.find(|claim| claim.fact.key == *key && claim.from <= since);
            findings.check(claim.is_some_and(|claim| claim.until == OPEN), || match claim {
                Some(claim) => format!("{cut}, which began at {since:?}: only {claim}"),
                None => format!("{cut}: {key} had no owner before"),
            });
        }
    }
}

impl fmt::Display for Cut {
    /// Writes a name such as `peers-leader:drops-outgoing`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failure = match self.failure {
            DropsOutgoing => "drops-outgoing",
            DropsIncoming => "drops-incoming",
            DropsBoth => "drops-both",
            Refuses => "refuses",
        };
        write!(f, "{}-{}:{failure}", self.first.name(), self.second.name())
    }
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Peers => "peers",
            Leader => "leader",
            Follower => "follower",
            Successor => "successor",
            Passive => "passive",
            Witness => "witness",
            PassiveAndWitness => "passive+witness",
        }
    }
}
