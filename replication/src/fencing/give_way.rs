//! Moves leadership to a node that reaches the voters.
//!
//! Only a cluster's leader renews the lease, gives promises and takes over. If only its own links are broken, Raft sees
//! no fault, and the whole cluster would look lost to the other regions. So a leader that gets no replies lets itself and
//! its followers call the voters at the same moment, and gives way only if it fails where a follower succeeds. A cluster
//! that is cut off as a whole therefore keeps its leader.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use raft::Member;
use statemachine::record::Voter;
use statemachine::{NodeId, State};
use tokio::time::{Instant, sleep};

use super::{Fencing, STEP_TIMEOUT, Session, has_majority, step_deadline, voter_config};
use crate::ballot::LEASE;
use crate::wire;
use crate::wire::fencing::{Request, Response};

/// A voter is silent after this time without a reply. Probes go out once a second.
const SILENCE: Duration = Duration::from_secs(2);
/// Time between two looks at the replies.
const PERIOD: Duration = Duration::from_millis(100);
/// Time for a follower's response, beyond the time of its own calls.
const RESPONSE_MARGIN: Duration = Duration::from_millis(300);
/// Pause after a comparison that has changed nothing.
const COMPARISON_PAUSE: Duration = Duration::from_secs(1);

// The successor leads before the lease of the old leader has ended.
const _: () = assert!(
    SILENCE.as_millis() + PERIOD.as_millis() + STEP_TIMEOUT.as_millis() + RESPONSE_MARGIN.as_millis()
        < LEASE.as_millis()
);

impl Fencing {
    /// Runs on a leader until it is dropped.
    pub(super) async fn give_way_if_cut_off(&self) {
        loop {
            sleep(PERIOD).await;
            if !self.is_cut_off() {
                continue;
            }

            for successor in self.better_connected_followers().await {
                // The links may have returned during the comparison.
                if !self.is_cut_off() {
                    break;
                }
                tracing::warn!(to = %successor, "the voters do not answer this node: transferring leadership");
                match self
                    .ctx
                    .raft
                    .transfer_leadership(Some(successor), step_deadline())
                    .await
                {
                    Ok(()) => break,
                    Err(error) => tracing::warn!(%error, "leadership transfer failed"),
                }
            }
            sleep(COMPARISON_PAUSE).await;
        }
    }

    /// Returns true if too many voters have been silent for this leader to get a lease or a vote.
    fn is_cut_off(&self) -> bool {
        let lacks_majority = |session: &Session, state: &State, now| {
            let responds = |voter: &Voter| {
                let reply = session.contacts.get(voter).and_then(|contact| contact.reply.as_ref());
                now < reply.map_or(session.started, |(_, at)| *at) + SILENCE
            };
            !self.is_majority(state, responds)
        };
        self.read_session(lacks_majority) == Some(true)
    }

    /// Returns the followers that reach the voters now, unless this node does too.
    async fn better_connected_followers(&self) -> Vec<NodeId> {
        let mut followers = self.ctx.raft.status().members;
        followers.retain(|member| member.voter && member.node != self.ctx.raft.node());
        if followers.is_empty() {
            return Vec::new();
        }

        let answers = join_all(followers.iter().map(|follower| self.ask_follower(follower)));
        let (reaches_voters, answers) = join(self.reaches_voters(), answers).await;
        if reaches_voters {
            return Vec::new();
        }
        answers.into_iter().flatten().collect()
    }

    /// Returns the follower's id if it reaches the voters.
    async fn ask_follower(&self, follower: &Member) -> Option<NodeId> {
        let request = wire::Request::Fencing(Request::TryVoters);
        let deadline = Instant::now() + STEP_TIMEOUT + RESPONSE_MARGIN;
        match self.ctx.call_member(&follower.api, request, deadline).await {
            Ok(wire::Response::Fencing(Response::ReachesVoters(true))) => Some(follower.node),
            _ => None,
        }
    }

    /// Calls the other voters with a request that changes nothing. Returns true as soon as a majority has responded.
    pub async fn reaches_voters(&self) -> bool {
        let view = self.ctx.raft.view();
        let mut others = BTreeSet::from_iter(voter_config(view.state()).sets().flatten());
        others.remove(&self.own_voter());

        let deadline = step_deadline();
        let mut calls = FuturesUnordered::new();
        for voter in others {
            calls.push(async move { (voter, self.call(voter, Request::Hearing, deadline).await) });
        }

        let mut responders = BTreeSet::new();
        while !self.is_majority(view.state(), |voter| responders.contains(voter)) {
            match calls.next().await {
                Some((voter, Ok(_))) => _ = responders.insert(voter),
                Some((_, Err(_))) => {}
                None => return false,
            }
        }
        true
    }

    /// Returns true if this cluster and the voters that respond are a majority.
    fn is_majority(&self, state: &State, responds: impl Fn(&Voter) -> bool) -> bool {
        let own = self.own_voter();
        let mut sets = voter_config(state).sets();
        sets.all(|set| has_majority(set, |voter| *voter == own || responds(voter)))
    }
}
