//! Decides by the cluster's role and the freeze if a command may take a revision.
//!
//! A passive cluster that took a revision of its own would fork the history. A frozen one would outrun its successor.

use crate::{
    Command, Epoch, Outcome, Rejection, Role, State, Unit,
    cluster::{self, FenceCause, Note, NoteKind},
    rows::RowChange,
};

/// The condition under which a command takes a revision.
pub(super) enum RevisionRule {
    /// It takes a revision, whatever its outcome.
    Always,
    /// It takes a revision only if it takes effect. A replay gets this rejection.
    IfApplied(Rejection),
}

impl RevisionRule {
    /// Checks that a command with this outcome may take a revision.
    pub(super) fn check_outcome(self, outcome: &Outcome) -> Result<(), Rejection> {
        match (self, outcome) {
            (Self::Always, _) | (Self::IfApplied(_), Outcome::Applied { .. }) => Ok(()),
            (Self::IfApplied(_), Outcome::Rejected(rejection)) => Err(rejection.clone()),
            (Self::IfApplied(closed), Outcome::Replayed { .. } | Outcome::Staged { .. }) => Err(closed),
        }
    }
}

pub(super) fn check_role_and_freeze(state: &State, command: &Command) -> Result<RevisionRule, Rejection> {
    match command {
        _ if state.role() == Role::Empty => return Ok(RevisionRule::Always),
        // These run offline, possibly before the cluster knows its id.
        Command::RestoreMesh(_) | Command::RecoverMesh(_) => {
            return match state.mesh.is_replicated() {
                true => Err(Rejection::invalid(
                    "mesh",
                    "it has other clusters, so only a promotion begins a timeline",
                )),
                false => Ok(RevisionRule::Always),
            };
        }
        Command::Seize(seize) => {
            if state.cluster.cluster() != Some(&seize.cluster) {
                return Err(Rejection::invalid(
                    "cluster",
                    "a cluster can only promote itself in an emergency",
                ));
            }
            check_epoch_is_highest(state, seize.epoch)?;
            if let Err(not_active) = state.check_active() {
                return Ok(RevisionRule::IfApplied(not_active));
            }
        }
        Command::Reclaim(reclaim) => check_epoch_is_highest(state, reclaim.epoch)?,
        _ => {}
    }
    state.check_active()?;
    let Some(failover) = state.mesh.failover().filter(|_| state.mesh.is_frozen()) else {
        return Ok(RevisionRule::Always);
    };
    let frozen = Rejection::HandingOver {
        operation: failover.operation.clone(),
        to: failover.to.clone(),
    };
    match command.is_role_change() {
        true => Ok(RevisionRule::IfApplied(frozen)),
        false => Err(frozen),
    }
}

/// Refuses an epoch below one that this cluster has voted for, or not above that of its fence.
fn check_epoch_is_highest(state: &State, epoch: Epoch) -> Result<(), Rejection> {
    let voted = state
        .cluster
        .vote()
        .map(|vote| vote.epoch)
        .filter(|voted| *voted > epoch);
    let fenced = state
        .cluster
        .fence()
        .map(|fence| fence.term.epoch)
        .filter(|fenced| *fenced >= epoch);
    match voted.max(fenced) {
        Some(known) => Err(Rejection::outdated(
            "the highest known epoch",
            known,
            format!("one below {epoch}"),
        )),
        None => Ok(()),
    }
}

/// Lifts the fence and consumes all endorsements, in the same step as the cluster's own `Seize`.
pub(super) fn record_takeover(state: &mut State, unit: &Unit, rows: &mut Vec<RowChange>) {
    let (stamp, term) = (unit.stamp, state.mesh.term());
    let note = Note::new(NoteKind::Takeover, &unit.origin, &unit.action, &unit.target);
    state.cluster.apply(&cluster::Command::Note { stamp, note }, rows);
    state.cluster.apply(&cluster::Command::Unfence { stamp, term }, rows);
}

/// Returns true if the mesh state contradicts a change of the fence.
///
/// The cluster partition cannot check this itself, because it is replayed at start without the mesh state.
pub(super) fn is_outdated(state: &State, command: &cluster::Command) -> bool {
    match command {
        cluster::Command::Fence { term, cause, .. } => match cause {
            FenceCause::Superseded { .. } => *term <= state.mesh.term(),
            FenceCause::RolledBack => *term < state.mesh.term(),
            FenceCause::Recovered => false,
        },
        cluster::Command::Unfence { term, .. } => {
            let is_active = |own| state.mesh.active_cluster() == Some(own);
            state.mesh.term() < *term || state.cluster.cluster().is_none_or(is_active)
        }
        _ => false,
    }
}
