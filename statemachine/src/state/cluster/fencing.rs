//! A cluster's fence and its vote on takeovers.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Outcome, Row, apply::delete_row, put_row};
use crate::{ClusterId, Epoch, Term, rows::RowChange};

const FENCE_KEY: &[u8] = b"f";
const VOTE_KEY: &[u8] = b"v";

/// Keeps a cluster from being active, whatever its last timeline says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The term that the cluster must reach before it follows as a passive one.
    pub term: Term,
    /// The reason for the fence.
    pub cause: FenceCause,
}

/// The reason for a fence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceCause {
    /// Another cluster is active at a higher term.
    Superseded {
        /// That cluster.
        by: ClusterId,
    },
    /// The cluster was recovered or restored, so other clusters may know a longer history.
    Recovered,
    /// Another cluster has writes that this one had committed and lacks now. Since feature level 6.
    RolledBack,
}

impl FenceCause {
    /// Returns true if the cluster may have lost units and votes that it had committed.
    #[must_use]
    pub fn has_lost_history(&self) -> bool {
        matches!(self, Self::Recovered | Self::RolledBack)
    }

    /// Returns the feature level needed to store the cause.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::Superseded { .. } | Self::Recovered => 3,
            Self::RolledBack => 6,
        }
    }
}

/// A cluster's consent to a takeover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The epoch that the candidate may take.
    pub epoch: Epoch,
    /// The candidate.
    pub candidate: ClusterId,
}

impl ClusterState {
    /// Returns the cluster's fence.
    #[must_use]
    pub fn fence(&self) -> Option<&Fence> {
        self.fence.as_ref()
    }

    /// Returns the cluster's vote for the highest epoch.
    #[must_use]
    pub fn vote(&self) -> Option<&Vote> {
        self.vote.as_ref()
    }

    pub(super) fn raise_fence(&mut self, term: Term, cause: &FenceCause, rows: &mut Vec<RowChange>) -> Outcome {
        let mut fence = self.fence.clone().unwrap_or(Fence {
            term,
            cause: cause.clone(),
        });
        // A recovered cluster may have lost votes. That stays true when it learns of a higher term.
        if cause.has_lost_history() || (!fence.cause.has_lost_history() && term > fence.term) {
            fence.cause = cause.clone();
        }
        fence.term = fence.term.max(term);
        if self.fence.replace(fence.clone()).as_ref() == Some(&fence) {
            return Outcome::Unchanged;
        }
        rows.push(put_row(FENCE_KEY.to_vec(), &Row::Fence(fence)));
        Outcome::Applied
    }

    pub(super) fn lift_fence(&mut self, term: Term, rows: &mut Vec<RowChange>) -> Outcome {
        if self.fence.take_if(|fence| fence.term <= term).is_none() {
            return Outcome::Unchanged;
        }
        rows.push(delete_row(FENCE_KEY.to_vec()));
        Outcome::Applied
    }

    pub(super) fn cast_vote(&mut self, epoch: Epoch, candidate: &ClusterId, rows: &mut Vec<RowChange>) -> Outcome {
        if self.vote.as_ref().is_some_and(|vote| vote.epoch >= epoch) {
            return Outcome::Unchanged;
        }
        let vote = self.vote.insert(Vote {
            epoch,
            candidate: candidate.clone(),
        });
        rows.push(put_row(VOTE_KEY.to_vec(), &Row::Vote(vote.clone())));
        Outcome::Applied
    }
}
