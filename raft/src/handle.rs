//! The interface through which the rest of a node uses consensus.

mod change;
mod health;
mod levels;
mod liveness;
mod membership;
mod mesh;
mod outcome;
mod quorum_check;
mod seeder;
mod successor;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use statemachine::{Entry, NodeId, RecordedUnit, Request, Stamp, cluster};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::consensus::propose::ForwardedProposal;
use crate::error::{Error, Fatal, MembershipRefusal};
use crate::log::writer::LogCounters;
use crate::net::{Identity, RefusalCounters};
use crate::node::Node;
use crate::node::boot::Boot;
use crate::state::backup::Backup;
use crate::state::view::View;
use crate::status::Status;
use crate::types::Runtime;

pub use crate::consensus::propose::Committed;
pub use crate::types::Endpoint;
pub use levels::{LevelSupport, LevelWait, MemberLevel};
pub use membership::MemberChange;
pub use outcome::Attempt;
pub use seeder::{SeedError, Seeder};

/// Retry interval during a leader change.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Consistency {
    /// Sees every write that was acknowledged anywhere before the read began.
    Linearizable,
    /// Sees what this node has applied. May be behind by any amount.
    Local,
}

/// A running cluster member. Clones share it. Call [`Handle::shutdown`] to stop it: dropping leaves the consensus core
/// running.
#[derive(Clone)]
pub struct Handle {
    pub(crate) node: Arc<Node>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Handle({})", self.node.own)
    }
}

/// Starts a node. It participates once it is a member of a cluster. Call [`Handle::initialize`] on one node of a new
/// cluster.
///
/// The future is boxed so that all of Raft is compiled here: the body of a plain one is compiled in the caller's crate.
///
/// # Errors
/// Its stores cannot be opened, are damaged, or belong to another node.
pub fn start(boot: Boot) -> BoxFuture<'static, Result<Handle, Fatal>> {
    Box::pin(Runtime::scope(boot.seed, async move {
        let node = Arc::new(Node::start(boot).await?);
        Ok(Handle { node })
    }))
}

impl Handle {
    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.node.own.node
    }

    /// Returns the ids of this node, its cluster and its mesh.
    pub fn identity(&self) -> &Identity {
        &self.node.own
    }

    fn check_running(&self) -> Result<(), Error> {
        if let Some(fatal) = self.node.fatal.get() {
            return Err(Error::Fatal(fatal));
        }
        if self.node.is_stopped() {
            return Err(Error::unavailable("this node is shutting down"));
        }
        Ok(())
    }

    /// Commits a command, stamped with the leader's clocks. Leader only. Returns once this node has applied it, so a
    /// later [`Handle::view`] includes it.
    ///
    /// If this cluster may not serve the mesh, the result is `NotActive` and nothing is logged. If that right ends
    /// before the commit, the error is [`Error::Unavailable`].
    ///
    /// # Errors
    /// After [`Error::NotLeader`], [`Error::Overloaded`] and [`Error::TooLarge`], the command is never applied. For
    /// other errors, check [`Error::maybe_applied`].
    pub async fn propose(&self, request: Request, deadline: Instant) -> Result<Committed, Error> {
        self.check_running()?;
        self.await_successor(deadline).await;
        let attempt = self.begin_attempt(&request.origin);
        match self.node.proposer.propose(request, deadline).await {
            Ok(committed) => Ok(committed),
            Err(error) => Err(self.redirect_if_not_applied(error, &attempt, deadline).await),
        }
    }

    /// Commits a change of cluster state, like [`Handle::propose`]. The leader sets its stamp.
    pub async fn propose_cluster(&self, command: cluster::Command, deadline: Instant) -> Result<Committed, Error> {
        self.check_running()?;
        self.node.proposer.propose_cluster(command, deadline).await
    }

    /// Like [`Handle::propose`], but a follower forwards the request to the leader (one hop). Meant for a node's own
    /// loops: clients are sent to the leader instead. Returns once this node has applied it.
    pub async fn propose_anywhere(&self, request: Request, deadline: Instant) -> Result<ForwardedProposal, Error> {
        self.check_running()?;
        let entry = Entry::Command(Box::new(request.stamp(Stamp::default())));
        self.propose_or_forward(entry, deadline).await
    }

    /// Like [`Handle::propose_anywhere`], for a change of cluster state.
    pub async fn propose_cluster_anywhere(
        &self,
        command: cluster::Command,
        deadline: Instant,
    ) -> Result<ForwardedProposal, Error> {
        self.check_running()?;
        self.propose_or_forward(Entry::Cluster(command), deadline).await
    }

    async fn propose_or_forward(&self, entry: Entry, deadline: Instant) -> Result<ForwardedProposal, Error> {
        let forwarded = self
            .node
            .proposer
            .propose_or_forward(&self.node.pool, entry, deadline)
            .await?;
        self.wait_applied(forwarded.log_index, deadline, true).await?;
        Ok(forwarded)
    }

    /// Returns the state at the requested consistency, on leader and follower alike. During a leader change, a
    /// linearizable read is retried until the deadline, but for at most one election.
    ///
    /// # Errors
    /// [`Error::Unavailable`] and [`Error::DeadlineExceeded`]: no majority, or this node is too
    /// far behind.
    pub async fn read(&self, consistency: Consistency, deadline: Instant) -> Result<View, Error> {
        self.check_running()?;
        if consistency == Consistency::Local {
            return Ok(self.view());
        }
        let index = self
            .retry_across_elections(deadline, || self.node.reads.index(deadline))
            .await?;
        self.wait_applied(index, deadline, false).await?;
        Ok(self.view())
    }

    /// Retries a request for a read index while leadership changes, for at most the time of an election. That time starts
    /// again once if a new term begins, because the first attempt may have waited for the old leader.
    async fn retry_across_elections<T, F>(&self, deadline: Instant, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let max_wait = self.node.timing.election_duration();
        let mut retry_deadline = deadline.min(Instant::now() + max_wait);
        let term = || self.node.raft.metrics().borrow_watched().current_term;
        let mut first_term = Some(term());
        loop {
            match attempt().await {
                Ok(index) => return Ok(index),
                Err(error @ (Error::Unavailable { .. } | Error::NotLeader { .. })) => {
                    if first_term.take_if(|first| *first < term()).is_some() {
                        retry_deadline = deadline.min(Instant::now() + max_wait);
                    }
                    if Instant::now() + RETRY_PAUSE >= retry_deadline {
                        return Err(match error {
                            // The leader changed during the request. Readers do not need a redirect.
                            Error::NotLeader { .. } => Error::unavailable("no leader is known"),
                            other => other,
                        });
                    }
                    sleep(RETRY_PAUSE).await;
                    self.check_running()?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Confirms this node's leadership with a quorum round that starts after the call, and returns the state.
    /// Concurrent callers share the round. It runs even in lease mode, because a paused clock makes an expired lease
    /// look valid.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this node is not the leader. [`Error::Unavailable`] or [`Error::DeadlineExceeded`] if no
    /// majority confirmed it.
    pub async fn confirm_leadership(&self, deadline: Instant) -> Result<View, Error> {
        self.check_running()?;
        let index = self.node.reads.index_confirmed(deadline).await?;
        self.wait_applied(index, deadline, false).await?;
        Ok(self.view())
    }

    /// Waits until this node has applied a log index.
    async fn wait_applied(&self, index: u64, deadline: Instant, maybe_applied: bool) -> Result<(), Error> {
        let mut applied = self.node.publisher.watch_applied();
        let reached = applied.wait_for(|applied| applied.is_some_and(|applied| applied >= index));
        let fatal = self.node.fatal.wait();
        tokio::select! {
            biased;
            reached = timeout_at(deadline, reached) => match reached {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(Error::Unavailable {
                    reason: "this node is shutting down".to_owned(),
                    maybe_applied,
                }),
                Err(_) => Err(Error::DeadlineExceeded { maybe_applied }),
            },
            fatal = fatal => Err(Error::Fatal(fatal)),
        }
    }

    /// Returns the state that this node has applied.
    pub fn view(&self) -> View {
        self.node.publisher.view()
    }

    /// Returns the current mesh time in ms, as a proposal would be stamped.
    ///
    /// # Errors
    /// This node is not the leader.
    pub fn mesh_time_ms(&self) -> Result<u64, Error> {
        Ok(self.node.proposer.stamp()?.mesh_time_ms)
    }

    /// Watches the log index of the last entry in [`Handle::view`].
    pub fn watch_applied(&self) -> watch::Receiver<Option<u64>> {
        self.node.publisher.watch_applied()
    }

    /// Subscribes to applied units, in order and without duplicates. A receiver that overflows the broadcast buffer
    /// gets a lag error. Installing a snapshot skips units. Subscribers read missed revisions from a [`View`].
    pub fn subscribe_units(&self) -> broadcast::Receiver<Arc<RecordedUnit>> {
        self.node.publisher.subscribe_units()
    }

    /// Returns this node's current consensus status.
    pub fn status(&self) -> Status {
        self.node.monitor.status()
    }

    /// Returns the term in which this node considers itself leader, if it does. Much cheaper than [`Handle::status`].
    pub fn leader_term(&self) -> Option<u64> {
        let metrics = self.node.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state.is_leader() && metrics.running_state.is_ok()).then_some(metrics.current_term)
    }

    /// Watches the consensus status. It is at most half a second old, and slightly behind [`Handle::status`].
    pub fn watch_status(&self) -> watch::Receiver<Status> {
        self.node.status.clone()
    }

    /// Begins a backup of what this node has applied.
    ///
    /// # Errors
    /// [`Error::Unavailable`]: there is no mesh yet, or the node is shutting down.
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.check_running()?;
        let (shared, cluster) = (self.node.machine.shared.clone(), self.node.own.cluster.clone());
        Backup::begin(shared, cluster, self.node.proposer.clock.wall_ms()).await
    }

    /// Closes the connections to other nodes, so that they reconnect with the current certificate.
    pub fn reconnect(&self) {
        self.node.pool.close();
    }

    /// Returns the log writer's counters.
    pub fn log_counters(&self) -> &LogCounters {
        &self.node.log_counters
    }

    /// Returns the counts of refused node connections, by code.
    pub fn refusals(&self) -> &RefusalCounters {
        &self.node.refusals
    }

    /// Forms a new cluster with these voters, which must include this node. Call it once per cluster, on one node.
    ///
    /// # Errors
    /// [`Error::Membership`]: there is a cluster already, or this node is not one of its members.
    pub async fn initialize(&self, members: Vec<(NodeId, Endpoint)>, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        let members: BTreeMap<u64, Endpoint> = members.into_iter().map(|(n, e)| (n.0, e)).collect();
        if !self.status().initialized {
            // The founding node has nothing to recover.
            self.node.recovery.own_incarnation().mark_founder();
            self.node.recovery.finish().await.map_err(|e| self.stopped_error(e))?;
        }
        // openraft campaigns immediately. Give it time to win.
        self.node.campaign.leader_contact.record_vote();
        match timeout_at(deadline, self.node.raft.initialize(members)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(RaftError::APIError(InitializeError::NotAllowed(_)))) => Err(Error::membership(
                MembershipRefusal::Other,
                "the cluster is initialized already",
                ("initialized", "not initialized"),
            )),
            Ok(Err(RaftError::APIError(InitializeError::NotInMembers(_)))) => {
                let reason = format!(
                    "cannot initialize the cluster: node {} is not among the initial members",
                    self.node()
                );
                let measure = ("another node", "one of the first members");
                Err(Error::membership(MembershipRefusal::Other, reason, measure))
            }
            Ok(Err(RaftError::APIError(InitializeError::InvalidMembership(error)))) => {
                let measure = ("invalid members", "valid members");
                Err(Error::membership(MembershipRefusal::Other, error.to_string(), measure))
            }
            Ok(Err(RaftError::Fatal(error))) => Err(self.stopped_error(error.to_string())),
            Err(_) => Err(Error::DeadlineExceeded { maybe_applied: true }),
        }
    }

    fn stopped_error(&self, reason: String) -> Error {
        match self.node.fatal.get() {
            Some(fatal) => Error::Fatal(fatal),
            None => Error::Unavailable {
                reason,
                maybe_applied: true,
            },
        }
    }

    /// Waits until this node has applied everything its log held at start, so that local reads do not regress across a
    /// restart. Needs a leader.
    pub async fn wait_recovered(&self, deadline: Instant) -> Result<(), Error> {
        self.check_running()?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        match self.node.raft.wait_for_recovery(Some(remaining)).await {
            Ok(_) => Ok(()),
            Err(error) => Err(match self.node.fatal.get() {
                Some(fatal) => Error::Fatal(fatal),
                None => Error::unavailable(error.to_string()),
            }),
        }
    }

    /// Resolves when the node has stopped itself, with the reason; not on [`Handle::shutdown`].
    pub fn fatal(&self) -> impl Future<Output = Fatal> + Send + 'static {
        self.node.fatal.wait()
    }

    /// Stops the node, flushes the state store, and waits for the log writer to end. Other tasks are aborted.
    ///
    /// # Errors
    /// The flush failed, or the shutdown timed out. No acknowledged write is lost in either case.
    pub async fn shutdown(&self, within: Duration) -> Result<(), Error> {
        self.node.shutdown(within).await
    }
}
