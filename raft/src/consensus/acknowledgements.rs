//! Records which of the leader's messages each follower has acknowledged.
//!
//! Reads and leases depend on when an acknowledged message was sent. openraft matches an acknowledgement by its log id,
//! so it can credit a late one to a newer append without entries. This record pairs each response with its own request.

use std::collections::BTreeMap;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::raft::Raft;
use crate::error::Error;
use crate::types::Membership;

/// An append or heartbeat, by its leader's term and its send time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SendStamp {
    pub term: u64,
    pub at: Instant,
}

/// The newest acknowledged message, by node id.
#[derive(Debug, Default)]
pub(crate) struct Acknowledgements(watch::Sender<BTreeMap<u64, SendStamp>>);

impl Acknowledgements {
    /// Records that a node still accepted this node as its leader when it received a message.
    pub(crate) fn record(&self, node: u64, sent: SendStamp) {
        self.0.send_modify(|nodes| {
            let newest = nodes.entry(node).or_insert(sent);
            *newest = sent.max(*newest);
        });
    }

    /// Returns true if a majority has acknowledged messages of the term that were sent at or after `since.at`.
    pub(crate) fn confirm(&self, raft: &Raft, since: SendStamp) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.current_term == since.term && self.has_quorum(metrics.id, metrics.membership_config.membership(), since)
    }

    /// Waits until [`Acknowledgements::confirm`] holds. The caller sets the deadline.
    ///
    /// # Errors
    /// The term has ended, or the node is shutting down.
    pub(crate) async fn wait(&self, raft: &Raft, since: SendStamp) -> Result<(), Error> {
        let (mut acknowledged, mut metrics) = (self.0.subscribe(), raft.metrics());
        while !self.confirm(raft, since) {
            if metrics.borrow_watched().current_term > since.term {
                return Err(Error::NotLeader { leader: None });
            }
            tokio::select! {
                biased;
                _ = acknowledged.changed() => {}
                changed = metrics.changed() => changed.map_err(|_| Error::unavailable("shutting down"))?,
            }
        }
        Ok(())
    }

    /// Checks each set of voters. There are two during a change of members.
    fn has_quorum(&self, own: u64, membership: &Membership, since: SendStamp) -> bool {
        let nodes = self.0.borrow();
        let is_recent = |sent: &SendStamp| sent.term == since.term && sent.at >= since.at;
        let confirms = |node: &&u64| **node == own || nodes.get(*node).is_some_and(is_recent);
        let mut sets = membership.get_joint_config().iter();
        sets.all(|voters| voters.iter().filter(confirms).count() > voters.len() / 2)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::types::Endpoint;

    #[test]
    fn quorum_needs_recent_messages_of_the_term_from_a_majority_of_each_voter_set() {
        let start = Instant::now();
        let stamp = |term, ms| SendStamp {
            term,
            at: start + Duration::from_millis(ms),
        };
        let nodes: BTreeMap<u64, Endpoint> = (1..=6).map(|node| (node, Endpoint::default())).collect();
        let joint = Membership::new(vec![[1, 2, 3].into(), [3, 4, 5].into()], nodes).unwrap();
        let acknowledged = Acknowledgements::default();
        for (node, sent, is_quorum, why) in [
            (2, stamp(7, 10), false, "only the old voters"),
            (4, stamp(7, 10), false, "one of the new voters"),
            (6, stamp(7, 10), false, "a learner"),
            (5, stamp(6, 20), false, "an earlier term"),
            (5, stamp(7, 9), false, "an earlier message"),
            (5, stamp(7, 10), true, "both sets"),
            (5, stamp(7, 1), true, "a late response"),
        ] {
            acknowledged.record(node, sent);
            assert_eq!(acknowledged.has_quorum(1, &joint, stamp(7, 10)), is_quorum, "{why}");
        }
    }
}
