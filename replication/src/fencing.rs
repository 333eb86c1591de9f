//! Keeps two clusters from serving at the same time.
//!
//! Each cluster's leader probes the other clusters and the witness (`probes`). The active cluster's probes renew its
//! lease (`lease`). A leader that the voters do not answer gives way to a follower that they do (`give_way`). A
//! cluster that hears of a newer history fences itself (`duties`). A new epoch needs the votes of a majority
//! (`election`). The rules for promises and votes are in [`Ballot`].

mod duties;
mod election;
mod give_way;
mod hand_over;
mod lease;
mod ports;
mod probes;
mod session;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all, join4};
use parking_lot::Mutex;
use statemachine::record::{Topology, Voter};
use statemachine::{Position, Role};
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::election::Poll;
pub(crate) use self::hand_over::invalid_hand_over;
pub(crate) use self::lease::{has_majority, voter_config};
pub use self::ports::{Host, PeerReach};
pub(crate) use self::probes::unexpected_response;
pub(crate) use self::session::{Session, is_recovered};
pub use crate::ballot::{Ballot, Bid, Claim, Denial, LEASE, PROMISE, Promise, VoterHardState};
use crate::context::Context;
use crate::stream::Stream;
pub use crate::wire::fencing::{Signature, Validity};

/// Time limit of one probe or one proposal.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a failed step is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) fn step_deadline() -> Instant {
    Instant::now() + STEP_TIMEOUT
}

/// A leader's term, role and configuration version. Any change restarts its loops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    raft_term: u64,
    role: Role,
    /// The last changes of the topology and of the settings.
    changed: (Position, Option<Position>),
}

/// Runs fencing on one node. It acts only while the node leads a cluster of a mesh with a topology.
pub(crate) struct Fencing {
    pub ctx: Arc<Context>,
    pub stream: Arc<Stream>,
    pub host: Arc<dyn Host>,
    session: Mutex<Option<Session>>,
    leadership: watch::Sender<Option<Leadership>>,
    /// Signals every finished probe, in either direction.
    probed: watch::Sender<()>,
}

impl Fencing {
    pub fn new(ctx: Arc<Context>, stream: Arc<Stream>, host: Arc<dyn Host>) -> Self {
        Self {
            ctx,
            stream,
            host,
            session: Mutex::default(),
            leadership: watch::Sender::new(None),
            probed: watch::Sender::new(()),
        }
    }

    /// Runs until it is dropped.
    pub async fn run(&self) {
        join(self.track_leadership(), self.run_leader_loops()).await;
    }

    pub fn watch_leadership(&self) -> watch::Receiver<Option<Leadership>> {
        self.leadership.subscribe()
    }

    /// Returns this cluster as a voter.
    pub fn own_voter(&self) -> Voter {
        Voter::Cluster(self.ctx.cluster_id().clone())
    }

    /// Returns the other enrolled clusters, the configured witness, and a previous witness that still votes.
    pub fn probe_targets(&self) -> BTreeSet<Voter> {
        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        let mut parties: BTreeSet<Voter> = mesh
            .witness()
            .map(|address| Voter::Witness(address.to_owned()))
            .into_iter()
            .collect();
        if let Some(Topology { clusters, voters, .. }) = mesh.topology() {
            parties.extend(clusters.keys().cloned().map(Voter::Cluster));
            parties.extend(voters.sets().flatten().cloned());
        }
        parties.remove(&self.own_voter());
        parties
    }

    fn leadership_in(&self, status: &raft::Status) -> Option<Leadership> {
        let view = self.ctx.raft.view();
        let mesh = &view.state().mesh;
        let changed = (
            mesh.topology()?.meta.changed,
            mesh.config().map(|config| config.meta.changed),
        );
        status.is_leader().then(|| Leadership {
            raft_term: status.term,
            role: view.state().role(),
            changed,
        })
    }

    async fn track_leadership(&self) {
        let raft = &self.ctx.raft;
        let (mut status, mut gate, mut applied) =
            (raft.watch_status(), raft.mesh_lease().watch(), raft.watch_applied());
        loop {
            let current = self.leadership_in(&status.borrow_and_update());
            self.leadership
                .send_if_modified(|known| std::mem::replace(known, current) != current);
            let changed = tokio::select! {
                biased;
                changed = status.changed() => changed,
                changed = gate.changed() => changed,
                // The pause keeps a busy leader from waking this loop for every write.
                changed = applied.changed(), if current.is_some() => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    changed
                }
            };
            if changed.is_err() {
                self.leadership.send_replace(None);
                return;
            }
        }
    }

    /// Restarts the loops at every change of leadership, role or topology, so that probes go out at once.
    async fn run_leader_loops(&self) {
        let mut leadership = self.watch_leadership();
        loop {
            let leads = leadership.borrow_and_update().is_some();
            let parties = self.probe_targets();
            let probes = join_all(parties.iter().map(|party| self.keep_probing(party)));
            tokio::select! {
                biased;
                _ = leadership.changed() => {}
                _ = join4(probes, self.guard_role(&parties), self.maintain_voters(), self.give_way_if_cut_off()), if leads => {}
            }
        }
    }
}
