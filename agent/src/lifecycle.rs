//! The order in which an agent and a proxy start and stop.

use std::{
    future::{pending, ready},
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use api_client::{
    Client, Error, Peer, Result, Router,
    peer::{self, Drain, Join, Member},
};
use proto::v1::GetNamespaceRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    runtime::{Builder, Handle},
    time::{sleep, timeout},
};

use crate::{
    admin::Admin,
    custody::{Custody, Limits},
    health::{Check, Sickness},
    http::{
        self,
        incoming::ClientBody,
        listener::{Listener, Server},
        sockets::Socket,
    },
    log,
    options::{AgentOptions, MARGIN, ProxyOptions, RoutingOptions},
    process::{
        departure::Departure,
        duty::ServiceDuty,
        per_shard::PerShard,
        ports::Port,
        service::Service,
        upstream::{Ending, Upstreams},
    },
    report::Reporter,
    routing::{Namespace, Relay},
    signals::Signals,
};

/// Sets up the signals, the access log and the listener of `--admin`.
fn set_up(options: &RoutingOptions, service: Option<&str>, namespace: &str) -> Result<(Signals, Arc<Admin>)> {
    // The usual limit of 1,024 descriptors is too low for a proxy.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .ok();
    let signals = Signals::listen()?;
    let reporter = Reporter::new(service, namespace, options.access_log.as_deref(), options.hot_keys)?;
    let admin = Admin::new(reporter);
    if let Some(address) = options.admin {
        let admin = Arc::clone(&admin);
        Listener::bind("--admin", address, None)?.serve(Socket::own, move |request, _| ready(admin.respond(&request)));
    }
    Ok((signals, admin))
}

/// Binds `--listen` on a thread of its own, so that no crowd of requests delays a heartbeat or a health check.
fn bind(address: SocketAddr, options: &RoutingOptions) -> Result<Listener> {
    options.rules()?;
    let requests = start_runtime("requests")
        .map_err(|error| Error::invalid(format!("cannot start a thread: {error}"), "raise `ulimit -u`"))?;
    let _runtime = requests.enter();
    Listener::bind("--listen", address, options.tls.server()?)
}

fn start_runtime(name: &str) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = thread::Builder::new().name(name.to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}

fn serve(listener: Listener, relay: &Arc<Relay>, service: Option<Arc<dyn Upstreams>>) -> Server {
    tracing::info!(address = %listener.address, "accepting requests");
    let relay = Arc::clone(relay);
    listener.serve(Socket::incoming, move |request, client| {
        let (relay, mut service) = (Arc::clone(&relay), service.clone());
        async move { relay.handle(ClientBody::wrap(request), client, &mut service).await }
    })
}

/// Forwards requests for the time of `--linger`, and then finishes the running ones.
async fn linger(server: &Server, relay: &Relay, options: &RoutingOptions) {
    relay.begin_leaving();
    server.dismiss_http2();
    sleep(options.linger).await;
    tokio::join!(server.close(options.stop_timeout()), relay.close_streams());
}

/// Runs `mesh proxy` until it gets a signal.
///
/// # Errors
/// A flag is wrong, or the shard map cannot be loaded.
pub async fn run_proxy(client: Client, options: ProxyOptions) -> Result<u8> {
    let routing = &options.routing;
    let _log = log::start();
    let (mut signals, admin) = set_up(routing, None, &options.namespace)?;
    let listener = options.listen.map(|address| bind(address, routing)).transpose()?;
    let connect = async {
        let router = Router::connect(&options.namespace).client(client.clone()).await?;
        let id = options.namespace.clone();
        // Only a label depends on it.
        if let Ok(found) = client.get_namespace(GetNamespaceRequest { id }).await
            && !found.message.service.is_empty()
        {
            admin.reporter.service.set(found.message.service).ok();
        }
        Ok::<_, Error>(router)
    };
    let Some(router) = signals.or(connect).await else {
        return Ok(0);
    };
    let (rules, agents) = (routing.rules()?, http::client::Client::new(&routing.tls)?);
    let relay = Arc::new(Relay::new(
        rules,
        router?,
        &options.namespace,
        agents,
        Arc::clone(&admin.reporter),
    ));
    admin.relay.set(Arc::clone(&relay)).ok();
    let server = listener
        .map(|listener| serve(listener, &relay, None))
        .unwrap_or_default();
    admin.set_ready(true);
    signals.next().await;
    admin.set_ready(false);
    signals.or(linger(&server, &relay, routing)).await;
    admin.reporter.flush().await;
    Ok(0)
}

/// Runs `mesh agent` until it gets a signal or its service ends. Returns the service's exit code.
///
/// # Errors
/// A flag is wrong, the service does not become healthy, or the peer cannot join or fails.
pub async fn run_agent(client: Client, mut options: AgentOptions) -> Result<u8> {
    let _log = log::start();
    let (mut signals, admin) = set_up(&options.routing, Some(&options.service), options.namespace())?;
    let listener = options
        .listen
        .map(|address| bind(address, &options.routing))
        .transpose()?;
    let connect = Namespace::connect(&client, &options.service, options.namespace());
    let Some(namespace) = signals.or(connect).await.transpose()? else {
        return Ok(0);
    };
    options.check(namespace.is_exclusive, namespace.is_elastic)?;
    let _port = choose_port(&mut options)?;
    let limits = Limits {
        drain: options.routing.drain,
        settle: options.settle,
        exits_first: options.exits_first(),
    };
    let agent = Agent {
        peers: http::client::Client::new(&options.routing.tls)?,
        custody: Custody::new(&namespace.name, namespace.is_exclusive, limits),
        options: Arc::new(options),
        client,
        namespace,
        admin,
    };
    let result = match listener {
        Some(listener) if !agent.options.per_shard => agent.run_service(listener, &mut signals).await,
        listener => agent.run_per_shard(listener, &mut signals).await,
    };
    agent.admin.reporter.flush().await;
    result
}

/// Chooses the port of a service that has no `--upstream`. It is reserved until the result is dropped.
fn choose_port(options: &mut AgentOptions) -> Result<Option<Port>> {
    if options.per_shard || options.upstream.is_some() {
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
    /// The client for forwarded requests.
    peers: Arc<http::client::Client>,
    namespace: Namespace,
    custody: Arc<Custody>,
    admin: Arc<Admin>,
}

impl Agent {
    async fn run_service(&self, listener: Listener, signals: &mut Signals) -> Result<u8> {
        let (routing, service) = (&self.options.routing, Service::new(&self.options, &self.custody));
        let member = match signals.or(self.start_service(&service, listener.address)).await {
            Some(Ok(member)) => member,
            Some(Err(error)) => {
                service.stop().await;
                return Err(error);
            }
            None => return Ok(service.stop().await),
        };
        let (relay, server) = self.accept(listener, &member, service.clone())?;
        let outcome = tokio::select! {
            biased;
            ending = service.ending() => Err(ending),
            handed_over = self.serve_and_hand_over(&member, Some(&server), signals) => Ok(handed_over),
        };
        self.admin.set_ready(false);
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
                Ok(code)
            }
            Err(Ending::Sick(Sickness { why, responds })) => {
                tracing::error!(why, "the service is unhealthy: handing its shards over, and killing it");
                relay.note_ending("has failed its health checks".to_owned());
                member.mark_failed();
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
    async fn start_service(&self, service: &Arc<Service>, listener: SocketAddr) -> Result<Member> {
        let duty = ServiceDuty::new(&self.options, Arc::clone(service))?;
        let own = own_address(&self.client, listener)?;
        if let Err(error) = service.start().await {
            if let Err(error) = self.describe_peer(own).report_failed_start().await {
                tracing::info!(%error, "cannot report the failed start");
            }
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
        let departure = Departure::new(&self.options, Arc::clone(service), self.namespace.router.clone());
        let member = self.join(own, Arc::new(duty), Arc::new(departure)).await?;
        if let Some(proof) = member.exit_proof() {
            service.share_proof(proof);
        }
        tokio::spawn(Arc::clone(service).replace_when_stale());
        Ok(member)
    }

    async fn run_per_shard(&self, listener: Option<Listener>, signals: &mut Signals) -> Result<u8> {
        let processes = PerShard::new(&self.options, &self.custody);
        let (address, _port) = match &listener {
            Some(listener) => (listener.address, None),
            None => self
                .reserve_endpoint()
                .map(|port| (([0, 0, 0, 0], port.number).into(), Some(port)))?,
        };
        let join = self.join(
            own_address(&self.client, address)?,
            processes.clone(),
            processes.clone(),
        );
        let Some(member) = signals.or(join).await.transpose()? else {
            return Ok(0);
        };
        processes.member.set(member.clone()).ok();
        let routed = listener
            .map(|listener| self.accept(listener, &member, processes.clone()))
            .transpose()?;
        let server = routed.as_ref().map(|(_, server)| server);
        let result = self.serve_and_hand_over(&member, server, signals).await;
        processes.kill_all().await;
        if let Some((relay, server)) = routed {
            signals.or(linger(&server, &relay, &self.options.routing)).await;
        }
        result.map(|()| 0)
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
        listener: Listener,
        member: &Member,
        upstreams: Arc<dyn Upstreams>,
    ) -> Result<(Arc<Relay>, Server)> {
        let relay = Arc::new(Relay::of_peer(
            self.options.rules()?,
            self.namespace.clone(),
            member.clone(),
            Arc::clone(&self.custody),
            self.peers.clone(),
            Arc::clone(&self.admin.reporter),
        ));
        self.admin.relay.set(Arc::clone(&relay)).ok();
        let server = serve(listener, &relay, Some(upstreams));
        Ok((relay, server))
    }

    /// Serves until a signal comes or the peer fails. A second signal ends the hand-over.
    async fn serve_and_hand_over(&self, member: &Member, server: Option<&Server>, signals: &mut Signals) -> Result<()> {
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
        tracing::info!("handing the shards over");
        server.inspect(|server| server.dismiss_http2());
        signals.or(member.stop()).await.unwrap_or(Ok(()))
    }

    fn describe_peer(&self, own: SocketAddr) -> Join {
        let options = &self.options;
        let restart = 3 * options.routing.drain + options.settle + options.health.start_timeout;
        let mut join = Peer::join(&options.service, options.advertise.clone().unwrap_or(own.to_string()))
            .client(self.client.clone())
            .zone(options.zone.clone().unwrap_or_default())
            .restart_wait(options.restart_wait)
            .stop_within(options.routing.stop_timeout())
            .callback_timeout(restart + options.hook_timeout + MARGIN);
        if !options.takes_all_namespaces() {
            join = join.only_namespace(options.namespace());
        }
        if let Some(lease) = options.lease {
            join = join.lease(lease);
        }
        if let Some(weight) = options.weight {
            join = join.weight(weight);
        }
        if let Some(folder) = &options.state_dir {
            join = join.run_dir(folder);
        }
        join
    }

    async fn join(&self, own: SocketAddr, duty: Arc<dyn peer::Listener>, drain: Arc<dyn Drain>) -> Result<Member> {
        let member = self.describe_peer(own).listener(duty).drain(drain).await?;
        self.admin
            .reporter
            .on_join(member.id(), member.serving(), Arc::clone(&self.custody));
        tracing::info!(peer = member.id(), service = self.options.service, "joined");
        tokio::spawn(log_first_lease(member.serving(), self.options.lease));
        Ok(member)
    }
}

/// The mesh may grant less than was asked for. An operator should learn that before an outage.
async fn log_first_lease(serving: peer::Serving, asked: Option<Duration>) {
    while serving.lease() == peer::Lease::Pending {
        sleep(Duration::from_millis(100)).await;
    }
    let peer::Lease::Held { left } = serving.lease() else {
        return;
    };
    let lease_s = left.as_secs() + 1;
    if asked > Some(left + MARGIN) {
        tracing::warn!(
            lease_s,
            "the mesh grants less than --lease: its setting `presence.lease` is the limit"
        );
    } else {
        tracing::info!(lease_s, "lease granted");
    }
}

/// Returns a listener's address. If that is a wildcard, it takes this machine's address on the way to the mesh.
fn own_address(client: &Client, listener: SocketAddr) -> Result<SocketAddr> {
    if !listener.ip().is_unspecified() {
        return Ok(listener);
    }
    // Connecting a UDP socket sends nothing.
    let toward = |node: &api_client::Endpoint| {
        let socket = UdpSocket::bind((listener.ip(), 0)).ok()?;
        socket
            .connect((node.host().trim_matches(['[', ']']), node.port()))
            .ok()?;
        Some(SocketAddr::new(
            socket.local_addr().ok()?.ip().to_canonical(),
            listener.port(),
        ))
    };
    client.endpoints().iter().find_map(toward).ok_or_else(|| {
        let hint = "give --listen an address of this machine instead of a wildcard";
        Error::invalid("cannot find this machine's address", hint)
    })
}
