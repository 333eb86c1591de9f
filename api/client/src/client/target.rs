//! Keeps a call aimed at the right cluster while the routing table changes. [`Route`] picks the node within it.
//!
//! A peer or router that cannot reach the leader takes a detour through a follower: see [`Target::follow_redirect`].

use std::{future::pending, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Shared,
    attempt::AttemptError,
    probe,
    route::{NextStep, ROUNDS_MAX, Route},
    scope::Scope,
};
use crate::{
    CallOptions, Endpoint, Error, Meta, Method as _, Result,
    connect::{ConnectError, Stage},
    methods::{GetReplication, Rpc},
    rng::jitter,
    routing::Role,
    tls::validity,
};

/// Other clusters are probed once a request has been unanswered for this long.
const PROBE_AFTER: Duration = Duration::from_millis(400);
/// Two watches that fail within this time show that the configured endpoints do not help.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);

/// The endpoints that responded last, at which the next calls start.
#[derive(Clone, Default)]
pub(super) struct RecentEndpoints {
    /// The leader, or the follower that forwarded to it.
    leader: Option<Endpoint>,
    /// For reads of the active cluster, if the mesh has several.
    active: Option<Endpoint>,
    /// For all other reads.
    other: Option<Endpoint>,
    /// The last time at which an endpoint was avoided.
    avoided_at: Option<Instant>,
}

/// The destination of one call.
pub(super) struct Target<'a> {
    shared: &'a Arc<Shared>,
    rpc: Rpc,
    scope: Scope,
    /// The active cluster that the call is aimed at; `None` in other scopes, and without a routing table.
    active: Option<String>,
    once: bool,
    /// A live endpoint that a probe found while the last request hung.
    live: Option<Endpoint>,
    /// True if a follower named the next endpoint as its leader.
    is_redirected: bool,
    /// True once the call was repeated for a mesh that replaced the known one.
    has_changed_mesh: bool,
    /// True if the route begins with the nodes that the client's role prefers.
    has_preferred: bool,
    /// The follower that shall forward the next attempt.
    detour: Option<Endpoint>,
    pub(super) route: Route,
}

impl<'a> Target<'a> {
    /// Selects the call's scope. `named` is the cluster that the request names. If that cluster's endpoints are
    /// unknown, the call goes to any node, which forwards or rejects it.
    pub(super) async fn new(
        shared: &'a Arc<Shared>,
        rpc: Rpc,
        options: &CallOptions,
        named: Option<&str>,
        deadline: Instant,
    ) -> Result<Self> {
        let scope = match (&options.only, shared.pinned.as_deref().or(named)) {
            (Some(endpoint), _) => Scope::Endpoint(endpoint.clone()),
            (None, None) => Scope::of(rpc, options, shared.consistency),
            (None, Some(id)) => match timeout_at(deadline, probe::locate_cluster(shared, id)).await {
                Ok(Ok(())) => Scope::Cluster(id.to_owned()),
                Ok(Err(_)) if shared.pinned.is_none() => Scope::Any,
                Ok(Err(error)) => return Err(error),
                Err(_) => {
                    let detail = format!("cannot find an endpoint of cluster {id}: no node responded in time");
                    return Err(Error::deadline(detail, "name one of its nodes with --endpoints"));
                }
            },
        };
        let mut target = Self {
            shared,
            rpc,
            scope,
            active: None,
            once: options.once,
            live: None,
            is_redirected: false,
            has_changed_mesh: false,
            has_preferred: false,
            detour: None,
            route: Route::new(&[], if options.once { 1 } else { ROUNDS_MAX }),
        };
        target.refresh();
        Ok(target)
    }

    /// Reads the routing table again. Returns true if it names another active cluster.
    fn refresh(&mut self) -> bool {
        let (mut endpoints, is_enough) = match self.scope {
            Scope::Active => self.shared.preferred_nodes(),
            Scope::Any | Scope::Home { .. } | Scope::Cluster(_) | Scope::Endpoint(_) => (Vec::new(), false),
        };
        self.has_preferred = !endpoints.is_empty();
        if !is_enough {
            let mut others = self.scope.endpoints(&self.shared.directory.table());
            if self.scope == Scope::Active {
                self.shared.append_learnt_nodes(&mut others);
            }
            others.retain(|other| !endpoints.contains(other));
            endpoints.append(&mut others);
        }
        if self.scope == Scope::Active {
            // Silent nodes come last, and the one that failed most recently comes last of all.
            endpoints.sort_by_cached_key(|endpoint| self.shared.silent_since(endpoint));
        }
        self.route.set_endpoints(endpoints);

        let table = self.shared.directory.table();
        let has_moved = self.scope == Scope::Active && table.active() != self.active.as_deref();
        if has_moved {
            self.active = table.active().map(str::to_owned);
        }
        has_moved
    }

    /// Returns the endpoint of the first attempt.
    pub(super) fn first_endpoint(&self) -> Result<Endpoint> {
        let endpoints = self.route.endpoints();
        let table = self.shared.directory.table();
        // Without a table the leader may be a node that is not configured.
        let allows_unlisted = !table.is_known() && !matches!(self.scope, Scope::Endpoint(_));
        let is_in_scope = |leader: &Endpoint| {
            allows_unlisted || endpoints.contains(leader) || self.scope.endpoints(&table).contains(leader)
        };
        let recent = self.shared.recent.lock();
        let leader = recent.leader.as_ref();
        let leader = leader.filter(|leader| self.rpc.needs_leader && is_in_scope(leader));
        let reader = if self.active.is_some() {
            &recent.active
        } else {
            &recent.other
        };
        let reader = reader
            .as_ref()
            .filter(|reader| !self.has_preferred && endpoints.contains(reader));
        let start = leader.or(reader).or(endpoints.first());
        start.cloned().ok_or_else(crate::context::no_endpoints)
    }

    /// Returns the method as the next attempt sends it to `endpoint`.
    pub(super) fn rpc_at(&self, endpoint: &Endpoint) -> Rpc {
        Rpc {
            is_forwarded: self.detour.as_ref() == Some(endpoint),
            ..self.rpc
        }
    }

    /// Runs one request to `endpoint`, and abandons it if a better endpoint is found while it hangs.
    pub(super) async fn attempt<T>(
        &mut self,
        endpoint: &Endpoint,
        deadline: Instant,
        request: impl Future<Output = std::result::Result<T, AttemptError>>,
    ) -> std::result::Result<T, AttemptError> {
        if self.scope == (Scope::Home { is_change: true }) && !self.is_redirected {
            self.check_home(endpoint, deadline)
                .await
                .map_err(AttemptError::NotConnected)?;
        }
        self.live = tokio::select! {
            biased;
            result = request => return result,
            live = self.find_better(endpoint) => live,
        };
        Err(AttemptError::unconfirmed(format!("{endpoint} did not respond")))
    }

    /// Checks that a fallback endpoint is in the first endpoint's cluster: node ids repeat in every cluster.
    async fn check_home(&self, endpoint: &Endpoint, deadline: Instant) -> std::result::Result<(), ConnectError> {
        if !self.shared.endpoints.iter().skip(1).any(|other| other == endpoint) {
            return Ok(());
        }
        let (stage, detail) = match timeout_at(deadline, Box::pin(probe::ping(self.shared, endpoint))).await {
            Ok(Err(AttemptError::NotConnected(error))) => return Err(error),
            Ok(Err(AttemptError::RequestFailed { no_response: true, .. })) | Err(_) => (Stage::Timeout, "no response"),
            Ok(_) if self.scope.endpoints(&self.shared.directory.table()).contains(endpoint) => return Ok(()),
            Ok(_) => (Stage::Network, "not known to be in the cluster of the first endpoint"),
        };
        Err(ConnectError {
            stage,
            detail: detail.to_owned(),
        })
    }

    /// Resolves with `None` if another cluster has become active, or with a live endpoint for a read that any node serves.
    async fn find_better(&self, endpoint: &Endpoint) -> Option<Endpoint> {
        let directory = &self.shared.directory;
        if let Some(active) = &self.active {
            sleep(PROBE_AFTER).await;
            loop {
                let changed = directory.changed.notified();
                if directory.table().active() != Some(active) {
                    return None;
                }
                probe::search_active(self.shared, active);
                let _ = timeout(PROBE_AFTER, changed).await;
            }
        }
        let spans_clusters = directory.table().is_known() || self.rpc.path == GetReplication::PATH;
        if self.scope == Scope::Any && !self.rpc.mutation && !self.once && spans_clusters {
            sleep(PROBE_AFTER).await;
            // The endpoint itself goes first, so a node that is only slow keeps the request.
            let mut endpoints = self.route.endpoints().to_vec();
            endpoints.sort_by_key(|other| other != endpoint);
            let live = Box::pin(probe::first_live(self.shared, &endpoints)).await;
            if live.as_ref().is_some_and(|live| live != endpoint) {
                return live;
            }
        }
        pending().await
    }

    /// Records a response, or rejects it if a superseded cluster or another mesh gave it.
    pub(super) fn check_responder(&self, endpoint: &Endpoint, meta: &Meta) -> std::result::Result<(), AttemptError> {
        self.shared.directory.silences().end(endpoint);
        if self.scope == Scope::Active {
            let directory = &self.shared.directory;
            directory.update(|table| table.forget_if_replaced(endpoint));
            let table = directory.table();
            if table.is_excluded(endpoint) {
                return Err(AttemptError::unconfirmed(format!(
                    "{endpoint} serves another mesh than the other configured endpoints"
                )));
            }
            if let (Some(epoch), Some(known)) = (meta.epoch, table.epoch())
                && epoch < known
                && table.cluster_of(endpoint) != table.active()
            {
                return Err(AttemptError::unconfirmed(format!(
                    "{endpoint} responded at epoch {epoch}, but the mesh is at epoch {known}"
                )));
            }
        }
        if let Some(age) = meta.staleness {
            *self.shared.staleness.lock() = Some((meta.cluster.clone().unwrap_or_else(|| meta.endpoint.clone()), age));
        }
        if self.rpc.needs_leader && self.shared.role == Some(Role::Peer) {
            *self.shared.companions().leader.lock() = Some(endpoint.clone());
        }
        let mut recent = self.shared.recent.lock();
        if self.rpc.needs_leader {
            recent.leader = Some(endpoint.clone());
        } else if self.active.is_some() {
            recent.active = Some(endpoint.clone());
        } else if !matches!(self.scope, Scope::Endpoint(_)) || self.shared.endpoints.contains(endpoint) {
            recent.other = Some(endpoint.clone());
        }
        Ok(())
    }

    /// Stops starting mutations at `endpoint`.
    pub(super) fn forget_leader(&self, endpoint: &Endpoint) {
        self.shared.recent.lock().leader.take_if(|leader| leader == endpoint);
    }

    /// Returns the next step after a failure to connect.
    pub(super) fn on_connect_error(&mut self, endpoint: &Endpoint, error: ConnectError) -> NextStep {
        self.is_redirected = false;
        self.forget_leader(endpoint);
        self.record_failure(endpoint, true);
        if let Some(next) = self.follow_failover(endpoint) {
            return next;
        }
        self.probe_other_clusters(endpoint);
        // Another cluster may take over before the deadline.
        let has_standby = |active: &String| self.shared.directory.may_reach_other(active);
        if !self.once && self.active.as_ref().is_some_and(has_standby) {
            self.route.reset_rounds();
        }
        let is_timeout = error.stage == Stage::Timeout;
        let next = self
            .route
            .on_connect_error(endpoint, error, self.shared.entropy.as_ref());
        self.spread(next, is_timeout)
    }

    /// Ends the detour of a failed attempt, and records if the node has responded.
    fn record_failure(&mut self, endpoint: &Endpoint, no_response: bool) {
        // A follower that forwards a request waits for the leader, so a missing response says nothing about the follower.
        let was_forwarded = self.detour.take().is_some();
        if !no_response {
            self.shared.directory.silences().end(endpoint);
        } else if !was_forwarded {
            self.shared.directory.silences().begin(endpoint);
        }
    }

    /// Adds the client's spread to a retry, so that the retries of a large mesh do not delay its election.
    ///
    /// A retry without a delay stays immediate, unless `must_wait`.
    fn spread(&self, next: NextStep, must_wait: bool) -> NextStep {
        match next {
            NextStep::Retry { endpoint, delay } if must_wait || !delay.is_zero() => NextStep::Retry {
                endpoint,
                delay: delay + jitter(self.shared.entropy.as_ref(), self.shared.spread()),
            },
            NextStep::Retry { .. } | NextStep::Unreachable | NextStep::Stop => next,
        }
    }

    /// Returns the step after a redirect: to the leader, or back to `follower` if the leader is silent.
    ///
    /// The follower then forwards that one attempt. The next call gets a new redirect, so the client is back on the
    /// direct path as soon as a probe has reached the leader, or another node has been elected.
    fn follow_redirect(&mut self, follower: &Endpoint, mut next: NextStep) -> NextStep {
        let NextStep::Retry { endpoint: to, .. } = &mut next else {
            return next;
        };
        let Some(silent_since) = self.shared.silent_since(to) else {
            return self.spread(next, false);
        };

        // Followers name a dead leader until they have elected another. A large mesh waits for that, because thousands
        // of forwarded calls would burden the new leader.
        let awaits_election = silent_since.elapsed() < self.shared.spread();
        if !awaits_election {
            self.shared.probe_silent_leader(to);
            self.detour = Some(follower.clone());
            to.clone_from(follower);
        } else if !self.shared.pool.is_connected(to) {
            // The leader may be restarting, and a handshake with it would take seconds.
            to.clone_from(follower);
        }
        self.spread(next, awaits_election)
    }

    /// Returns the next step after an error response, or after no usable response.
    pub(super) fn on_request_error(&mut self, endpoint: &Endpoint, error: &Error, no_response: bool) -> NextStep {
        self.forget_leader(endpoint);
        self.record_failure(endpoint, no_response);
        if error.is_from_other_mesh() && self.follow_replacement(endpoint) {
            return retry_now(endpoint.clone());
        }
        let failover = self.follow_failover(endpoint);
        let mut next = self
            .route
            .on_request_error(endpoint, error, no_response, self.shared.entropy.as_ref());
        if let NextStep::Retry { endpoint: to, .. } = &mut next
            && error.is_throttled()
            && self.shared.role == Some(Role::Router)
        {
            // The limits on watches and snapshots apply to each node.
            *to = self.route.next_endpoint(endpoint);
        }
        self.is_redirected = error.code() == "not_leader" && error.leader().is_some();
        if self.is_redirected {
            next = self.follow_redirect(endpoint, next);
        } else if !no_response {
            next = self.spread(next, false);
        }
        let is_not_active = error.code() == "not_active";
        if next == NextStep::Stop || is_not_active && self.is_final_not_active(endpoint, error) {
            return NextStep::Stop;
        }
        if no_response || is_not_active || !self.is_redirected && matches!(error.code(), "unavailable" | "not_leader") {
            self.probe_other_clusters(endpoint);
        }
        let is_redirect = self.is_redirected || is_not_active && failover.is_some();
        if self.once && !is_redirect {
            return NextStep::Stop;
        }
        failover.or(self.live.take().map(retry_now)).unwrap_or(next)
    }

    /// Returns true, once per call, if the mesh at `endpoint` has replaced the known one in all configured clusters.
    fn follow_replacement(&mut self, endpoint: &Endpoint) -> bool {
        let directory = &self.shared.directory;
        directory.update(|table| table.forget_if_replaced(endpoint));
        if self.has_changed_mesh || directory.table().is_excluded(endpoint) {
            return false;
        }
        self.has_changed_mesh = true;
        self.refresh();
        true
    }

    /// Returns true if the call may not leave the refusing cluster, and that cluster is not merely waiting for its lease.
    fn is_final_not_active(&self, endpoint: &Endpoint, error: &Error) -> bool {
        let is_bound = !matches!(self.scope, Scope::Active | Scope::Any);
        is_bound && self.shared.directory.table().cluster_of(endpoint) != Some(&error.problem().active_cluster)
    }

    /// Returns the step to the new active cluster, if there is one and `endpoint` is not in it.
    fn follow_failover(&mut self, endpoint: &Endpoint) -> Option<NextStep> {
        let has_moved = self.refresh() && self.shared.directory.table().cluster_of(endpoint) != self.active.as_deref();
        has_moved.then(|| self.first_endpoint().ok().map(retry_now))?
    }

    /// Probes the other clusters, and makes the next call start at another node than the one that failed.
    fn probe_other_clusters(&self, failed: &Endpoint) {
        if let Some(active) = &self.active {
            self.shared.recent.lock().active = Some(self.route.next_endpoint(failed));
            probe::search_active(self.shared, active);
        }
    }

    /// Adds a hint to an outage's error, if the mesh has other clusters.
    pub(super) fn add_outage_hint(&self, error: Error) -> Error {
        let is_outage = !error.is_remote() && matches!(error.code(), "unavailable" | "deadline_exceeded");
        if !is_outage
            || super::is_lookup_error(&error)
            || validity::is_server_validity_error(&error)
            || self.shared.directory.table().cluster_ids().len() < 2
        {
            return error;
        }
        match (&self.scope, &self.active) {
            (_, Some(active)) => error.with_hint(&format!(
                "the active cluster {active} does not respond: see `mesh replication status`"
            )),
            (Scope::Home { .. }, None) => error
                .with_hint("this request stays in the first endpoint's cluster: choose another with --in-cluster ID"),
            (Scope::Active | Scope::Any | Scope::Cluster(_) | Scope::Endpoint(_), None) => error,
        }
    }
}

fn retry_now(endpoint: Endpoint) -> NextStep {
    NextStep::Retry {
        endpoint,
        delay: Duration::ZERO,
    }
}

/// Makes the next read start at the endpoint after this one.
pub(super) fn avoid(shared: &Shared, endpoint: &Endpoint) {
    shared.mark_down(endpoint);
    let avoided_at = shared.recent.lock().avoided_at.replace(Instant::now());
    let is_repeated = avoided_at.is_some_and(|at| at.elapsed() < REPEATED_WITHIN);

    let after = |scope: Scope| {
        let mut endpoints = scope.endpoints(&shared.directory.table());
        // A load balancer gets a second try, because the nodes' own addresses may be out of this client's reach.
        if is_repeated || !endpoints.contains(endpoint) {
            shared.append_learnt_nodes(&mut endpoints);
        }
        let index = endpoints.iter().position(|known| known == endpoint)?;
        endpoints.get((index + 1) % endpoints.len()).cloned()
    };
    let active = after(Scope::Active);
    let other = after(shared.pinned.clone().map_or(Scope::Any, Scope::Cluster));
    let mut recent = shared.recent.lock();
    recent.active = active.or(recent.active.take());
    recent.other = other.or(recent.other.take());
}
