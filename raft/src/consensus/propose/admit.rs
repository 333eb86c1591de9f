//! The checks that each kind of proposal passes: feature levels, and the right to serve the mesh.
//!
//! A refused proposal does not reach the log. Some nodes might be unable to read it, or would have to stop.

use statemachine::{
    ApplyOutcome, Batch, BatchItem, Command, Entry, FEATURE_LEVEL, Rejection, Request, Role, Stamp, cluster,
};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::{Committed, Proposer, outcome_unknown};
use crate::error::Error;
use crate::runtime::traces;

impl Proposer {
    pub(crate) async fn propose(&self, request: Request, deadline: Instant) -> Result<Committed, Error> {
        let gate = match self.enter_gate(!request.command.is_role_change(), deadline).await? {
            Ok(gate) => gate,
            Err(rejection) => return Ok(self.refuse(rejection)),
        };
        let stamp = self.command_stamp(deadline).await?;
        let reached = self.check_level_reached(&request.command);
        let entry = Entry::Command(Box::new(request.stamp(stamp)));
        if let Err(rejection) = reached.and_then(|()| self.check_level_known(&entry)) {
            return Ok(self.refuse(rejection));
        }
        let span = traces::propose_span();
        let _trace_guard = self.publisher.traces().track(&entry, &span);
        let committed = self.commit(&entry, deadline).instrument(span).await?;
        self.leave_gate(gate, committed)
    }

    pub(crate) async fn propose_batch(&self, mut batch: Batch, deadline: Instant) -> Result<Committed, Error> {
        let is_gated =
            |item: &BatchItem| matches!(item, BatchItem::Command(proposal) if !proposal.command.is_role_change());
        let gate = match self.enter_gate(batch.entries.iter().any(is_gated), deadline).await? {
            Ok(gate) => gate,
            Err(rejection) => return Ok(self.refuse(rejection)),
        };
        let stamp = self.command_stamp(deadline).await?;
        for item in &mut batch.entries {
            if let BatchItem::Command(proposal) = item {
                if let Err(rejection) = self.check_level_reached(&proposal.command) {
                    return Ok(self.refuse(rejection));
                }
                proposal.stamp = stamp;
            }
        }
        let committed = self.propose_from_other_cluster(&Entry::Batch(batch), deadline).await?;
        self.leave_gate(gate, committed)
    }

    /// Proposes an entry from another cluster, which may run at a higher feature level. This cluster's nodes must
    /// support the entry's level.
    pub(crate) async fn propose_from_other_cluster(
        &self,
        entry: &Entry,
        deadline: Instant,
    ) -> Result<Committed, Error> {
        self.stamp()?;
        let view = self.publisher.view();
        let current = match view.state().role() {
            Role::Active => view.state().mesh.feature_level(),
            Role::Empty | Role::Passive | Role::Fenced => self.lowest_level(),
        };
        match check_level(entry.level(), current) {
            Ok(()) => self.commit(entry, deadline).await,
            Err(rejection) => Ok(self.refuse(rejection)),
        }
    }

    pub(crate) async fn propose_cluster(
        &self,
        mut command: cluster::Command,
        deadline: Instant,
    ) -> Result<Committed, Error> {
        *command.stamp_mut() = self.stamp_for_proposal(deadline).await?;
        // A cluster that waits for its seed has no feature level yet.
        let current = self.publisher.view().state().mesh.mesh().map(|mesh| mesh.feature_level);
        match check_level(command.level(), current.unwrap_or_else(|| self.lowest_level()).max(1)) {
            Ok(()) => self.commit(&Entry::Cluster(command), deadline).await,
            Err(rejection) => Ok(self.refuse(rejection)),
        }
    }

    pub(crate) fn lowest_level(&self) -> u32 {
        let view = self.publisher.view();
        let levels = view.state().cluster.nodes().map(|(_, facts)| facts.feature_level);
        levels.fold(FEATURE_LEVEL, u32::min)
    }

    /// Returns the stamp for a mesh command. A promotion continues from the last unit's time, so nothing expires early.
    async fn command_stamp(&self, deadline: Instant) -> Result<Stamp, Error> {
        // The role is read first. If a promotion commits in between, the time of the passive clock is not used.
        let was_standby = matches!(self.publisher.view().state().role(), Role::Passive | Role::Fenced);
        let mut stamp = self.stamp_for_proposal(deadline).await?;
        let view = self.publisher.view();
        if was_standby || matches!(view.state().role(), Role::Passive | Role::Fenced) {
            stamp.mesh_time_ms = view.state().mesh.stamp().mesh_time_ms;
        }
        Ok(stamp)
    }

    /// Checks the right to serve before a gated proposal. Returns the Raft term for [`Proposer::leave_gate`].
    async fn enter_gate(&self, is_gated: bool, deadline: Instant) -> Result<Result<Option<u64>, Rejection>, Error> {
        if !is_gated {
            return Ok(Ok(None));
        }
        Ok(self.lease.admit(deadline).await?.map(Some))
    }

    /// Withholds the acknowledgement if the right to serve ended before the commit: another cluster may be active by now.
    fn leave_gate(&self, gate: Option<u64>, committed: Committed) -> Result<Committed, Error> {
        if let Some(raft_term) = gate
            && !matches!(committed.outcome, ApplyOutcome::Refused(_))
            && self.lease.check(self.publisher.view().state(), raft_term).is_err()
        {
            return Err(outcome_unknown(
                "this cluster stopped serving the mesh while the write was committed".to_owned(),
            ));
        }
        Ok(committed)
    }

    fn check_level_reached(&self, command: &Command) -> Result<(), Rejection> {
        check_level(
            command.handler().min_feature_level(),
            self.publisher.view().state().mesh.feature_level(),
        )
    }

    fn check_level_known(&self, entry: &Entry) -> Result<(), Rejection> {
        let (asked, known) = (entry.level(), FEATURE_LEVEL);
        if asked > known {
            let current = self.publisher.view().state().mesh.feature_level();
            return Err(Rejection::FeatureLevelUnknown { asked, current, known });
        }
        Ok(())
    }

    fn refuse(&self, rejection: Rejection) -> Committed {
        Committed {
            log_index: self.publisher.view().applied_index().unwrap_or_default(),
            outcome: ApplyOutcome::Refused(rejection),
        }
    }
}

fn check_level(needed: u32, current: u32) -> Result<(), Rejection> {
    if needed > current {
        return Err(Rejection::FeatureLevelTooLow { needed, current });
    }
    Ok(())
}
