//! The compaction of history that the caller has archived.

use proto::v1;
use raft::View;
use statemachine::{
    CompactArchivedHistory, CompactHistory, MeshId, Revision, plan::retention::oldest_kept_beside_archive,
};
use tonic::{Request, Response, Status};

use crate::{
    Error,
    call::Call,
    read::history::ReadCancellation,
    services::{Api, history_loss::RetainedHistory},
};

impl Api {
    pub(super) async fn compact_archived(
        &self,
        request: Request<v1::CompactArchivedHistoryRequest>,
    ) -> Result<Response<v1::Compaction>, Status> {
        let call = Call::of(&request)?;
        let compaction = self.archived_compaction(&call, request.get_ref()).await;
        let compaction = compaction.map_err(|error| error.into_status(&call.request_id))?;

        let before = self.core.handle.view();
        let command = |_| Ok(CompactArchivedHistory { compaction }.into());
        let mut response: Response<v1::Compaction> = self.core.mutate(request, command).await?;

        let oldest = Revision(response.get_ref().oldest_revision);
        response.get_mut().history_loss = self.history_loss(&call, before, RetainedHistory::From(oldest)).await;
        Ok(response)
    }

    async fn archived_compaction(
        &self,
        call: &Call,
        request: &v1::CompactArchivedHistoryRequest,
    ) -> Result<CompactHistory, Error> {
        let view = self.core.read_active(call.deadline).await?;
        let mesh = self.core.mesh().clone();
        let archived = Revision(request.revision);
        let hash = request.hash.clone();

        let read = move |_: &ReadCancellation| plan_compaction(&view, mesh, archived, &hash);
        self.core.history.read(&call.request_id, call.deadline, read).await
    }
}

/// Returns the compaction that an archive allows, whose newest record has the revision `archived` and this hash.
fn plan_compaction(view: &View, mesh: MeshId, archived: Revision, hash: &str) -> Result<CompactHistory, Error> {
    let state = &view.state().mesh;

    // An archive that ends below the floor releases nothing, so it needs no check.
    let is_known = view.unit(archived)?.is_some_and(|unit| unit.chain.to_string() == hash);
    if !is_known && archived >= state.floor() {
        let why = format!("cannot compact: the mesh has no revision {archived} with this hash");
        return Err(Error::invalid("hash", why).hint("bring the archive up to date with `mesh audit archive`"));
    }

    let to = oldest_kept_beside_archive(state, archived, |since_ms| view.first_since(since_ms))?;
    let to_mesh_time_ms = view.unit(to)?.map_or(0, |unit| unit.unit.stamp.mesh_time_ms);
    Ok(CompactHistory {
        mesh,
        to,
        to_mesh_time_ms,
    })
}
