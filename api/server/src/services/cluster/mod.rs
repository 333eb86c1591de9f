//! `ClusterService`

mod alarms;
mod archived;
mod changes;
mod cluster_trail;
mod levels;
mod members;
pub(super) mod node;
pub(super) mod peer_counts;
pub(super) mod quorum_loss;

use std::time::Duration;

use proto::v1::{self, cluster_service_server::ClusterService};
use raft::{Role, Status as RaftStatus, View, status::Member};
use statemachine::{
    MeshState,
    presence::Census,
    record::{Health, PeerStatus, ShardStatus},
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{Api, ServiceRequest};
use crate::{
    auth::rights::Reach,
    error::endpoint,
    ports::CertificateExpiry,
    wire::{convert, headers},
};

/// A member that has not responded to its leader for this long counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// The time limit for asking this cluster's leader about the other regions.
const REGIONS_TIMEOUT: Duration = Duration::from_millis(300);

#[tonic::async_trait]
impl ClusterService for Api {
    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> Result<Response<v1::Status>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetStatusRequest>| {
            self.await_observations(rpc.call.deadline).await;
            let mut response = self.unassessed_status();
            let reach = rpc.call.reach();
            if reach.is_limited() {
                count_within(response.get_mut(), &self.core.handle.view().state().mesh, &reach);
            }
            let deadline = rpc.call.deadline.min(Instant::now() + REGIONS_TIMEOUT);
            let regions = match knows_regions(response.get_ref()) {
                true => Some(self.core.replication.status(deadline).await),
                false => None,
            };
            self.assess(response.get_mut(), regions.as_ref(), &reach);
            self.announce_end_of_leases(response.get_mut());
            if headers::consistency(&rpc.headers)? == raft::Consistency::Linearizable {
                self.warn_of_absent_leader(response.get_mut());
            }
            Ok(response)
        })
        .await
    }

    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::ListMembersRequest>| {
            let view = self.view(&rpc).await?;
            Ok(self.members(&view))
        })
        .await
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        self.serve_rpc(request, |rpc| self.remove(rpc)).await
    }

    async fn invite_member(
        &self,
        request: Request<v1::InviteMemberRequest>,
    ) -> Result<Response<v1::Invitation>, Status> {
        self.serve_rpc(request, |rpc| self.invite(rpc)).await
    }

    async fn add_member(
        &self,
        request: Request<v1::AddMemberRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        self.serve_rpc(request, |rpc| self.add(rpc)).await
    }

    async fn promote_member(
        &self,
        request: Request<v1::PromoteMemberRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        self.serve_rpc(request, |rpc| self.promote(rpc)).await
    }

    async fn list_alarms(
        &self,
        request: Request<v1::ListAlarmsRequest>,
    ) -> Result<Response<v1::ListAlarmsResponse>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::ListAlarmsRequest>| {
            Ok(self.alarms_response(&self.view(&rpc).await?))
        })
        .await
    }

    async fn disarm_alarm(
        &self,
        request: Request<v1::DisarmAlarmRequest>,
    ) -> Result<Response<v1::ListAlarmsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.disarm(rpc)).await
    }

    async fn get_history(&self, request: Request<v1::GetHistoryRequest>) -> Result<Response<v1::History>, Status> {
        self.serve_rpc(request, |rpc| self.history(rpc)).await
    }

    async fn compact_history(
        &self,
        request: Request<v1::CompactHistoryRequest>,
    ) -> Result<Response<v1::Compaction>, Status> {
        self.compact(request).await
    }

    async fn compact_archived_history(
        &self,
        request: Request<v1::CompactArchivedHistoryRequest>,
    ) -> Result<Response<v1::Compaction>, Status> {
        self.compact_archived(request).await
    }

    async fn get_upgrade(&self, request: Request<v1::GetUpgradeRequest>) -> Result<Response<v1::Upgrade>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetUpgradeRequest>| {
            Ok(self.upgrade_response(&self.view(&rpc).await?))
        })
        .await
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Result<Response<v1::FeatureLevel>, Status> {
        self.finalize(request).await
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::Status>, Status> {
        self.serve_rpc(request, |rpc| self.transfer(rpc)).await
    }
}

impl Api {
    pub(super) fn members(&self, view: &View) -> Response<v1::ListMembersResponse> {
        let status = self.core.handle.status();
        let response = v1::ListMembersResponse {
            items: nodes(&status, view),
            removed: view.state().cluster.removed().map(|node| node.0).collect(),
            change: status.change.map(|change| v1::VoterChange {
                from: change.from.into_iter().collect(),
                to: change.to.into_iter().collect(),
            }),
        };
        self.respond_at(view.position().revision, response)
    }

    /// Returns the cluster's status as this node sees it. Needs no quorum, and calls no other node.
    pub(super) fn status(&self) -> Response<v1::Status> {
        let mut response = self.unassessed_status();
        let regions = knows_regions(response.get_ref()) && self.core.is_leader();
        let regions = regions.then(|| self.core.replication.local_status());
        self.assess(response.get_mut(), regions.as_ref(), &Reach::MESH);
        response
    }

    /// Returns the status without its findings.
    fn unassessed_status(&self) -> Response<v1::Status> {
        let status = self.core.handle.status();
        let view = self.core.handle.view();
        let mesh = &view.state().mesh;
        let peers = self.peer_counts.get(mesh).by_status;
        let census = self.census(mesh);
        let expiry = self.core.facts.nearest_certificate_expiry();
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let (unhealthy_reason, unhealthy_hint) = match status.trouble.as_ref().or(status.stall.as_ref()) {
            Some(trouble) => (trouble.detail(), trouble.hint.clone()),
            None if !status.initialized => uninitialized_reason(&status),
            None => Default::default(),
        };
        let response = v1::Status {
            mesh: self.core.mesh().to_string(),
            cluster: self.core.cluster.to_string(),
            answered_by: status.node.0,
            quorum: status.quorum.ok && status.stall.is_none(),
            leader: current_leader(&status).map(|leader| v1::status::Leader {
                id: leader.node.0,
                api: endpoint(&leader.api),
            }),
            term: status.term,
            revision: mesh.position().revision.0,
            epoch: mesh.epoch().0,
            timeline: mesh.position().timeline.to_string(),
            version_vector: convert::version_vector(mesh),
            nodes: nodes(&status, &view),
            alarms: self.alarms(&view, &census),
            peers: Some(v1::status::PeersByStatus {
                active: peers.active,
                cordoned: peers.cordoned,
                draining: peers.draining,
                drained: peers.drained,
            }),
            operations_running: u32::try_from(mesh.running_operation_count()).unwrap_or(u32::MAX),
            digest: mesh.digest().to_string(),
            feature_level: mesh.mesh().map_or(0, |mesh| mesh.feature_level),
            node_version: self.core.facts.version(),
            voters_reachable: count(status.quorum.reachable),
            voters_needed: count(status.quorum.needed),
            oldest_revision: mesh.floor().0,
            certificate_expires_at: expiry
                .as_ref()
                .map(|expiry| convert::time(expiry.not_after_s.saturating_mul(1_000))),
            warnings: warnings(&status, expiry.as_ref())
                .into_iter()
                .chain(self.core.facts.warnings())
                .collect(),
            peers_by_health: Some(v1::status::PeersByHealth {
                unknown: saturating_u32(census.unknown),
                alive: saturating_u32(census.alive),
                suspect: saturating_u32(census.suspect),
                dead: saturating_u32(census.dead),
                stopped: count(self.peer_counts.get(mesh).stopped),
            }),
            shards: Some(count_shards(mesh, &census)),
            unhealthy_reason,
            unhealthy_hint,
            role: self.role_name(&view).to_owned(),
            active_cluster: self.core.routing().map(|table| table.active).unwrap_or_default(),
            ..v1::Status::default()
        };
        self.respond_at(mesh.position().revision, response)
    }

    /// Returns the cluster's role, or an empty string if the mesh has one cluster.
    fn role_name(&self, view: &View) -> &'static str {
        match self.core.has_topology() || self.core.is_standby() {
            true => view.state().role().as_str(),
            false => "",
        }
    }
}

/// Returns true if the mesh has several clusters, and this one has a leader that is in contact with them.
fn knows_regions(status: &v1::Status) -> bool {
    !status.role.is_empty() && status.quorum
}

/// Counts shards by status, and those that may be unserved.
fn count_shards(mesh: &MeshState, census: &Census) -> v1::status::ShardsByStatus {
    let count = |status| saturating_u32(mesh.shard_count_by_status(status));
    v1::status::ShardsByStatus {
        active: count(ShardStatus::Active),
        moving: count(ShardStatus::Moving),
        paused: count(ShardStatus::Paused),
        disabled: count(ShardStatus::Disabled),
        unowned: saturating_u32(mesh.unowned_count()),
        owned_by_silent: saturating_u32(census.shards_of_silent),
        ..v1::status::ShardsByStatus::default()
    }
}

/// Replaces the counts of peers, shards and operations by those of the records within reach.
fn count_within(status: &mut v1::Status, mesh: &MeshState, reach: &Reach) {
    let by_status = status.peers.insert(v1::status::PeersByStatus::default());
    let by_health = status.peers_by_health.insert(v1::status::PeersByHealth::default());
    for peer in mesh.peers_after(None).filter(|peer| reach.has_peer(peer)) {
        *match peer.status {
            PeerStatus::Active => &mut by_status.active,
            PeerStatus::Cordoned => &mut by_status.cordoned,
            PeerStatus::Draining => &mut by_status.draining,
            PeerStatus::Drained => &mut by_status.drained,
        } += 1;
        *match peer.health {
            Health::Unknown => &mut by_health.unknown,
            Health::Alive => &mut by_health.alive,
            Health::Suspect => &mut by_health.suspect,
            Health::Dead => &mut by_health.dead,
        } += 1;
        by_health.stopped += u32::from(peer.is_stopped());
    }
    let uses_heartbeats = mesh.peers_after(None).any(|peer| peer.health != Health::Unknown);
    let shards = status.shards.insert(v1::status::ShardsByStatus::default());
    let namespaces = mesh.namespaces_after(None).filter(|one| reach.has_namespace(one));
    for shard in namespaces.flat_map(|namespace| mesh.shards_of(&namespace.id)) {
        *match shard.status {
            ShardStatus::Active => &mut shards.active,
            ShardStatus::Moving => &mut shards.moving,
            ShardStatus::Paused => &mut shards.paused,
            ShardStatus::Disabled => &mut shards.disabled,
        } += 1;
        let owner = shard.owner.as_ref().and_then(|id| mesh.peer(id));
        shards.unowned += u32::from(owner.is_none());
        shards.owned_by_silent += u32::from(uses_heartbeats && owner.is_some_and(|peer| peer.health != Health::Alive));
    }
    let running = mesh.running_operations().filter(|one| reach.has_operation(mesh, one));
    status.operations_running = saturating_u32(running.count() as u64);
}

fn saturating_u32(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Returns the problems known to this node that need an operator's attention.
fn warnings(status: &RaftStatus, expiry: Option<&CertificateExpiry>) -> Vec<String> {
    let recovering = status.recovering.then(|| {
        let node = status.node;
        let arrived = status.snapshot_received_bytes.map_or_else(String::new, |bytes| {
            format!("; {} MiB of a snapshot have arrived", bytes >> 20)
        });
        let state = match status.is_read_only() {
            true => "is not ready",
            false => "has no vote",
        };
        format!("node {node} {state} yet: its log is new, and it must first receive all acknowledged entries{arrived}")
    });
    let unannounced = (!status.start_recorded).then(|| {
        let node = status.node;
        format!("node {node} has just started: its cluster does not know of this start yet")
    });
    recovering
        .into_iter()
        .chain(unannounced)
        .chain(expiry.and_then(|expiry| expiry.warning.clone()))
        .collect()
}

/// Returns the reason and hint for a node that has no membership, and so cannot report its cluster's status.
fn uninitialized_reason(status: &RaftStatus) -> (String, String) {
    let node = status.node;
    match &status.leader {
        Some(leader) => (
            format!("node {node} holds no data yet: node {} is rebuilding it", leader.node),
            format!("wait for the rebuild to finish, and do not restart node {node}"),
        ),
        None => (
            format!("node {node} holds no data, and no leader has reached it"),
            format!("start the other nodes of its cluster; the log of node {node} says what it waits for"),
        ),
    }
}

/// Returns the leader, unless this node has lost contact with it. Raft remembers a dead leader until another is elected.
fn current_leader(status: &RaftStatus) -> Option<&raft::Leader> {
    // A follower reports its own contacts, and so one with itself, only while it hears no leader.
    let probes_members = |member: &Member| member.node == status.node && member.last_contact.is_some();
    if !status.is_leader() && !status.quorum.ok && status.members.iter().any(probes_members) {
        return None;
    }
    status.leader.as_ref()
}

fn nodes(status: &RaftStatus, view: &View) -> Vec<v1::Node> {
    let all = status.members.iter().map(|member| {
        let facts = view.state().cluster.node(member.node);
        v1::Node {
            version: facts.map(|facts| facts.version.clone()).unwrap_or_default(),
            feature_level: facts.map_or(0, |facts| facts.feature_level),
            ..node(status, member)
        }
    });
    all.collect()
}

fn node(status: &RaftStatus, member: &Member) -> v1::Node {
    use v1::node::Role as NodeRole;
    let is_leader = current_leader(status).is_some_and(|leader| leader.node == member.node);
    // Without a leader, each node reports which members it can reach.
    let knows_contact = status.is_leader() || !status.quorum.ok;
    let is_unreachable = knows_contact && !is_leader && member.last_contact.is_none_or(|ago| ago > UNREACHABLE_AFTER);
    let role = if is_leader {
        NodeRole::Leader
    } else if is_unreachable {
        NodeRole::Unreachable
    } else if member.node == status.node && status.role == Role::Candidate {
        NodeRole::Candidate
    } else if member.voter {
        NodeRole::Follower
    } else {
        NodeRole::Learner
    };
    v1::Node {
        id: member.node.0,
        api: endpoint(&member.api),
        raft: member.raft.clone(),
        voter: member.voter,
        read_only: member.read_only,
        role: role.into(),
        lag_entries: member.lag_entries,
        last_contact_ms: member
            .last_contact
            .map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        rebuild: member.rebuild.map(|rebuild| v1::node::Rebuild {
            sent_bytes: rebuild.sent_bytes,
            total_bytes: rebuild.total_bytes,
            installed: rebuild.installed,
        }),
        ..v1::Node::default()
    }
}
