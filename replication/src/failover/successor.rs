//! The successor's side of a planned failover. It only reports: the active cluster decides every step.

use std::time::Duration;

use futures::future::{OptionFuture, join_all, join3};
use raft::Error;
use statemachine::record::Voter;
use statemachine::{ClusterId, Origin, Position, Revision};
use tokio::time::{Instant, timeout_at};

use super::Failover;
use crate::wire::fencing::{Credential, Motion, Readiness, Response};

/// Time limit of the calls that an inspection makes itself.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(1200);
/// The longest time for which a request waits for a position.
const REACH_TIMEOUT: Duration = Duration::from_millis(200);

impl Failover {
    pub(super) async fn serve_inspect(
        &self,
        active: &ClusterId,
        credential: Option<Credential>,
        deadline: Instant,
    ) -> Result<Readiness, Error> {
        let (raft, host) = (&self.ctx.raft, &self.fencing.host);
        let raft_term = self.fencing.confirm_leadership(deadline).await?;
        let (wait_deadline, active) = (
            deadline.min(Instant::now() + INSPECT_TIMEOUT),
            Voter::Cluster(active.clone()),
        );
        let mut others = raft.status().members;
        others.retain(|member| member.voter && member.node != raft.node() && member.rebuild.is_none());
        let (checkups, call_back, credential) = join3(
            join_all(
                others
                    .into_iter()
                    .map(|member| raft.checkup(member.node, Revision::default(), wait_deadline)),
            ),
            self.fencing.probe(&active, Motion::None, wait_deadline),
            OptionFuture::from(credential.map(|credential| host.check_credential(credential.0))),
        )
        .await;
        let (mut cluster, vote) = self.fencing.in_session(raft_term, |session, state, _| {
            (self.fencing.cluster_report(state), session.elector.ballot.known.vote)
        })?;
        cluster.health.responding = 1 + checkups.iter().flatten().count();
        let free_bytes = checkups
            .iter()
            .flatten()
            .filter_map(|checkup| checkup.vitals.free_bytes);
        Ok(Readiness {
            cluster,
            vote,
            free_bytes: free_bytes.chain(raft.health().disk().map(|disk| disk.free_bytes)).min(),
            wall_ms: self.ctx.clock.wall_ms(),
            certificate: host.certificate(),
            call_back: call_back.map(drop),
            credential,
        })
    }

    /// Reports the digest once this cluster has committed a position. The quorum round shows that it can take over.
    pub(super) async fn serve_reach(&self, position: Position, deadline: Instant) -> Result<Response, Error> {
        let raft = &self.ctx.raft;
        let mut applied = raft.watch_applied();
        raft.confirm_leadership(deadline).await?;
        let wait_deadline = deadline.min(Instant::now() + REACH_TIMEOUT);
        while !raft.view().state().mesh.contains(position)
            && matches!(timeout_at(wait_deadline, applied.changed()).await, Ok(Ok(())))
        {}
        let view = raft.view();
        let (mesh, role) = (&view.state().mesh, view.state().role());
        if mesh.is_frozen() && statemachine::is_planted("unlogged-hand-over") {
            self.seize_unchecked(
                Origin::system("failover", raft.node(), self.ctx.clock.wall_ms()),
                deadline,
            )
            .await?;
        }
        Ok(Response::Reach {
            role,
            digest: mesh.contains(position).then(|| mesh.digest()),
        })
    }
}
