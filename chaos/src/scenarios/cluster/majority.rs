//! The intervals in which a cluster could serve: a majority of its voters was healthy and fully connected.

use std::{collections::BTreeSet, time::Duration};

use statemachine::NodeId;

/// An interval in which a majority of the voters was healthy and connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interval {
    /// Its start.
    pub from: Duration,
    /// Its end.
    pub to: Duration,
}

/// Records the intervals with such a majority.
#[derive(Debug, Default)]
pub struct Tracker {
    since: Option<Duration>,
    intervals: Vec<Interval>,
}

impl Tracker {
    /// Records whether a majority exists now.
    pub fn record(&mut self, now: Duration, has_majority: bool) {
        match (self.since, has_majority) {
            (None, true) => self.since = Some(now),
            (Some(from), false) => {
                self.intervals.push(Interval { from, to: now });
                self.since = None;
            }
            (None, false) | (Some(_), true) => {}
        }
    }

    /// Returns all intervals. An open one ends now.
    pub fn end(&mut self, now: Duration) -> Vec<Interval> {
        self.record(now, false);
        std::mem::take(&mut self.intervals)
    }
}

/// Returns true if some healthy nodes are all connected to one another, and form a majority of each set of voters.
#[must_use]
pub fn exists(voters: &[BTreeSet<NodeId>], healthy: &[NodeId], connected: impl Fn(NodeId, NodeId) -> bool) -> bool {
    let majority = |group: &[NodeId]| {
        voters
            .iter()
            .all(|set| group.iter().filter(|node| set.contains(node)).count() > set.len() / 2)
    };
    // There are few nodes, so try every subset.
    (0..1_u32 << healthy.len()).any(|chosen| {
        let group: Vec<_> = healthy
            .iter()
            .enumerate()
            .filter(|(at, _)| chosen >> at & 1 == 1)
            .map(|(_, node)| *node)
            .collect();
        majority(&group)
            && group
                .iter()
                .enumerate()
                .all(|(at, a)| group[..at].iter().all(|b| connected(*a, *b)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn majority_needs_connectivity_only_among_its_members() {
        let voters = [nodes(&[1, 2, 3, 4, 5]).into_iter().collect()];
        let all = nodes(&[1, 2, 3, 4, 5]);
        assert!(exists(&voters, &all, |_, _| true));
        assert!(!exists(&voters, &all[..2], |_, _| true));
        // Node 1 reaches only 2; 2, 3 and 4 reach each other; 5 reaches none.
        let partial = |a: NodeId, b: NodeId| matches!((a.0.min(b.0), a.0.max(b.0)), (1, 2) | (2, 3) | (2, 4) | (3, 4));
        assert!(exists(&voters, &all, partial));
        assert!(!exists(&voters, &nodes(&[1, 2, 3, 5]), partial));
    }

    #[test]
    fn while_voters_change_each_set_needs_its_majority() {
        let voters = [nodes(&[1, 2, 3]), nodes(&[2, 3, 4])].map(|set| set.into_iter().collect());
        assert!(exists(&voters, &nodes(&[2, 3]), |_, _| true));
        assert!(!exists(&voters, &nodes(&[1, 2]), |_, _| true));
    }
}
