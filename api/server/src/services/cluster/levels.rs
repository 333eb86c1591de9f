//! History compaction and feature levels.

use proto::v1;
use raft::{LevelSupport, View};
use statemachine::{
    ApprovalId, Command, CompactHistory, FinalizeUpgrade, MeshState, Rejection, Revision,
    plan::retention::needed_for_pause_ms,
};
use tonic::{Request, Response, Status};

use crate::{
    Error,
    call::Call,
    read::history::ReadCancellation,
    services::{Api, ServiceRequest, history_loss::RetainedHistory},
};

impl Api {
    pub(super) async fn history(
        &self,
        rpc: ServiceRequest<v1::GetHistoryRequest>,
    ) -> Result<Response<v1::History>, Error> {
        let view = self.view(&rpc).await?;
        let state = &view.state().mesh;
        let mesh = state.mesh().ok_or_else(|| Error::from(Rejection::MeshNotInitialized))?;
        let response = v1::History {
            oldest_revision: mesh.floor.0,
            etag: mesh.meta.etag().to_string(),
            revision: state.position().revision.0,
            last_checkpoint: state.last_checkpoint().map_or(0, |checkpoint| checkpoint.revision.0),
            checkpoints: state.checkpoint_count(),
        };
        Ok(self.respond_record(state.position().revision, mesh.meta.etag(), response))
    }

    pub(super) async fn compact(
        &self,
        request: Request<v1::CompactHistoryRequest>,
    ) -> Result<Response<v1::Compaction>, Status> {
        let call = Call::of(&request)?;
        let command = self.compaction_command(&call, request.get_ref()).await;
        let command = command.map_err(|error| error.into_status(&call.request_id))?;
        let before = self.core.handle.view();
        let mut response: Response<v1::Compaction> = self.core.mutate(request, |_| Ok(command)).await?;
        let oldest = Revision(response.get_ref().oldest_revision);
        response.get_mut().history_loss = self.history_loss(&call, before, RetainedHistory::From(oldest)).await;
        Ok(response)
    }

    /// Builds the compaction command, with the target revision and its mesh time.
    async fn compaction_command(&self, call: &Call, request: &v1::CompactHistoryRequest) -> Result<Command, Error> {
        let mesh = self.core.mesh().clone();
        let requested = match (request.revision, request.keep_ms) {
            (0, 0) | (1.., 1..) => {
                let why = "set exactly one of `revision` (the oldest revision to keep) and `keepMs` (how long \
                           history is kept)";
                return Err(Error::invalid("revision", why));
            }
            (revision, keep_ms) => (Revision(revision), keep_ms),
        };
        let view = self.core.read_active(call.deadline).await?;
        let state = view.state().mesh.clone();
        let read = move |_: &ReadCancellation| {
            let (to, keep_ms) = requested;
            if keep_ms == 0 {
                // The time is 0 if the revision is already compacted, which needs no check. Apply rejects a future
                // revision.
                let unit = view.unit(to)?;
                return Ok((to, unit.map_or(0, |unit| unit.unit.stamp.mesh_time_ms)));
            }
            let since = view.state().mesh.stamp().mesh_time_ms.saturating_sub(keep_ms);
            let to = view.first_since(since)?.min(view.position().revision);
            let unit = view.unit(to)?;
            Ok((to, unit.map_or(0, |unit| unit.unit.stamp.mesh_time_ms)))
        };
        let (to, to_mesh_time_ms) = self.core.history.read(&call.request_id, call.deadline, read).await?;
        let command = CompactHistory {
            mesh,
            to,
            to_mesh_time_ms,
        };
        self.check_lease_pause(&state, &command)?;
        Ok(command.into())
    }

    /// Refuses a compaction that could end a pause of leases early. Apply keeps history only for retries, which covers
    /// that pause unless their retention is near its minimum.
    fn check_lease_pause(&self, mesh: &MeshState, command: &CompactHistory) -> Result<(), Error> {
        let (settings, needed_ms, to) = (mesh.settings(), needed_for_pause_ms(mesh), command.to);
        let retries_ms = settings.idempotency_ulid_ttl_ms.max(settings.idempotency_key_ttl_ms);
        let now_ms = self.core.handle.mesh_time_ms().unwrap_or(mesh.stamp().mesh_time_ms);
        let age_ms = now_ms.saturating_sub(command.to_mesh_time_ms);
        if age_ms.max(retries_ms) >= needed_ms || to <= mesh.floor() || to > mesh.position().revision {
            return Ok(());
        }
        let detail = format!(
            "cannot compact to revision {to}: it is {age_ms} ms old, and the pause of leases after a restore, a recovery \
             or an emergency promotion needs the history of {needed_ms} ms"
        );
        Err(Error::from(Rejection::HistoryInUse { to, age_ms, needed_ms }).with(|problem| problem.detail = detail))
    }

    pub(super) fn upgrade_response(&self, view: &View) -> Response<v1::Upgrade> {
        let (support, current) = (self.level_support(view), view.state().mesh.feature_level());
        let mut blockers = support.blockers(support.highest());
        if blockers.is_empty() && support.highest() <= current {
            blockers.push(format!("feature level {current} is the highest that the nodes know"));
        }

        let nodes = support.members.iter().map(|member| v1::upgrade::NodeLevel {
            node: member.node.0,
            version: member.version.clone(),
            feature_level: member.level,
        });
        let response = v1::Upgrade {
            feature_level: current,
            possible: support.possible(),
            nodes: nodes.collect(),
            blockers,
        };
        self.respond_at(view.position().revision, response)
    }

    fn level_support(&self, view: &View) -> LevelSupport {
        let reported = self.core.replication.feature_levels();
        self.core.handle.level_support(view, &reported)
    }

    pub(super) async fn finalize(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Result<Response<v1::FeatureLevel>, Status> {
        let call = Call::of(&request)?;
        let to = self.target_level(&call, request.get_ref().to).await;
        let mesh = self.core.mesh().clone();
        self.core
            .mutate(request, |_| Ok(FinalizeUpgrade { mesh, to: to? }.into()))
            .await
    }

    /// If a pending request raises the feature level, checks that every member still supports it. A node may have been
    /// downgraded since the request.
    pub(in crate::services) async fn check_staged_level(
        &self,
        call: &Call,
        approval: &ApprovalId,
    ) -> Result<(), Error> {
        let view = self.core.handle.view();
        let staged = view.state().mesh.approval(approval);
        let pending = staged.filter(|staged| staged.is_pending());
        let Some(Command::FinalizeUpgrade(finalize)) = pending.map(|staged| &staged.command) else {
            return Ok(());
        };
        self.target_level(call, finalize.to).await.map(drop)
    }

    /// Returns the target level, after checking that every member supports it.
    async fn target_level(&self, call: &Call, requested: u32) -> Result<u32, Error> {
        let view = self.core.read_active(call.deadline).await?;
        let current = view.state().mesh.feature_level();
        let support = self.level_support(&view);
        let (possible, highest) = (support.possible(), support.highest());
        // The default is the level of the newest release in the cluster, so that an outdated node is reported instead
        // of lowering it.
        let to = if requested == 0 {
            highest.max(current)
        } else {
            requested
        };
        if to <= current || to <= possible {
            return Ok(to);
        }
        if to > highest {
            return Err(Error::from(Rejection::FeatureLevelUnknown {
                asked: requested,
                current,
                known: highest,
            }));
        }
        // Only the leader knows the other clusters' levels.
        if self.core.has_topology() {
            self.leader_status()?;
        }
        let measure = (format!("feature level {possible}"), format!("feature level {to}"));
        Err(
            Error::rule("upgrade_incomplete", support.blockers(to).join("; "), measure)
                .hint("run the newer program on every node first; `mesh upgrade status` shows the remaining nodes"),
        )
    }
}
