//! Watches: streams of changes from any position.
//!
//! One [`Hub`] follows the node's history. Watches of one filter share a [`feed::Feed`], which encodes every message
//! once. A revision visits only the feeds whose [`topic::Topic`] it names.
//!
//! Each watch ([`watcher::Watcher`]) holds only its position. A watch that falls behind its feed reads from
//! history until it catches up. So a watch either continues without a gap or ends with an error.

mod confinement;
mod contact;
mod endpoints;
mod existence;
mod feed;
mod feeds;
mod filter;
mod frames;
mod hub;
mod pacer;
mod replay;
mod request;
mod snapshot;
#[cfg(test)]
mod tests;
mod topic;
mod watcher;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, Response, header};
use proto::{codes::Code, v1::watch_message::Begun};
use raft::{Consistency, View};
use statemachine::{
    MeshState, PeerId, Position, Revision, TimelineId, is_planted,
    presence::Terms,
    record::{Health, Kind, Peer},
};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use self::{
    confinement::ConfinedTarget,
    contact::Contact,
    existence::RequiredRecords,
    filter::{WatchFilter, WatchOptions},
    snapshot::Snapshot,
    watcher::{Subscriber, WatchStart, Watcher},
};
pub(crate) use self::{frames::Wire, hub::Hub};
use crate::{
    Error,
    auth::Proof,
    call::Call,
    core::Core,
    limits::permits::{Permit, PermitHolder},
    read::{
        cursor::{self, Cursor},
        filter::ShardRange,
    },
    rest,
    telemetry::metrics::{GaugeGuard, WatchLabels},
    wire::{convert, headers},
};

/// Default interval between progress messages.
const PROGRESS_DEFAULT: Duration = Duration::from_secs(1);
const PROGRESS_MIN: Duration = Duration::from_millis(100);
const PROGRESS_MAX: Duration = Duration::from_secs(10);
const PROGRESS_SPARSE_MAX: Duration = Duration::from_secs(5);
/// A starting peer gets frequent progress messages for this long. It serves only once its watch has passed its first lease.
const START_UP: Duration = Duration::from_secs(2);
/// Time for which a node that is behind a token waits to catch up.
const FUTURE_WITHIN: Duration = Duration::from_secs(2);
/// Number of offsets for the first progress message, so that watches opened together do not send progress together.
const SPREAD: u32 = 16;
/// A refused snapshot is retried after this time, plus one of [`SPREAD`] multiples of the step.
const SNAPSHOT_RETRY_MS: u32 = 500;
const SNAPSHOT_RETRY_STEP_MS: u32 = 100;

/// A request to open a watch.
pub(crate) struct WatchRequest<'a> {
    pub(crate) call: Arc<Call>,
    pub(crate) address: SocketAddr,
    pub(crate) headers: &'a HeaderMap,
    /// The request's message, encoded.
    pub(crate) message: &'a [u8],
    pub(crate) wire: Wire,
    /// The deadline of the stream.
    pub(crate) deadline: Instant,
}

/// Opens a watch.
///
/// # Errors
/// Any error in the request or its token, `rate_limited` or `resource_exhausted`.
pub(crate) async fn open(core: &Arc<Core>, hub: &Arc<Hub>, request: WatchRequest<'_>) -> Result<Response<Body>, Error> {
    let WatchRequest {
        call,
        address,
        headers,
        message,
        wire,
        deadline: ends,
    } = request;
    let method = call.method;
    let level = core.handle.view().state().mesh.feature_level();
    let (mut subject, watch_options) = WatchFilter::parse(method, message, level)?;
    let target = ConfinedTarget::of(core, &call, message)?;
    let interval = interval(&watch_options)?.max(sparse_interval(core, &call, &watch_options));
    let permit = take_permit(core, &call, &subject)?;
    // A hand-over waits for its peers, so they do not queue behind the routers.
    let is_paced = watching_peer(core, &call, &subject).is_none() && !is_planted("unpaced-watches");
    let turn = is_paced.then(|| hub.pacer.new_turn());
    let required = RequiredRecords::of(method, message, wire)?;
    let (view, resumed) = start(core, &subject, &watch_options, &required, (headers, wire), &call).await?;
    if is_planted("death-by-reset") && resumed.is_some() {
        declare_dead(core, &call).await?;
    }
    if let Some(target) = target {
        let mesh = &view.state().mesh;
        let confinement = target.resolve(core, &call, mesh, subject.kinds().contains(&Kind::Shard))?;
        resumed.map_or(Ok(()), |from| confinement.check_resume(mesh, from.revision))?;
        subject.confine(confinement);
    }
    subject.check_readable(&view.state().mesh)?;
    let offset = hub.next_watch_number() % SPREAD;
    let (at, snapshot) = match resumed {
        Some(from) => (from, None),
        None => initial_position(core, &call, &subject, &watch_options, &view, offset)?,
    };
    hub.wait_until_current(core).await;
    let begun = first_message(core, &call, headers, interval);
    let token = match snapshot {
        Some(_) => String::new(),
        None => subject.token(core.mesh(), at),
    };
    let begun = subject.first_message(begun, at, token);
    let labels = WatchLabels {
        action: method.action.as_str(),
        api: match wire {
            Wire::Grpc => "grpc",
            Wire::Sse => "sse",
        },
        transport: call.transport,
    };
    let counted = GaugeGuard::new(&core.metrics.watches.get_or_create_owned(&labels));
    let sent = core.metrics.watch_messages.get_or_create_owned(&labels.into());
    let peer = call.principal.peer.as_ref().and_then(|id| view.state().mesh.peer(id));
    // A peer's secret also ends with the credential that it joined with.
    let joined_as = peer.and_then(|peer| Some(peer.joined.as_ref()?.subject.as_str()));
    let subjects: Vec<_> = joined_as.into_iter().chain([call.principal.subject.as_str()]).collect();
    let subscription = hub.subscribe(subject, core.mesh(), sent, at.revision, &subjects);
    let is_starting = peer.is_some_and(Peer::is_starting);
    let subscriber = Subscriber {
        call,
        address,
        wire,
        interval,
        eager_until: Instant::now() + START_UP * u32::from(is_starting),
        deadline: ends,
        turn,
        _permit: permit,
        _counted: counted,
    };
    let watch_start = WatchStart {
        at,
        begun,
        snapshot,
        keeps_map: keeps_map(&subscription.feed.filter, &watch_options),
        progress_at: Instant::now() + interval * (1 + offset) / SPREAD,
    };
    let watcher = Watcher::new(Arc::clone(core), Arc::clone(hub), subscription, subscriber, watch_start);
    Ok(build_response(core, wire, at.revision, watcher))
}

/// Declares the calling peer dead. Only a planted bug does this.
async fn declare_dead(core: &Core, call: &Call) -> Result<(), Error> {
    let Some(peer) = call.principal.peer.clone() else {
        return Ok(());
    };
    let seen = vec![(peer, Health::Alive, Health::Dead)];
    let request = statemachine::Request {
        origin: statemachine::Origin::system("presence", core.handle.node(), core.clock.wall_ms()),
        conditions: statemachine::Conditions::default(),
        command: statemachine::ObservePeers { seen }.into(),
    };
    core.handle.propose_anywhere(request, call.deadline).await?;
    Ok(())
}

/// Returns the caller's peer id, if it is a registered peer that watches its own shards.
fn watching_peer(core: &Core, call: &Call, filter: &WatchFilter) -> Option<PeerId> {
    let ShardRange::Peer(peer) = filter.shard_range() else {
        return None;
    };
    let is_own = call.principal.peer.as_ref() == Some(&peer);
    (is_own && core.handle.view().state().mesh.peer(&peer).is_some()).then_some(peer)
}

/// Takes one of a peer's own permits, or else one from the caller's share.
fn take_permit(core: &Core, call: &Call, filter: &WatchFilter) -> Result<Permit, Error> {
    let own = watching_peer(core, call, filter).and_then(|peer| core.permits.peer_watch(peer.as_str()));
    own.map_or_else(|| take_share(core, call, |holder| core.permits.watch(holder)), Ok)
}

/// Takes a permit from the caller's share. All peers and routers of a service have one share together.
fn take_share(
    core: &Core,
    call: &Call,
    take: impl FnOnce(PermitHolder<'_>) -> Result<Permit, Error>,
) -> Result<Permit, Error> {
    let (principal, view) = (call.principal.as_ref(), core.handle.view());
    let peer = principal.peer.as_ref().and_then(|peer| view.state().mesh.peer(peer));
    let service = principal.service.as_ref().or_else(|| peer?.service());
    let service = service.map(|service| format!("service {service}"));
    take(PermitHolder {
        subject: service.as_deref().unwrap_or(&principal.subject),
        ..principal.into()
    })
}

/// Returns the view that a watch opens on, and the position of its resume token if it has one.
async fn start(
    core: &Core,
    subject: &WatchFilter,
    watch_options: &WatchOptions,
    required: &RequiredRecords,
    (headers, wire): (&HeaderMap, Wire),
    call: &Call,
) -> Result<(View, Option<Position>), Error> {
    let token = match headers::text(headers, headers::LAST_EVENT_ID)? {
        Some(last) if !last.is_empty() && wire == Wire::Sse => last,
        _ => &watch_options.token,
    };
    if token.is_empty() {
        // Streams are not forwarded, and a browser cannot take its session to the active cluster.
        let consistency = match call.principal.proof == Proof::Session && core.is_standby() {
            true => Consistency::Local,
            false => headers::consistency(headers)?,
        };
        if consistency == Consistency::Linearizable && core.is_standby() {
            core.wait_until_active(call.deadline).await?;
        }
        let view = core.read(consistency, call.deadline).await?;
        required.check(core, &view, consistency, call.deadline).await?;
        return Ok((view, None));
    }
    let Cursor { position, last } = Cursor::decode_as("token", token, core.mesh(), subject.filter)?;
    if !last.is_empty() {
        return Err(Error::new(Code::TokenMismatch, "the token is the cursor of a list")
            .with(|problem| problem.field = "token".to_owned()));
    }
    let contact = contact::check(core).await?;
    if let Err(error) = wait_for_position(core, position, call.deadline).await {
        // This cluster has not reached the token's position, but the active cluster may be able to resume from it.
        if error.code() == Code::Future {
            core.check_not_standby()?;
        }
        return Err(error);
    }
    if contact == Contact::Unconfirmed {
        return Err(contact::unconfirmed_error(core));
    }
    let view = core.handle.view();
    if keeps_map(subject, watch_options) {
        cursor::check_not_recovered(position, &view.state().mesh)?;
    }
    Ok((view, Some(position)))
}

/// Returns true if the client keeps a map of shards. After a recovery, each would stay wrong until it changes again.
fn keeps_map(subject: &WatchFilter, watch_options: &WatchOptions) -> bool {
    watch_options.snapshot && subject.kinds() == [Kind::Shard] && !is_planted("resumed-after-recovery")
}

/// Builds the first message of a watch.
fn first_message(core: &Core, call: &Call, headers: &HeaderMap, interval: Duration) -> Begun {
    Begun {
        node: core.handle.node().to_string(),
        cluster: core.cluster.to_string(),
        mesh: core.mesh().to_string(),
        transport: call.transport.to_owned(),
        downgrade: headers::downgrade(headers).unwrap_or_default().to_owned(),
        epoch: core.handle.view().state().mesh.epoch().0,
        progress_interval: prost_types::Duration::try_from(interval).ok(),
    }
}

fn build_response(core: &Core, wire: Wire, revision: Revision, watcher: Watcher) -> Response<Body> {
    let mut response = Response::new(Body::new(watcher));
    let out = response.headers_mut();
    *out = core.position_headers(revision);
    match wire {
        Wire::Grpc => {
            out.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        }
        Wire::Sse => {
            out.insert(header::CONTENT_TYPE, rest::EVENT_STREAM);
            // Otherwise nginx holds events back until its buffer is full.
            out.insert("x-accel-buffering", HeaderValue::from_static("no"));
            out.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
    }
    response
}

fn interval(watch_options: &WatchOptions) -> Result<Duration, Error> {
    let Some(given) = watch_options.progress else {
        return Ok(PROGRESS_DEFAULT);
    };
    let invalid = || Error::invalid("progressInterval", "must be from 100ms to 10s");
    let interval = convert::checked_duration(given).ok_or_else(invalid)?;
    if (PROGRESS_MIN..=PROGRESS_MAX).contains(&interval) {
        Ok(interval)
    } else {
        Err(invalid())
    }
}

/// Returns the interval for a peer that needs few progress messages; zero in a small mesh, where they cost little.
///
/// It is at most half of the peer's lease, because a leader that has just started cannot advance older views.
fn sparse_interval(core: &Core, call: &Call, watch_options: &WatchOptions) -> Duration {
    let view = core.handle.view();
    let mesh = &view.state().mesh;
    if !watch_options.sparse_progress || core.spread_ms() == 0 {
        return Duration::ZERO;
    }
    let peer = call.principal.peer.as_ref().and_then(|id| mesh.peer(id));
    let terms = peer.map_or_else(|| Terms::of(mesh.settings()), |peer| Terms::of_peer(mesh, peer));
    Duration::from_millis(terms.lease_ms / 2).min(PROGRESS_SPARSE_MAX)
}

/// Returns the first position and the snapshot of a watch without a resume token. `offset` spreads the retry times.
///
/// # Errors
/// `rate_limited` or `resource_exhausted`, if the snapshot is large and too many such are being sent.
fn initial_position(
    core: &Core,
    call: &Call,
    subject: &WatchFilter,
    watch_options: &WatchOptions,
    view: &View,
    offset: u32,
) -> Result<(Position, Option<Snapshot>), Error> {
    let mesh = &view.state().mesh;
    if !watch_options.snapshot {
        return Ok((mesh.position(), None));
    }
    // A snapshot of the audit trail is a replay of all retained records.
    if subject.is_audit() {
        let revision = Revision(view.oldest().0.saturating_sub(1));
        let timeline = timeline_of(mesh, revision);
        return Ok((Position { timeline, revision }, None));
    }
    let needs_permit = Snapshot::is_large(subject, mesh) && watching_peer(core, call, subject).is_none();
    let retry_after_ms = SNAPSHOT_RETRY_MS + offset * SNAPSHOT_RETRY_STEP_MS;
    let take = || take_share(core, call, |holder| core.permits.snapshot(holder, retry_after_ms));
    let permit = needs_permit.then(take).transpose()?;
    core.metrics.watch_snapshots.inc();
    Ok((mesh.position(), Some(Snapshot::new(subject, mesh.clone(), permit))))
}

/// Returns the timeline that a past revision belongs to.
fn timeline_of(mesh: &MeshState, revision: Revision) -> TimelineId {
    let timelines = mesh.mesh().map(|mesh| mesh.timelines.as_slice()).unwrap_or_default();
    let mut later = timelines.iter().rev();
    let found = later.find(|timeline| timeline.fork < revision || timeline.parent.is_none());
    found.map_or_else(TimelineId::default, |timeline| timeline.id)
}

/// Waits a limited time for this node to reach a token's position.
///
/// # Errors
/// `future`, `diverged` or `compacted`.
async fn wait_for_position(core: &Core, position: Position, deadline: Instant) -> Result<(), Error> {
    let until = deadline.min(Instant::now() + FUTURE_WITHIN);
    let mut applied = core.handle.watch_applied();
    loop {
        applied.borrow_and_update();
        let view = core.handle.view();
        let error = match replay::check(position, &view) {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        // A timeline that has not reached this node yet looks like one that was cut off.
        let may_arrive =
            matches!(error.code(), Code::Future | Code::Diverged) && position.revision > view.position().revision;
        if !may_arrive || !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(()))) {
            return Err(error);
        }
    }
}
