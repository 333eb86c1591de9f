//! Turns the voters' promises into the active cluster's lease.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use statemachine::record::{Voter, VoterConfig};
use statemachine::{Role, State, Term};

use super::{Fencing, Session};
use crate::ballot::LEASE;

/// Returns the mesh's voters. A mesh without a topology has none.
pub(crate) fn voter_config(state: &State) -> &VoterConfig {
    static NONE: LazyLock<VoterConfig> = LazyLock::new(VoterConfig::default);
    state.mesh.topology().map_or(&NONE, |topology| &topology.voters)
}

/// Returns true if a majority of the set agrees. An empty set stands for manual fencing and needs no agreement.
pub(crate) fn has_majority(set: &BTreeSet<Voter>, agrees: impl Fn(&Voter) -> bool) -> bool {
    set.is_empty() || set.iter().filter(|voter| agrees(voter)).count() > set.len() / 2
}

impl Session {
    /// Returns the time until which a majority of the set backs this cluster in a term. It is zero if none ever did.
    pub fn backed_until(&self, set: &BTreeSet<Voter>, term: Term) -> Duration {
        if set.is_empty() {
            return Duration::MAX;
        }
        let grants = set.iter().filter_map(|voter| self.grants.get(voter));
        let mut ends: Vec<Duration> = grants
            .filter(|grant| grant.term == term)
            .map(|grant| grant.until)
            .collect();
        ends.sort_unstable();
        ends.into_iter().nth_back(set.len() / 2).unwrap_or_default()
    }
}

impl Fencing {
    /// Returns true if this cluster should ask a party for a promise.
    ///
    /// Every promise blocks a takeover, so a cluster stops asking if it cannot use them. That is so if it cannot commit,
    /// or if it gets no replies from a majority: its requests may still arrive, without ever giving it a lease.
    pub(super) fn wants_promise(&self, party: &Voter, session: &Session, state: &State, now: Duration) -> bool {
        let voters = voter_config(state);
        let is_voter = voters.sets().any(|set| set.contains(party)) || state.mesh.wanted_voters().contains(party);
        let responds = |voter: &Voter| *voter == self.own_voter() || session.recent_reply(voter, now).is_some();
        let may_get_quorum = now < session.started + LEASE || voters.sets().all(|set| has_majority(set, responds));
        state.role() == Role::Active && is_voter && may_get_quorum && !self.cannot_commit()
    }

    /// Returns true if hung disks have kept this leader from committing for a whole lease. A shorter stall may pass.
    pub fn cannot_commit(&self) -> bool {
        self.ctx.raft.is_blocked_by_hung_disks(LEASE)
    }

    /// Computes the lease from the recorded promises, and passes it to the Raft layer.
    pub(super) fn extend_lease(&self, session: &Session, state: &State, now: Duration) {
        let (voters, term) = (voter_config(state), state.mesh.term());
        let until = voters.sets().map(|set| session.backed_until(set, term)).min();
        if let Some(until) = until.filter(|until| *until > now && !voters.is_empty()) {
            self.ctx
                .raft
                .mesh_lease()
                .extend(session.raft_term, term, voters, until);
        }
    }
}
