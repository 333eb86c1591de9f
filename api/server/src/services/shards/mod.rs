//! `ShardService`

mod diff;
mod history;
mod list;
mod pages;
mod resize;
mod simulate;

pub(super) use history::mover;
pub(super) use pages::PageCache;

use http::HeaderMap;
use proto::{
    codes::Code,
    methods::Scope,
    v1::{self, shard_service_server::ShardService},
};
use raft::{Consistency, View};
use serving::Judge;
use statemachine::{
    EndMoveStep, Epoch, HoldAction, HoldShard, MeshState, MoveShard, NamespaceId, PeerId, Record, Revision, StepEnd,
    record::{FencingToken, Kind, MoveStep, Namespace, Shard, ShardId},
    strategy,
};
use tonic::{Request, Response, Status};

use super::{
    Api, ServiceRequest,
    namespaces::{namespace_id, require_namespace},
};
use crate::{
    Error,
    auth::rights::Reach,
    call::Call,
    read::{cursor, history::ReadCancellation},
    wire::{
        convert,
        headers::{self, SkipNotModified},
    },
};

fn shard_id(namespace: &str, index: u32) -> Result<ShardId, Error> {
    let namespace = namespace_id("namespace", namespace)?;
    Ok(ShardId { namespace, index })
}

/// Returns the error for a missing shard: its namespace does not exist, its number is not in use, or it is not
/// created yet.
fn missing_shard_error(mesh: &MeshState, id: &ShardId) -> Error {
    let namespace = match require_namespace(mesh, &id.namespace) {
        Ok(namespace) => namespace,
        Err(error) => return error,
    };
    if namespace.elastic.is_some() {
        let hint = format!(
            "splits and merges replace the shards of an elastic namespace; `mesh shards list --namespace {}` shows them",
            namespace.id
        );
        return Error::not_found("shard", &id.to_string()).hint(hint);
    }
    let (id, shards) = (id.to_string(), namespace.spec.shards);
    let limit = format!("0 to {}", shards.saturating_sub(1));
    let hint = format!(
        "namespace `{0}` is split into shards {limit}, and is {1}; `mesh shards list --namespace {0}` shows them",
        namespace.id,
        namespace.phase.as_str()
    );
    Error::not_found("shard", &id).measured(id, limit).hint(hint)
}

/// Returns the error for a key without a shard. Its namespace is being created or deleted.
fn unlocated_error(mesh: &MeshState, namespace: &Namespace, key: &str) -> Error {
    let (id, phase) = (&namespace.id, namespace.phase.as_str());
    if namespace.elastic.is_some() {
        return Error::new(
            Code::NotFound,
            format!("the key has no shard: namespace `{id}` is {phase}"),
        )
        .hint(format!("`mesh namespaces get {id}` shows its progress"));
    }
    let index = strategy::shard_of(key.as_bytes(), namespace.spec.shards);
    missing_shard_error(
        mesh,
        &ShardId {
            namespace: id.clone(),
            index,
        },
    )
}

/// Validates a requested revision. 0 means the newest.
///
/// # Errors
/// `compacted` for a revision that is too old. For one that is too new, `future` after a local read, because this node
/// may be behind. After a linearizable read it is `invalid_argument`, because a retry cannot help.
fn resolve_revision(view: &View, headers: &HeaderMap, field: &str, requested: u64) -> Result<Revision, Error> {
    let head = view.position().revision;
    let revision = if requested == 0 { head } else { Revision(requested) };
    if revision > head {
        return Err(match headers::consistency(headers)? {
            Consistency::Local => cursor::future_error(revision, head),
            Consistency::Linearizable => {
                let why = format!("revision {revision} has not happened; the newest is {head}");
                Error::invalid(field, why).with(|problem| problem.revision = head.0)
            }
        });
    }
    if revision < view.oldest() {
        return Err(raft::Error::Compacted { oldest: view.oldest() }.into());
    }
    Ok(revision)
}

#[tonic::async_trait]
impl ShardService for Api {
    async fn list_shards(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> Result<Response<v1::ListShardsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_shards_page(rpc)).await
    }

    async fn get_shard(&self, request: Request<v1::GetShardRequest>) -> Result<Response<v1::Shard>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetShardRequest>| {
            let v1::GetShardRequest {
                namespace,
                shard,
                at_revision,
            } = &rpc.message;
            let id = shard_id(namespace, *shard)?;
            let view = self.view(&rpc).await?;
            if *at_revision != 0 {
                let at = resolve_revision(&view, &rpc.headers, "atRevision", *at_revision)?;
                return self.shard_at(&rpc.call, view, id, at).await;
            }
            let mesh = &view.state().mesh;
            let shard = mesh.shard(&id).ok_or_else(|| missing_shard_error(mesh, &id))?;
            Ok(self.present_shard_response(mesh, shard))
        })
        .await
    }

    async fn locate_shard(&self, request: Request<v1::LocateShardRequest>) -> Result<Response<v1::Shard>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::LocateShardRequest>| {
            let v1::LocateShardRequest { namespace, key } = &rpc.message;
            let namespace = namespace_id("namespace", namespace)?;
            if key.is_empty() {
                return Err(Error::invalid("key", "a key is required"));
            }
            let view = self.view(&rpc).await?;
            let mesh = &view.state().mesh;
            let found = require_namespace(mesh, &namespace)?;
            self.core.check_namespace_access(&rpc.call, found)?;
            let shard = mesh.shard_at(found, strategy::key_hash(key.as_bytes()));
            let shard = shard.ok_or_else(|| unlocated_error(mesh, found, key))?;
            Ok(self.present_shard_response(mesh, shard))
        })
        .await
    }

    async fn list_shard_history(
        &self,
        request: Request<v1::ListShardHistoryRequest>,
    ) -> Result<Response<v1::ListShardHistoryResponse>, Status> {
        self.serve_rpc(request, |rpc| self.shard_history_page(rpc)).await
    }

    async fn diff_shards(
        &self,
        request: Request<v1::DiffShardsRequest>,
    ) -> Result<Response<v1::DiffShardsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.shards_diff(rpc)).await
    }

    async fn simulate_shards(
        &self,
        request: Request<v1::SimulateShardsRequest>,
    ) -> Result<Response<v1::SimulateShardsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.handle_simulation(rpc)).await
    }

    async fn move_shard(&self, request: Request<v1::MoveShardRequest>) -> Result<Response<v1::Shard>, Status> {
        let command = |message: v1::MoveShardRequest| {
            let to = PeerId::new(&message.to).map_err(|error| Error::invalid("to", error.to_string()))?;
            let id = shard_id(&message.namespace, message.shard)?;
            Ok(MoveShard { id, to }.into())
        };
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn cancel_move(&self, request: Request<v1::CancelMoveRequest>) -> Result<Response<v1::Shard>, Status> {
        let call = Call::of(&request)?;
        let message = request.get_ref();
        let cancel = self.cancel_command(&call, &message.namespace, message.shard).await;
        let cancel = cancel.map_err(|error| error.into_status(&call.request_id))?;
        let command = |_| Ok(cancel.into());
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn acknowledge_move(
        &self,
        request: Request<v1::AcknowledgeMoveRequest>,
    ) -> Result<Response<v1::Shard>, Status> {
        let call = Call::of(&request)?;
        let allowed = self.check_peer_of_namespace(&call, &request.get_ref().namespace).await;
        let command = |message: v1::AcknowledgeMoveRequest| {
            // Another process may have taken the name while the body was read.
            self.core
                .check_owns_peer_id(&call, &self.core.handle.view().state().mesh)?;
            let command = acknowledgement(&call, &message)?;
            allowed.map(|()| command.into())
        };
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn pause_shard(&self, request: Request<v1::PauseShardRequest>) -> Result<Response<v1::Shard>, Status> {
        let command =
            |message: v1::PauseShardRequest| hold_command(&message.namespace, message.shard, HoldAction::Pause);
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn resume_shard(&self, request: Request<v1::ResumeShardRequest>) -> Result<Response<v1::Shard>, Status> {
        let command =
            |message: v1::ResumeShardRequest| hold_command(&message.namespace, message.shard, HoldAction::Resume);
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn disable_shard(&self, request: Request<v1::DisableShardRequest>) -> Result<Response<v1::Shard>, Status> {
        let command =
            |message: v1::DisableShardRequest| hold_command(&message.namespace, message.shard, HoldAction::Disable);
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn enable_shard(&self, request: Request<v1::EnableShardRequest>) -> Result<Response<v1::Shard>, Status> {
        let command =
            |message: v1::EnableShardRequest| hold_command(&message.namespace, message.shard, HoldAction::Enable);
        self.core
            .mutate(request, command)
            .await
            .map(|shard| self.with_endpoints_and_epoch(shard))
    }

    async fn split_shard(
        &self,
        request: Request<v1::SplitShardRequest>,
    ) -> Result<Response<v1::ResizeShardsResponse>, Status> {
        self.serve_mutation(request, |context, message| self.split(context, message))
            .await
    }

    async fn merge_shards(
        &self,
        request: Request<v1::MergeShardsRequest>,
    ) -> Result<Response<v1::ResizeShardsResponse>, Status> {
        self.serve_mutation(request, |context, message| self.merge(context, message))
            .await
    }
}

fn hold_command(namespace: &str, index: u32, hold: HoldAction) -> Result<statemachine::Command, Error> {
    let id = shard_id(namespace, index)?;
    Ok(HoldShard { id, hold }.into())
}

/// Builds the command for a peer's acknowledgement of a move step.
fn acknowledgement(call: &Call, message: &v1::AcknowledgeMoveRequest) -> Result<EndMoveStep, Error> {
    let peer = call.principal.peer.clone().ok_or_else(|| {
        let held = format!("`{}` is not a peer", call.principal.subject);
        Error::scope_missing(Scope::Peer, &held)
    })?;
    let step = v1::shard::r#move::Step::try_from(message.step);
    let step = match step.map_err(|_| Error::invalid("step", "there is no such step"))? {
        v1::shard::r#move::Step::Preparing => MoveStep::Preparing,
        v1::shard::r#move::Step::Stopping => MoveStep::Stopping,
        v1::shard::r#move::Step::Unspecified => return Err(Error::invalid("step", "set `step` to the completed step")),
    };
    let token = message.token.as_ref();
    let token =
        token.ok_or_else(|| Error::invalid("token", "send the token that the shard had when the move began"))?;
    Ok(EndMoveStep {
        id: shard_id(&message.namespace, message.shard)?,
        begun: Revision(message.begun),
        step,
        end: match message.failed {
            true => StepEnd::Cancelled,
            false => StepEnd::Acknowledged,
        },
        by: Some((
            peer,
            FencingToken {
                mesh: Epoch(token.mesh_epoch),
                shard: token.shard_epoch,
            },
        )),
    })
}

impl Api {
    /// Refuses a peer that cannot hold shards of a namespace. Apply's rejection would take a revision, and name the peers
    /// and tokens of another service.
    async fn check_peer_of_namespace(&self, call: &Call, namespace: &str) -> Result<(), Error> {
        let (Some(caller), Ok(id)) = (&call.principal.peer, namespace_id("namespace", namespace)) else {
            // `acknowledgement` refuses these requests.
            return Ok(());
        };
        let is_allowed = |view: &View| -> Result<bool, Error> {
            let mesh = &view.state().mesh;
            let namespace = require_namespace(mesh, &id)?;
            Ok(mesh.peer(caller).is_some_and(|peer| namespace.allows_service_of(peer)))
        };
        // This node's state may lag, so only a current one justifies a refusal.
        if matches!(is_allowed(&self.core.handle.view()), Ok(true))
            || is_allowed(&self.core.read_active(call.deadline).await?)?
        {
            return Ok(());
        }
        let error = Error::scope_missing(
            Scope::Peer,
            &format!("peer {caller} cannot hold shards of namespace `{id}`"),
        )
        .hint("a peer acknowledges only moves in the namespaces of its own service");
        Err(self.core.deny(call, format!("namespace/{id}"), error))
    }

    /// Builds the command that cancels a shard's current move. If there is no move, it builds one that apply rejects,
    /// because only apply can recognise a retry.
    async fn cancel_command(&self, call: &Call, namespace: &str, index: u32) -> Result<EndMoveStep, Error> {
        let id = shard_id(namespace, index)?;
        let view = self.core.read_active(call.deadline).await?;
        let shard = view.state().mesh.shard(&id);
        let moving = shard.and_then(|shard| shard.moving.as_ref());
        Ok(EndMoveStep {
            begun: moving.map_or(Revision(0), |moving| moving.begun),
            step: moving.map_or(MoveStep::Preparing, |moving| moving.step),
            id,
            end: StepEnd::Cancelled,
            by: None,
        })
    }

    /// Returns a shard of the newest state, and tells whether it is served.
    fn present_shard_response(&self, mesh: &MeshState, shard: &Shard) -> Response<v1::Shard> {
        let mut response = self.shard_response(mesh, mesh.position().revision, shard, mesh.epoch());
        let live = self.core.presence.live();
        let mut judge = Judge::new(mesh, live.as_deref(), self.known_until_ms());
        let outage = judge.outage(shard);
        response.get_mut().serving = Some(convert::serving(outage.as_ref()));
        let observed = mesh.observations(&shard.id.namespace);
        if observed.is_some_and(|observed| observed.meta.changed.revision > shard.meta.changed.revision) {
            response.extensions_mut().insert(SkipNotModified);
        }
        response
    }

    /// Returns one shard with its token in `epoch`, and with its peers' endpoints in `current`.
    fn shard_response(
        &self,
        current: &MeshState,
        revision: Revision,
        shard: &Shard,
        epoch: Epoch,
    ) -> Response<v1::Shard> {
        let mut message = convert::shard_in_epoch(shard, epoch);
        convert::add_routing(&mut message, current);
        let mut response = self.respond_record(revision, shard.meta.etag(), message);
        let changed_since = |id| {
            let peer = current.peer(id);
            peer.is_none_or(|peer| peer.meta.changed.revision > shard.meta.changed.revision)
        };
        if shard.mesh_epoch != epoch || shard.owner.iter().chain(&shard.readers).any(changed_since) {
            // The ETag covers neither the mesh's epoch nor the endpoints, so the client's copy may be out of date.
            response.extensions_mut().insert(SkipNotModified);
        }
        response
    }

    /// Adds the current mesh epoch and the owner's endpoints to the response to a mutation.
    fn with_endpoints_and_epoch(&self, mut response: Response<v1::Shard>) -> Response<v1::Shard> {
        add_endpoints_and_epoch(response.get_mut(), &self.core.handle.view().state().mesh);
        response
    }

    /// Returns a shard as of a revision.
    async fn shard_at(&self, call: &Call, view: View, id: ShardId, at: Revision) -> Result<Response<v1::Shard>, Error> {
        let mesh = self.core.mesh().to_string();
        let read = {
            let (view, id) = (view.clone(), id.to_string());
            move |_: &ReadCancellation| {
                let shard = view.record_at(Kind::Shard, &id, at)?;
                Ok((shard, view.record_at(Kind::Mesh, &mesh, at)?))
            }
        };
        let found = self.core.history.read(&call.request_id, call.deadline, read).await?;
        let epoch = match &found.1 {
            Some(Record::Mesh(mesh)) => mesh.epoch(),
            _ => return Err(Error::internal("history has no record of the mesh")),
        };
        match &found.0 {
            Some(Record::Shard(shard)) if call.reach().has_shard(&view.state().mesh, shard) => {
                Ok(self.shard_response(&view.state().mesh, at, shard, epoch))
            }
            _ => Err(missing_at_error(&view, &id, at)),
        }
    }
}

/// Adds the routing fields and the mesh epoch of `current` to a shard that a mutation returns.
fn add_endpoints_and_epoch(shard: &mut v1::Shard, current: &MeshState) {
    convert::add_routing(shard, current);
    if let Some(token) = &mut shard.token {
        token.mesh_epoch = token.mesh_epoch.max(current.epoch().0);
    }
}

/// Returns the error for a shard that did not exist at a revision, even if it does now.
fn missing_at_error(view: &View, id: &ShardId, at: Revision) -> Error {
    match view.state().mesh.shard(id) {
        Some(_) => {
            let hint = format!("`mesh shards history {id}` shows when it was created");
            Error::not_found("shard", &id.to_string())
                .hint(hint)
                .with(|problem| problem.detail = format!("at revision {at} there was no shard `{id}`"))
        }
        None => missing_shard_error(&view.state().mesh, id),
    }
}

/// Returns the requested namespace, or all that are within reach.
fn selected_namespaces(mesh: &MeshState, reach: &Reach, namespace: Option<&NamespaceId>) -> Vec<NamespaceId> {
    match namespace {
        Some(id) => vec![id.clone()],
        None => mesh
            .namespaces_after(None)
            .filter(|namespace| reach.has_namespace(namespace))
            .map(|namespace| namespace.id.clone())
            .collect(),
    }
}

/// Returns the changes that fit into one message, and true if some were dropped.
fn truncate_changes(changes: Vec<v1::ShardChange>) -> (Vec<v1::ShardChange>, bool) {
    let mut bytes = 0;
    let fits = changes.iter().take_while(|change| {
        // Allows 4 bytes for each item's key and length.
        bytes += prost::Message::encoded_len(*change) + 4;
        bytes <= crate::read::paging::PAGE_BYTES_MAX
    });
    let count = fits.count();
    let truncated = count < changes.len();
    let mut changes = changes;
    changes.truncate(count);
    (changes, truncated)
}
