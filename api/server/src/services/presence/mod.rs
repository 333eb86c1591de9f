//! `PresenceService`

mod failed_keys;
pub(super) mod failures;
mod heat;
mod hottest;
mod load_split;
mod obstacles;
mod outdated;
mod ranges;
mod requests;
pub(super) mod rollback;
mod shard_loads;
pub(super) mod stream;

use std::collections::BTreeMap;

use proto::v1::{self, presence_service_server::PresenceService};
use statemachine::{
    ClusterId, MeshState, PeerId, Revision,
    presence::{
        Condition, HeartbeatState, MassSilence, RangeLoad, ReplicatedHealth, Report, SUCCESSOR_INTERVAL_MS,
        TELEMETRY_MAX, TELEMETRY_NAME_BYTES_MAX, Terms,
    },
    record::{Health, Peer, Topology},
};
use tonic::{Request, Response, Status};

use self::{outdated::PeerView, rollback::HistoryMark};
use super::{Api, ServiceRequest};
use crate::{
    Error,
    call::Call,
    read::{cursor::Filter, paging::Page},
    telemetry::metrics::HeartbeatLabels,
    wire::{convert, headers},
};

/// Maximum value that a peer may report: the largest integer that JSON holds exactly.
const FIGURE_MAX: u64 = (1 << 53) - 1;

#[tonic::async_trait]
impl PresenceService for Api {
    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        self.serve_rpc(request, |rpc| self.handle_heartbeat(rpc)).await
    }

    async fn report_requests(
        &self,
        request: Request<v1::ReportRequestsRequest>,
    ) -> Result<Response<v1::ReportRequestsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.record_proxy_requests(rpc)).await
    }

    async fn list_presence(
        &self,
        request: Request<v1::ListPresenceRequest>,
    ) -> Result<Response<v1::ListPresenceResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_presence_page(rpc)).await
    }

    async fn list_shard_loads(
        &self,
        request: Request<v1::ListShardLoadsRequest>,
    ) -> Result<Response<v1::ListShardLoadsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.shard_loads_page(rpc)).await
    }

    async fn get_shard_heat(
        &self,
        request: Request<v1::GetShardHeatRequest>,
    ) -> Result<Response<v1::GetShardHeatResponse>, Status> {
        self.serve_rpc(request, |rpc| self.shard_heat(rpc)).await
    }
}

impl Api {
    async fn handle_heartbeat(
        &self,
        rpc: ServiceRequest<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Error> {
        headers::reject_dry_run(&rpc.headers)?;
        let response = self.beat(&rpc.call, rpc.message).await?;
        Ok(self.respond_at(Revision(response.view_revision), response))
    }

    async fn beat(&self, call: &Call, mut request: v1::HeartbeatRequest) -> Result<v1::HeartbeatResponse, Error> {
        let handle = &self.core.handle;
        // Taken first: the lease starts before this time, and leadership must be confirmed after it.
        let received_ms = handle.mesh_time_ms()?;
        let id = self.core.calling_peer(call, &request.id)?;
        let mark = std::mem::take(&mut request.history_mark);
        let mut report = parse_report(request)?;
        let view = handle.confirm_active(call.deadline).await??;
        let mesh = &view.state().mesh;
        // Another process may have taken the name since the request was authenticated.
        self.core.check_owns_peer_id(call, mesh)?;
        let peer = mesh.peer(&id).ok_or_else(|| {
            Error::not_found("peer", id.as_str())
                .hint("an operator must register the peer first: `mesh peers register`")
        })?;
        let hottest_not_owned = hottest::remove_not_owned(&mut report.hottest, mesh, &id);
        report.range_loads = RangeLoad::keep_valid(report.range_loads.into_iter(), mesh, &id);
        let handing_over = report.condition == Condition::HandingOver;
        let shares_history = self.check_history(mesh, peer, (report.seen_revision, &mark), received_ms)?;
        let peer_view = match shares_history {
            true => self.peer_view(call, &view, peer, report.seen_revision).await?,
            false => PeerView::OtherHistory,
        };
        let unchanged_until = self.watches.unchanged_until(&id, report.seen_revision, view.position());
        let ([lease_ms, keeping_ms], next_ms) = self.grant_lease(mesh, peer, peer_view, received_ms, report)?;
        Ok(v1::HeartbeatResponse {
            lease: Some(convert::duration(match statemachine::is_planted("keep-in-old-field") {
                true => lease_ms + keeping_ms,
                false => lease_ms,
            })),
            keeping_lease: (keeping_ms > 0).then(|| convert::duration(keeping_ms)),
            view_revision: view.position().revision.0,
            next: Some(convert::duration(next_ms)),
            health: health(peer.health).into(),
            epoch: mesh.epoch().0,
            hand_over_ended: handing_over && self.hand_over_ended(mesh, &id),
            hottest_not_owned,
            unchanged_until: unchanged_until.map_or(0, |revision| revision.0),
            // A peer that is ahead keeps its mark, and shows it to the next leader too.
            history_mark: match shares_history {
                true => HistoryMark::of(mesh).encode(),
                false => Vec::new(),
            },
        })
    }

    /// Records a heartbeat. Returns the lease, the keeping lease and the delay until the next heartbeat, in ms.
    fn grant_lease(
        &self,
        mesh: &MeshState,
        peer: &Peer,
        peer_view: PeerView,
        received_ms: u64,
        report: Report,
    ) -> Result<([u64; 2], u64), Error> {
        let count = |lease| {
            self.core
                .metrics
                .heartbeats
                .get_or_create(&HeartbeatLabels { lease })
                .inc()
        };
        if let PeerView::OutdatedSince(since_ms) = peer_view
            && let terms = Terms::of_peer(mesh, peer)
            && received_ms.saturating_sub(since_ms) >= terms.lease_ms
        {
            // The peer cannot serve, so it counts as silent. Its shards move once it is declared dead.
            count("outdated_view");
            return Ok(([0, 0], terms.heartbeat_interval_ms()));
        }
        let beat = self
            .core
            .presence
            .beat(&peer.id, ReplicatedHealth::of(peer), received_ms, report);
        let beat = beat.ok_or_else(not_tracking)?;
        let since_ms = match peer_view {
            PeerView::OtherHistory => {
                count("none");
                return Ok(([0, 0], beat.next_ms));
            }
            PeerView::Current => None,
            PeerView::OutdatedSince(since_ms) => Some(since_ms),
            // Its lease lapses once. The next one is then valid only for a view at `view_revision`.
            PeerView::Unreported => {
                mesh.first_unilateral_loss_since(&peer.id, received_ms.saturating_sub(beat.longest_expiry_ms))
            }
        };
        let used_ms = since_ms.map_or(0, |since_ms| received_ms.saturating_sub(since_ms));
        let [lease_ms, keeping_ms] = [beat.lease_ms, beat.keeping_ms].map(|ms| ms.saturating_sub(used_ms));
        count(if lease_ms > 0 { "renewed" } else { "none" });
        // Inherited shards are unserved until the successor is alive.
        let is_successor = peer.is_starting() && mesh.owned_count(&peer.id) > 0;
        Ok((
            [lease_ms, keeping_ms],
            beat.next_ms
                .min(if is_successor { SUCCESSOR_INTERVAL_MS } else { u64::MAX }),
        ))
    }

    /// Returns true if no shard is moving to the peer, and none can move away from it.
    fn hand_over_ended(&self, mesh: &MeshState, peer: &PeerId) -> bool {
        let loads = self.core.rebalancer.loads().smoothed;
        mesh.incoming_count(peer) == 0
            && (mesh.owned_count(peer) == 0 || self.core.presence.hand_over_is_stuck(mesh, &loads, peer))
    }

    async fn list_presence_page(
        &self,
        rpc: ServiceRequest<v1::ListPresenceRequest>,
    ) -> Result<Response<v1::ListPresenceResponse>, Error> {
        let v1::ListPresenceRequest {
            limit,
            cursor,
            health,
            service,
        } = &rpc.message;
        let wanted = parse_health_filter(*health)?;
        let reach = self.reach_of_list(&rpc.call, service)?;
        let filter = Filter::new("ListPresence", &[&health.to_string()]).within(&reach);
        let now_ms = self.core.handle.mesh_time_ms()?;
        let view = self.core.handle.confirm_active(rpc.call.deadline).await??;
        let page = Page::begin(&self.core.pager, view, *limit, cursor, filter)?;
        let after = page.after.as_deref().map(PeerId::new).transpose();
        let after = after.map_err(|error| Error::invalid("cursor", error.to_string()))?;
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let matching = mesh
            .peers_after(after.as_ref())
            .filter(|peer| wanted.is_none_or(|health| peer.health == health) && reach.has_peer(peer));
        let peers: Vec<&Peer> = matching
            .map(|peer| &**peer)
            .take(page.limit.saturating_add(1))
            .collect();
        let ids: Vec<PeerId> = peers.iter().map(|peer| peer.id.clone()).collect();
        let heartbeats = self.core.presence.heard(&ids);
        let wall_ms = self.core.clock.wall_ms();
        let to_wall_ms = |heartbeat: &HeartbeatState| wall_ms.saturating_sub(now_ms.saturating_sub(heartbeat.last_ms));
        let messages = peers
            .iter()
            .zip(&heartbeats)
            .map(|(peer, heartbeat)| presence(&mesh, peer, heartbeat.as_ref(), heartbeat.as_ref().map(to_wall_ms)));
        let (items, next_cursor) = page.fill(&self.core.pager, Some(&mesh), messages, |last| last.peer.clone());
        let response = v1::ListPresenceResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(&mesh),
            held_back: self
                .core
                .presence
                .mass_silence()
                .map_or_else(String::new, describe_mass_silence),
        };
        Ok(self.respond_at(page.revision(), response))
    }
}

fn not_tracking() -> Error {
    raft::Error::unavailable("this node has just become the leader and does not accept heartbeats yet").into()
}

fn cluster_ids(field: &str, given: &[String]) -> Result<Vec<ClusterId>, Error> {
    if given.len() > Topology::CLUSTERS_MAX {
        return Err(Error::invalid(
            field,
            format!("a mesh has at most {} clusters", Topology::CLUSTERS_MAX),
        ));
    }
    let ids = given
        .iter()
        .map(|id| ClusterId::new(id).map_err(|error| Error::invalid(field, error.to_string())));
    ids.collect()
}

/// Validates a heartbeat and converts it to a report.
fn parse_report(message: v1::HeartbeatRequest) -> Result<Report, Error> {
    let v1::HeartbeatRequest {
        id: _,
        condition,
        capacity,
        load,
        telemetry,
        seen_revision,
        hottest,
        reachable_clusters,
        unreachable_clusters,
        failures,
        range_loads,
        history_mark: _,
        requests,
        obstacles,
        lease_epoch,
        stuck_map,
        seen_epoch,
        failed_keys,
    } = message;
    let hottest = hottest::parse(&hottest)?;
    let condition = match v1::presence::Condition::try_from(condition) {
        Ok(v1::presence::Condition::Unspecified | v1::presence::Condition::Ready) => Condition::Ready,
        Ok(v1::presence::Condition::Busy) => Condition::Busy,
        Ok(v1::presence::Condition::Leaving) => Condition::Leaving,
        Ok(v1::presence::Condition::HandingOver) => Condition::HandingOver,
        Err(_) => return Err(Error::invalid("condition", "there is no such condition")),
    };
    if telemetry.len() > TELEMETRY_MAX {
        let why = format!("{} figures are over the limit of {TELEMETRY_MAX}", telemetry.len());
        return Err(Error::invalid("telemetry", why));
    }
    let is_valid_name =
        |name: &String| (1..=TELEMETRY_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
    if !telemetry.keys().all(is_valid_name) {
        let why = format!("a figure's name has 1 to {TELEMETRY_NAME_BYTES_MAX} bytes, and no control characters");
        return Err(Error::invalid("telemetry", why));
    }
    let figures = [("capacity", capacity), ("load", load), ("seenRevision", seen_revision)];
    let figures = figures
        .into_iter()
        .chain(telemetry.values().map(|value| ("telemetry", *value)))
        .chain(hottest.iter().map(|hot| ("hottest", hot.load)));
    for (field, value) in figures {
        if value > FIGURE_MAX {
            return Err(
                Error::invalid(field, format!("{value} is over the limit of {FIGURE_MAX}"))
                    .hint("report the figure in a coarser unit"),
            );
        }
    }
    Ok(Report {
        reachable_clusters: cluster_ids("reachableClusters", &reachable_clusters)?,
        unreachable_clusters: cluster_ids("unreachableClusters", &unreachable_clusters)?,
        condition,
        capacity,
        load,
        telemetry: telemetry.into_iter().collect::<BTreeMap<_, _>>(),
        seen_revision: Revision(seen_revision),
        seen_epoch,
        lease_epoch,
        hottest,
        failures: failures::parse(failures),
        range_loads: ranges::parse(&range_loads),
        requests: requests.map(requests::parse),
        obstacles: obstacles::parse(&obstacles),
        stuck_map: failures::printable(&stuck_map),
        failed_keys: failed_keys::parse(&failed_keys),
    })
}

fn parse_health_filter(health: i32) -> Result<Option<Health>, Error> {
    match v1::peer::Health::try_from(health) {
        Ok(v1::peer::Health::Unspecified) => Ok(None),
        Ok(v1::peer::Health::Unknown) => Ok(Some(Health::Unknown)),
        Ok(v1::peer::Health::Alive) => Ok(Some(Health::Alive)),
        Ok(v1::peer::Health::Suspect) => Ok(Some(Health::Suspect)),
        Ok(v1::peer::Health::Dead) => Ok(Some(Health::Dead)),
        Err(_) => Err(Error::invalid("health", "there is no such health")),
    }
}

fn health(health: Health) -> v1::peer::Health {
    match health {
        Health::Unknown => v1::peer::Health::Unknown,
        Health::Alive => v1::peer::Health::Alive,
        Health::Suspect => v1::peer::Health::Suspect,
        Health::Dead => v1::peer::Health::Dead,
    }
}

fn presence(
    mesh: &MeshState,
    peer: &Peer,
    heartbeat: Option<&HeartbeatState>,
    heartbeat_wall_ms: Option<u64>,
) -> v1::Presence {
    let report = heartbeat.map(|heartbeat| &heartbeat.report);
    let condition = report.map(|report| match report.condition {
        Condition::Ready => v1::presence::Condition::Ready,
        Condition::Busy => v1::presence::Condition::Busy,
        Condition::Leaving => v1::presence::Condition::Leaving,
        Condition::HandingOver => v1::presence::Condition::HandingOver,
    });
    let figure = |field: fn(&Report) -> u64| report.map_or(0, field);
    v1::Presence {
        peer: peer.id.to_string(),
        stopped: peer.is_stopped(),
        health: health(peer.health).into(),
        condition: condition.unwrap_or_default().into(),
        heard_at: heartbeat_wall_ms.map(convert::time),
        capacity: figure(|report| report.capacity),
        load: figure(|report| report.load),
        telemetry: report
            .map(|report| report.telemetry.clone())
            .unwrap_or_default()
            .into_iter()
            .collect(),
        seen_revision: figure(|report| report.seen_revision.0),
        hottest: report.map_or_else(Vec::new, |report| hottest::to_messages(&report.hottest, mesh, &peer.id)),
        shards: u32::try_from(mesh.owned_count(&peer.id)).unwrap_or(u32::MAX),
    }
}

/// Describes in one line why peers are not declared dead.
pub(super) fn describe_mass_silence(silence: MassSilence) -> String {
    let MassSilence { silent, total } = silence;
    format!(
        "{silent} of {total} peers are silent at once, more than `presence.silent_percent` allows for their service: it may be the \
         network, so their shards wait"
    )
}
