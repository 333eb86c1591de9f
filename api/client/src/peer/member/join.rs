//! The options of a join.

mod failed_start;

use std::{future::IntoFuture, io, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use proto::v1::{JoinPeerRequest, RequestRules};
use tokio::sync::{oneshot, watch};

use super::{
    Member,
    isolated::{IsolatedDuty, spawn_thread},
    registrar::{ProvingRegistrar, Registrar},
    supervisor::Supervisor,
    task_lost,
};
use crate::{
    Client, Error, Result,
    context::Environment,
    exit_proof::Holder,
    peer::{Drain, Duty, Listener, Report, STOP_WITHIN, Serving, listener::DutyListener, wire::PERIOD_MAX},
};

/// The default of [`Join::timeout`] and [`Join::callback_timeout`].
const TIMEOUT: Duration = Duration::from_secs(30);

/// A join that has not begun yet. Await it to get the [`Member`].
#[must_use = "a join does nothing until it is awaited"]
pub struct Join {
    pub(super) request: JoinPeerRequest,
    client: Option<Client>,
    /// The callbacks, and the name of the trait that the program implements.
    duty: Option<(&'static str, Arc<dyn Listener>)>,
    drain: Option<Arc<dyn Drain>>,
    report: Arc<dyn Fn() -> Report + Send + Sync>,
    timeout: Duration,
    callback_timeout: Duration,
    stop_within: Duration,
    has_exit_proof: bool,
    run_dir: Option<PathBuf>,
    pub(super) restart_wait: Duration,
    ends_on_failed_start: bool,
}

impl Join {
    pub(in crate::peer) fn new(service: String, endpoint: String) -> Self {
        Self {
            request: JoinPeerRequest {
                service,
                endpoints: vec![endpoint],
                nonce: rand::random::<[u8; 32]>().into(),
                accepts_ranges: true,
                ..JoinPeerRequest::default()
            },
            client: None,
            duty: None,
            drain: None,
            report: Arc::new(Report::default),
            timeout: TIMEOUT,
            callback_timeout: TIMEOUT,
            stop_within: STOP_WITHIN,
            has_exit_proof: true,
            run_dir: None,
            restart_wait: Duration::ZERO,
            ends_on_failed_start: false,
        }
    }

    /// Calls `duty` when the peer gains or loses a shard.
    ///
    /// Each call begins on a thread of its own and may block there. The futures that it returns must not block.
    /// A shard can be claimed once [`Duty::start`] has returned.
    pub fn duty(mut self, duty: Arc<dyn Duty>) -> Self {
        self.duty = Some(("Duty", Arc::new(DutyListener(duty))));
        self
    }

    /// Calls `listener` when the peer gains, loses, reads or resizes a shard. It replaces a [`Join::duty`].
    pub fn listener(mut self, listener: Arc<dyn Listener>) -> Self {
        self.duty = Some(("Listener", listener));
        self
    }

    /// Returns the address at which others reach the peer.
    pub fn endpoint(&self) -> &str {
        self.request.endpoints.first().map_or("", String::as_str)
    }

    /// Returns true if a [`Duty`] or a [`Listener`] was given.
    pub fn has_listener(&self) -> bool {
        self.duty.is_some()
    }

    /// Keeps serving a shard that must leave, until `drain` has finished its requests.
    pub fn drain(mut self, drain: Arc<dyn Drain>) -> Self {
        self.drain = Some(drain);
        self
    }

    /// Asks for the shards of only one of the service's namespaces.
    pub fn only_namespace(self, name: impl Into<String>) -> Self {
        self.label("meshkit.namespace", name)
    }

    /// Tells the mesh how this process reads the requests of `namespace`: the keys that it uses, and its own reads and streams.
    /// The mesh refuses the join with `request_rules_differ` if they contradict the namespace's rules, or a live peer's key rules.
    pub fn request_rules(mut self, namespace: &str, rules: RequestRules) -> Self {
        namespace.clone_into(&mut self.request.requests_namespace);
        self.request.requests = Some(rules);
        self
    }

    /// Uses this client instead of the context file and the `MESH_*` variables.
    pub fn client(mut self, client: Client) -> Self {
        self.client = Some(client);
        self
    }

    /// Sets the peer's name. The default is `MESH_PEER_NAME`, or else a name such as `orders-10.0.0.7-8443`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.request.id = name.into();
        self
    }

    /// Sets the peer's region.
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.request.region = region.into();
        self
    }

    /// Sets the peer's zone.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.request.zone = zone.into();
        self
    }

    /// Adds a label, which the selectors of namespaces can match.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.labels.insert(key.into(), value.into());
        self
    }

    /// Sets the peer's share of the shards, relative to the default of 100.
    pub fn weight(mut self, weight: u32) -> Self {
        self.request.weight = weight;
        self
    }

    /// Limits the wait for the control plane, for a rate limit and for a name in use; 30 s by default, a day at most.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(PERIOD_MAX);
        self
    }

    /// Limits each call of the [`Duty`] or [`Listener`], and a stop's wait for held claims; 30 s by default.
    /// A late `prepare` refuses its move. A late `stop`, `resize` or release ends the peer.
    /// A late `start` is reported, and goes on. It ends the peer after ten timeouts, or one timeout after its shard has to stop.
    pub fn callback_timeout(mut self, timeout: Duration) -> Self {
        self.callback_timeout = timeout;
        self
    }

    /// Calls `report` for every heartbeat; it must not block.
    pub fn reports(mut self, report: impl Fn() -> Report + Send + Sync + 'static) -> Self {
        self.report = Arc::new(report);
        self
    }

    /// Limits the hand-over in [`Member::stop`], as [`Peer::stop_within`](crate::Peer::stop_within) does.
    pub fn stop_within(mut self, within: Duration) -> Self {
        self.stop_within = within;
        self
    }

    /// Asks for a lease of at least 1 s that is shorter than that of the service's namespaces.
    /// If the process hangs or is cut off, its shards move sooner. It also stops sooner in an outage of the control plane.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.request.lease = lease.min(PERIOD_MAX).try_into().ok();
        self
    }

    /// Keeps the shards for this long after a crash, for a successor under the same name; at most 10 minutes.
    /// By default they move at once.
    pub fn restart_wait(mut self, wait: Duration) -> Self {
        self.restart_wait = wait;
        self
    }

    /// Writes no [exit proof](crate::exit_proof) and starts no sentinel. After a crash, the shards wait for the lease.
    pub fn without_exit_proof(mut self) -> Self {
        self.has_exit_proof = false;
        self
    }

    /// Keeps the exit proof in this folder, instead of `MESH_RUN_DIR` or the user's default one.
    pub fn run_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.run_dir = Some(folder.into());
        self
    }

    /// Ends the peer if a shard fails to start. By default only that shard is retried, here and on other peers.
    pub fn end_on_failed_start(mut self) -> Self {
        self.ends_on_failed_start = true;
        self
    }

    /// Returns the service's name, and the client that this join uses: that of [`Join::client`], or the environment's.
    ///
    /// # Errors
    /// The environment names no usable context.
    pub fn target(&mut self) -> Result<(&str, Client)> {
        let client = match self.client.take() {
            Some(client) => client,
            None => Client::of_default_context()?,
        };
        Ok((&self.request.service, self.client.insert(client).clone()))
    }

    fn read_name(&mut self, environment: &Environment) -> Result<()> {
        if self.request.id.is_empty() {
            self.request.id = environment.read("MESH_PEER_NAME")?.unwrap_or_default().to_owned();
        }
        Ok(())
    }

    /// Joins through `registrar`. If this future is dropped, the peer's task leaves again.
    pub(in crate::peer) async fn join_with(
        mut self,
        registrar: Arc<dyn Registrar>,
        environment: &Environment,
        spawn: impl Fn(Box<dyn FnOnce() + Send>) -> io::Result<()> + Send + Sync + 'static,
    ) -> Result<Member> {
        if self.timeout.is_zero() || self.callback_timeout.is_zero() {
            return Err(Error::invalid("cannot join: a timeout is 0", "give one such as 30s"));
        }
        if self.restart_wait > Duration::from_millis(statemachine_rules::RESTART_WAIT_MAX_MS) {
            return Err(Error::invalid(
                "cannot join: `restart_wait` is too long",
                "give at most 10 minutes",
            ));
        }
        self.read_name(environment)?;
        let service = self.request.service.as_str().into();
        let serving = Serving::default();
        let (stop, stop_signal) = watch::channel(false);
        let (report_outcome, outcome) = watch::channel(None);
        let (report_join, joined) = oneshot::channel();
        let failure = watch::Sender::new(None);
        let isolate = |duty| {
            IsolatedDuty::new(duty, self.callback_timeout, Arc::new(spawn), failure.clone())
                .ending_on_failed_start(self.ends_on_failed_start)
        };
        let failure_flag = Arc::new(super::FailureFlag::default());
        let supervisor = Supervisor {
            registrar,
            request: self.request,
            duty: self.duty.map(isolate),
            drain: self.drain,
            serving: serving.clone(),
            contact: watch::Sender::default(),
            report: self.report,
            timeout: self.timeout,
            stop_within: self.stop_within,
            hold_timeout: self.callback_timeout,
            stop: stop_signal,
            failure,
            crash_reason: Arc::clone(&failure_flag.0),
            pending_join: Some(report_join),
        };
        let contact = supervisor.contact.subscribe();
        tokio::spawn(async move { report_outcome.send_replace(Some(supervisor.run().await)) });
        Ok(Member {
            id: joined.await.map_err(|_| task_lost())??.into(),
            service,
            serving,
            contact,
            failure_flag,
            stop,
            outcome,
            holder: None,
        })
    }
}

impl IntoFuture for Join {
    type Output = Result<Member>;
    type IntoFuture = BoxFuture<'static, Result<Member>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let environment = Environment::from_process();
            let (_, client) = self.target()?;
            self.read_name(&environment)?;
            let holder = self.has_exit_proof.then(|| {
                Holder::new(
                    client.clone(),
                    &self.request,
                    self.restart_wait,
                    self.run_dir.as_deref(),
                    &environment,
                )
            });
            let holder = holder.flatten().map(Arc::new);
            let presenting = super::service_credential::keep_presenting(client.clone());
            let registrar: Arc<dyn Registrar> = match holder.clone() {
                Some(holder) => Arc::new(ProvingRegistrar { client, holder }),
                None => Arc::new(client),
            };
            let member = self.join_with(registrar, &environment, spawn_thread).await?;

            let mut outcome = member.outcome.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = presenting => {}
                    _ = outcome.wait_for(Option::is_some) => {}
                }
            });
            Ok(Member { holder, ..member })
        })
    }
}
