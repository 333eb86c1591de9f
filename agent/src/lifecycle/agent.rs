//! The order in which an agent starts its service, joins, and stops.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent_keeper::{foreign, signals as keeper_signals};
use agent_relay::{
    Followed, Listener, Namespace, Relay, Role, Server, Signals,
    custody::{Custody, Limits},
};
use api_client::{
    Client, Error, Result,
    peer::{self, Drain, Join, Member},
};
use futures::{StreamExt as _, stream};
use proto::v1::RequestRules;
use statemachine_rules::requests::Rules;
use tokio::time::{Instant, sleep, timeout};

use super::{
    bind, keeper_error, linger,
    peer::{describe_peer, endpoint, log_first_lease, own_address, report_failed_start},
    set_up,
    store::open_storage,
};
use crate::{
    admin::Admin,
    health::{Check, Sickness},
    log,
    options::{AgentOptions, KEY_PLACEHOLDER, MARGIN},
    process::{
        departure::Departure,
        duty::ServiceDuty,
        launcher::Launcher,
        per_key::{PerKey, Storage},
        per_shard::PerShard,
        pool::{Pool, PoolDrain, stop_processes},
        ports::Port,
        service::Service,
        upstream::{Ending, Upstreams},
    },
};

/// A command that is stopped after this long without having been healthy has failed to start. An orchestrator may lose
/// patience before `--start-timeout`.
const ABANDONED_START_MIN: Duration = Duration::from_secs(10);

/// Runs `mesh agent` until it gets a signal or its service ends. Returns the service's exit code.
///
/// # Errors
/// A flag is wrong, the service does not become healthy, or the peer cannot join or fails.
pub async fn run_agent(client: Client, mut options: AgentOptions) -> Result<u8> {
    agent_keeper::supervise().map_err(keeper_error)?;
    let _log = log::start();
    let mut signals = Signals::from_stream(stream::repeat(()).then(|()| keeper_signals::next_stop()).boxed());
    let admin = set_up(&options.routing, Some(&options.service), options.namespace())?;
    let listener = options
        .listen
        .map(|address| bind(address, &options.routing))
        .transpose()?;
    let Some((namespace, (followed, storage))) = signals
        .or(connect(&client, &options, listener.as_ref()))
        .await
        .transpose()?
    else {
        return Ok(0);
    };
    let _port = choose_port(&mut options)?;
    let limits = Limits {
        drain: options.routing.drain,
        settle: options.settle,
        exits_first: options.exits_first(),
    };
    let agent = Agent {
        rules: followed.as_ref().map(Followed::rules_for_join),
        custody: Custody::new(&namespace.name, namespace.is_exclusive, limits),
        options: Arc::new(options),
        client,
        namespace,
        storage,
        admin,
    };
    let entrance = listener
        .zip(followed)
        .map(|(listener, followed)| agent.entrance(listener, followed));
    let result = match entrance.transpose()? {
        Some(entrance) if !agent.options.has_pool() => agent.run_service(entrance, &mut signals).await,
        entrance => agent.run_pool(entrance, &mut signals).await,
    };
    agent.admin.reporter.flush().await;
    result
}

/// Only an agent that takes requests follows its namespace's rules, and only one with `--store` has a storage.
type Prepared = (Option<Followed>, Option<Arc<Storage>>);

/// Waits for the mesh, and checks the flags against the namespace.
async fn connect(
    client: &Client,
    options: &AgentOptions,
    listener: Option<&Listener>,
) -> Result<(Namespace, Prepared)> {
    let own_rules = options.routing.own_rules()?;
    let namespace = Namespace::connect(client, options.namespace()).await?;

    let prepared = async {
        let followed = check_and_follow(&namespace, options, own_rules).await?;
        Result::Ok((followed, open_storage(&namespace, options).await?))
    };
    let prepared = prepared.await;
    if let Err(error) = &prepared
        && let Some(own) = listener.and_then(|listener| own_address(client, listener.address).ok())
    {
        report_failed_start(describe_peer(client, options, own), error.detail()).await;
    }
    Ok((namespace, prepared?))
}

async fn check_and_follow(namespace: &Namespace, options: &AgentOptions, own_rules: Rules) -> Result<Option<Followed>> {
    namespace.check_service(&options.service)?;
    options.check(namespace.is_exclusive, namespace.is_elastic)?;
    if options.listen.is_none() {
        return Ok(None);
    }

    if namespace.has_overlap() && options.exits_first() {
        tracing::warn!(
            "the namespace's hand-off is `overlap`, so a move kills the service without SIGTERM: it must save before it responds"
        );
    }
    if options.per_key && options.store.is_none() && (namespace.has_overlap() || !namespace.is_exclusive) {
        tracing::warn!(
            "a key can have two processes at once, because its namespace has affinity ownership or the hand-off `overlap`"
        );
    }
    if options.per_key && options.store.is_none() && !options.has_placeholder(KEY_PLACEHOLDER) {
        tracing::warn!(
            "the command has no {{key}}: unless it reads MESH_KEY_NAME, the processes of all keys share their files"
        );
    }
    namespace.follow(own_rules, Role::Peer).await.map(Some)
}

/// Chooses the port of a service that has no `--upstream`. It is reserved until the result is dropped.
fn choose_port(options: &mut AgentOptions) -> Result<Option<Port>> {
    if options.has_pool() || options.upstream.is_some() {
        return Ok(None);
    }

    let port = Port::reserve(&format!("{:?}", SystemTime::now())).map_err(|error| {
        let detail = format!("cannot choose a port for the service: {error}");
        Error::invalid(detail, "give the service a fixed port, and name it with --upstream")
    })?;
    tracing::info!(port = port.number, "chose a port for the service");
    options.use_port(port.number);
    Ok(Some(port))
}

struct Agent {
    options: Arc<AgentOptions>,
    client: Client,
    /// The rules to join with; `None` without `--listen`.
    rules: Option<RequestRules>,
    namespace: Namespace,
    storage: Option<Arc<Storage>>,
    custody: Arc<Custody>,
    admin: Arc<Admin>,
}

/// The listener and the relay of an agent that has not joined yet.
struct Entrance {
    listener: Listener,
    relay: Relay,
}

impl Agent {
    fn entrance(&self, listener: Listener, followed: Followed) -> Result<Entrance> {
        let peers = agent_relay::Client::new(&self.options.routing.tls.options())?;
        let reporter = Arc::clone(&self.admin.reporter);
        let relay = Relay::new(self.options.settings(), &self.namespace, followed, peers, reporter);
        Ok(Entrance { listener, relay })
    }

    async fn run_service(&self, entrance: Entrance, signals: &mut Signals) -> Result<u8> {
        let (routing, service) = (&self.options.routing, Service::new(&self.options, &self.custody));
        let own = own_address(&self.client, entrance.listener.address)?;
        let departure = Departure::new(&self.options, Arc::clone(&service), self.namespace.router.clone());
        let began = Instant::now();
        let member = match signals.or(self.start_service(&service, &departure, own)).await {
            Some(Ok(member)) => member,
            Some(Err(error)) => {
                // No shard depends on this service, so the agent does not wait for a process that it cannot end.
                tokio::select! {
                    _ = service.stop() => {}
                    () = sleep(MARGIN), if foreign::has_survivor() => {}
                }
                return Err(error);
            }
            None => {
                let waited = began.elapsed();
                if waited >= ABANDONED_START_MIN && !service.is_ready() {
                    let reason = format!("it was stopped after {}s, before it was healthy", waited.as_secs());
                    report_failed_start(self.describe_peer(own), &reason).await;
                }
                return Ok(service.stop().await);
            }
        };
        let (relay, server) = self.accept(entrance, own, &member, service.clone());
        let outcome = tokio::select! {
            biased;
            ending = service.ending() => Err(ending),
            refusal = foreign::until_refused(|| !service.is_ready()) => {
                self.admin.set_ready(false);
                // The peer keeps its lease for as long as this takes.
                service.stop().await;
                Ok(Err(keeper_error(refusal)))
            }
            handed_over = self.serve_and_hand_over(&member, &departure, Some(&server), signals) => Ok(handed_over),
        };
        self.admin.set_ready(false);

        // Any signal can be an image's stop signal, as `SIGUSR1` is HAProxy's.
        let outcome = match outcome {
            Err(Ending::Exited(0)) if keeper_signals::has_forwarded_within(routing.drain) => {
                tracing::info!("the service has exited cleanly after a signal: stopping");
                service.stop().await;
                Ok(self.hand_over(&member, &departure, Some(&server), signals).await)
            }
            outcome => outcome,
        };
        let result = match outcome {
            Ok(Ok(())) => {
                signals.or(linger(&server, &relay, routing)).await;
                let code = service.stop().await;
                member.abort().await;
                return Ok(code);
            }
            Ok(Err(error)) => Err(error),
            Err(Ending::Exited(code)) => {
                tracing::error!(code, "the service has exited: giving its shards up");
                relay.note_ending(format!("has exited with code {code}"));
                member.mark_failed_because(&format!("its process has exited with code {code}"));
                Ok(code)
            }
            Err(Ending::Sick(Sickness { why, responds })) => {
                tracing::error!(why, "the service is unhealthy: handing its shards over, and killing it");
                relay.note_ending("has failed its health checks".to_owned());
                member.mark_failed_because(&format!("it has failed its health checks: {why}"));
                if responds {
                    timeout(routing.drain, member.stop()).await.ok();
                }
                Ok(1)
            }
        };
        // Only the end of all its processes frees the shards.
        service.kill().await;
        member.abort().await;
        signals.or(linger(&server, &relay, routing)).await;
        result
    }

    /// Starts the service, and joins for it.
    async fn start_service(&self, service: &Arc<Service>, departure: &Departure, own: SocketAddr) -> Result<Member> {
        let duty = ServiceDuty::new(&self.options, Arc::clone(service))?;
        let started = async {
            service.start().await?;
            foreign::check().await.map_err(keeper_error)
        };
        if let Err(error) = started.await {
            report_failed_start(self.describe_peer(own), error.detail()).await;
            return Err(error);
        }
        let port = self.options.upstream.as_ref().and_then(|upstream| upstream.port_u16());
        if let Some(port) = port.filter(|_| !own.ip().is_loopback()) {
            let exposed = SocketAddr::new(own.ip(), port).to_string();
            if Check::Tcp.run(&service.upstream.client, &exposed).await.is_ok() {
                tracing::warn!(
                    exposed,
                    "clients can bypass the agent: make the service listen only on loopback"
                );
            }
        }
        let member = self
            .join(own, Arc::new(duty), Arc::new(departure.clone()), service.clone())
            .await?;
        if let Some(proof) = member.exit_proof() {
            service.share_proof(proof);
        }
        service.member.set(member.clone()).ok();
        tokio::spawn(Arc::clone(service).replace_when_stale());
        Ok(member)
    }

    async fn run_pool(&self, entrance: Option<Entrance>, signals: &mut Signals) -> Result<u8> {
        let launcher = Launcher::new(&self.options, &self.custody);
        let pool = self.new_pool(&launcher, entrance.as_ref());
        let drain = Arc::new(PoolDrain {
            launcher: Arc::clone(&launcher),
            pool: Arc::clone(&pool),
        });

        let (address, _port) = match &entrance {
            Some(entrance) => (entrance.listener.address, None),
            None => self
                .reserve_endpoint()
                .map(|port| (([0, 0, 0, 0], port.number).into(), Some(port)))?,
        };
        let own = own_address(&self.client, address)?;
        let join = self.join(own, pool.clone(), drain.clone(), pool.clone());
        let Some(member) = signals.or(join).await.transpose()? else {
            return Ok(0);
        };
        launcher.member.set(member.clone()).ok();
        let routed = entrance.map(|entrance| self.accept(entrance, own, &member, pool.clone()));
        let server = routed.as_ref().map(|(_, server)| server);
        let result = tokio::select! {
            refusal = foreign::until_refused(|| false) => {
                self.admin.set_ready(false);
                // The peer keeps its lease until all processes have ended, however long that takes.
                let _gate = drain.before_leave().await;
                member.abort().await;
                Err(keeper_error(refusal))
            }
            handed_over = self.serve_and_hand_over(&member, &*drain, server, signals) => handed_over,
        };
        stop_processes(pool.processes(None), Duration::ZERO).await;
        if let Some((relay, server)) = routed {
            signals.or(linger(&server, &relay, &self.options.routing)).await;
        }
        result.map(|()| launcher.exit_code())
    }

    fn new_pool(&self, launcher: &Arc<Launcher>, entrance: Option<&Entrance>) -> Arc<dyn Pool> {
        match entrance {
            Some(_) if self.options.per_key => {
                let keys = PerKey::new(launcher, self.storage.clone(), &self.admin.reporter);
                Arc::clone(self.admin.keys.get_or_init(|| keys)) as _
            }
            Some(_) | None => PerShard::new(launcher),
        }
    }

    /// Returns a port for a peer without requests, whose name derives from it. Under `--restart-wait`, a successor gets it again.
    fn reserve_endpoint(&self) -> Result<Port> {
        let seed = match self.options.restart_wait.is_zero() {
            true => format!("{:?}", SystemTime::now()),
            false => self.namespace.name.clone(),
        };
        Port::reserve(&seed).map_err(|error| Error::invalid(format!("cannot choose an endpoint: {error}"), ""))
    }

    fn accept(
        &self,
        Entrance { listener, relay }: Entrance,
        own: SocketAddr,
        member: &Member,
        upstreams: Arc<dyn Upstreams>,
    ) -> (Arc<Relay>, Server) {
        let relay = relay.with_peer(member.clone(), endpoint(&self.options, own), Arc::clone(&self.custody));
        let relay = Arc::new(relay.with_backends(upstreams));
        self.admin.relay.set(Arc::clone(&relay)).ok();
        let server = relay.serve(listener);
        (relay, server)
    }

    /// Serves until a signal comes or the peer fails. A second signal ends the hand-over.
    async fn serve_and_hand_over(
        &self,
        member: &Member,
        drain: &dyn Drain,
        server: Option<&Server>,
        signals: &mut Signals,
    ) -> Result<()> {
        let serve = async {
            // A deploy stops the next instance once this one is ready, and its shards should come here.
            member.placeable().await;
            self.admin.set_ready(true);
            member.wait().await
        };
        let failed = signals.or(serve).await;
        self.admin.set_ready(false);
        if let Some(result) = failed {
            return result;
        }
        self.hand_over(member, drain, server, signals).await
    }

    /// Gives the peer's shards to others, unless a further signal comes.
    async fn hand_over(
        &self,
        member: &Member,
        drain: &dyn Drain,
        server: Option<&Server>,
        signals: &mut Signals,
    ) -> Result<()> {
        tracing::info!("handing the shards over");
        server.inspect(|server| server.dismiss_http2());

        let stop = async {
            // An overlapping move waits for no save, so the mesh learns of this stop only after the processes have exited.
            let mut _gate = None;
            if self.namespace.has_overlap() && self.options.exits_first() {
                drain.on_hand_over(Instant::now() + self.options.routing.stop_timeout());
                _gate = Some(drain.before_leave().await);
            }
            member.stop().await
        };
        signals.or(stop).await.unwrap_or(Ok(()))
    }

    fn describe_peer(&self, own: SocketAddr) -> Join {
        let join = describe_peer(&self.client, &self.options, own);
        match &self.rules {
            Some(rules) => join.request_rules(self.options.namespace(), rules.clone()),
            None => join,
        }
    }

    async fn join(
        &self,
        own: SocketAddr,
        duty: Arc<dyn peer::Listener>,
        drain: Arc<dyn Drain>,
        upstreams: Arc<dyn Upstreams>,
    ) -> Result<Member> {
        let join = self.describe_peer(own).reports(move || peer::Report {
            telemetry: upstreams.telemetry(),
            ..peer::Report::default()
        });
        let member = join.listener(duty).drain(drain).await?;
        self.admin
            .reporter
            .on_join(member.id(), member.serving(), Arc::clone(&self.custody));
        tracing::info!(peer = member.id(), service = self.options.service, "joined");
        tokio::spawn(log_first_lease(member.serving(), self.options.lease));
        Ok(member)
    }
}
