//! The order in which an agent and a proxy start and stop.

use std::{
    future::{pending, ready},
    io::{self, IsTerminal as _},
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

use api_client::{
    Client, Error, Peer, Result, Router,
    peer::{self, Member},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    runtime::{Builder, Handle},
    time::{sleep, timeout},
};
use tracing_subscriber::EnvFilter;

use crate::{
    admin::Admin,
    health::Check,
    http::{
        self,
        listener::{Listener, Server},
        sockets::Socket,
    },
    options::{AgentOptions, NoKey, ProxyOptions, RoutingOptions},
    process::{
        duty::ServiceDuty,
        per_shard::{Joined, PerShard},
        service::{Ending, Service},
    },
    routing::{Namespace, Relay},
    signals::Signals,
};

/// Added to the time limits that the flags give, for the agent's own work.
const MARGIN: Duration = Duration::from_secs(5);
/// The time for the last frames of forwarded WebSockets.
const CLOSE_PAUSE: Duration = Duration::from_millis(50);

/// Sets up the log, the signals and the listener of `--admin`.
fn set_up(options: &RoutingOptions) -> Result<(Signals, Arc<Admin>)> {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_env("MESH_LOG").unwrap_or_else(|_| EnvFilter::new("info")))
        .with_ansi(io::stderr().is_terminal())
        .with_writer(io::stderr)
        .try_init()
        .ok();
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
    let admin = Admin::new();
    if let Some(address) = options.admin {
        let admin = Arc::clone(&admin);
        Listener::bind("--admin", address, None)?.serve(Socket::own, move |request, _| ready(admin.respond(&request)));
    }
    Ok((signals, admin))
}

/// Binds `--listen` on a thread of its own, so that no crowd of requests delays a heartbeat or a health check.
fn bind(address: SocketAddr, options: &RoutingOptions) -> Result<Listener> {
    options.rules(NoKey::Refuse)?;
    let requests = start_runtime("requests")
        .map_err(|error| Error::invalid(format!("cannot start a thread: {error}"), "raise `ulimit -u`"))?;
    let _runtime = requests.enter();
    Listener::bind("--listen", address, options.tls.acceptor()?)
}

fn start_runtime(name: &str) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = thread::Builder::new().name(name.to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}

fn serve(listener: Listener, relay: &Arc<Relay>, service: Option<Arc<Service>>) -> Server {
    tracing::info!(address = %listener.address, "accepting requests");
    let relay = Arc::clone(relay);
    listener.serve(Socket::incoming, move |request, client| {
        let (relay, mut service) = (Arc::clone(&relay), service.clone());
        async move { relay.handle(request, client, &mut service).await }
    })
}

/// Forwards requests for the time of `--linger`, and then finishes the running ones.
async fn linger(server: &Server, relay: &Relay, options: &RoutingOptions) {
    relay.begin_leaving();
    sleep(options.linger).await;
    relay.closing.cancel();
    tokio::join!(server.close(options.drain), sleep(CLOSE_PAUSE));
}

/// Runs `mesh proxy` until it gets a signal.
///
/// # Errors
/// A flag is wrong, or the shard map cannot be loaded.
pub async fn run_proxy(client: Client, options: ProxyOptions) -> Result<u8> {
    let routing = &options.routing;
    let (mut signals, admin) = set_up(routing)?;
    let listener = options.listen.map(|address| bind(address, routing)).transpose()?;
    let Some(router) = signals
        .or(Router::connect(&options.namespace).client(client).into_future())
        .await
    else {
        return Ok(0);
    };
    let (rules, agents) = (routing.rules(NoKey::Refuse)?, http::client::Client::new(&routing.tls)?);
    let relay = Arc::new(Relay::new(
        rules,
        router?,
        &options.namespace,
        agents,
        Arc::clone(&admin.metrics),
    ));
    admin.relay.set(Arc::clone(&relay)).ok();
    let server = listener
        .map(|listener| serve(listener, &relay, None))
        .unwrap_or_default();
    admin.set_ready(true);
    signals.next().await;
    admin.set_ready(false);
    signals.or(linger(&server, &relay, routing)).await;
    Ok(0)
}

/// Runs `mesh agent` until it gets a signal or its service ends. Returns the service's exit code.
///
/// # Errors
/// A flag is wrong, the service does not become healthy, or the peer cannot join or fails.
pub async fn run_agent(client: Client, options: AgentOptions) -> Result<u8> {
    let (mut signals, admin) = set_up(&options.routing)?;
    let Some(address) = options.listen else {
        return run_per_shard(&client, &options, &mut signals, &admin).await;
    };
    let (routing, service) = (&options.routing, Service::new(&options));
    let started = signals
        .or(start(&client, &options, bind(address, routing)?, &service, &admin))
        .await;
    let (member, relay, server) = match started {
        Some(Ok(started)) => started,
        Some(Err(error)) => {
            service.stop(routing.drain).await;
            return Err(error);
        }
        None => return Ok(service.stop(routing.drain).await),
    };
    admin.set_ready(true);
    let hand_over = async {
        signals.next().await;
        admin.set_ready(false);
        tracing::info!("handing the shards over");
        signals.or(member.stop()).await.unwrap_or(Ok(()))
    };
    let outcome = tokio::select! {
        biased;
        ending = service.ending() => Err(ending),
        handed_over = hand_over => Ok(handed_over),
        Err(error) = member.wait() => Ok(Err(error)),
    };
    admin.set_ready(false);
    let result = match outcome {
        Ok(Ok(())) => {
            signals.or(linger(&server, &relay, routing)).await;
            let code = service.stop(routing.drain).await;
            member.abort().await;
            return Ok(code);
        }
        Ok(Err(error)) => Err(error),
        Err(Ending::Exited(code)) => {
            tracing::error!(code, "the service has exited: giving its shards up");
            Ok(code)
        }
        Err(Ending::Unhealthy(why)) => {
            tracing::error!(why, "the service is unhealthy: handing its shards over, and killing it");
            timeout(routing.drain, member.stop()).await.ok();
            Ok(1)
        }
    };
    // Only the end of all its processes frees the shards.
    service.stop(Duration::ZERO).await;
    member.abort().await;
    signals.or(linger(&server, &relay, routing)).await;
    result
}

/// Starts the service, joins for it, and accepts requests.
async fn start(
    client: &Client,
    options: &AgentOptions,
    listener: Listener,
    service: &Arc<Service>,
    admin: &Admin,
) -> Result<(Member, Arc<Relay>, Server)> {
    let (routing, namespace) = (&options.routing, options.namespace.as_ref().unwrap_or(&options.service));
    if routing.tls.tls_cert.is_some() != routing.tls.tls_ca.is_some() {
        let detail = "cannot forward requests: agents need TLS both on their listeners and between them";
        return Err(Error::invalid(
            detail,
            "give --tls-cert, --tls-key and --tls-ca together",
        ));
    }
    let (rules, agents) = (routing.rules(options.no_key)?, http::client::Client::new(&routing.tls)?);
    let found = Namespace::connect(client, &options.service, namespace).await?;
    if found.is_exclusive && options.cache.is_none() {
        let detail = format!(
            "cannot serve {namespace}: --cache is missing, and a service that remembers a shard can lose updates"
        );
        let hint = "give --cache none if it keeps nothing between requests, or else token, hooks or restart";
        return Err(Error::invalid(detail, hint));
    }
    let duty = Arc::new(ServiceDuty::new(options, Arc::clone(service))?);
    service.start().await?;
    let own = own_address(client, listener.address)?;
    if let Some(upstream) = options.upstream.filter(|_| !own.ip().is_loopback()) {
        let exposed = SocketAddr::new(own.ip(), upstream.port()).to_string();
        if Check::Tcp.run(&service.client, &exposed).await.is_ok() {
            tracing::warn!(
                exposed,
                "clients can bypass the agent: make the service listen only on loopback"
            );
        }
    }
    let member = join(client, options, own.to_string(), duty).await?;
    if let Some(proof) = member.exit_proof() {
        service.share_proof(proof);
    }
    let relay = Arc::new(Relay::of_peer(
        rules,
        found,
        member.clone(),
        agents,
        Arc::clone(&admin.metrics),
    ));
    admin.relay.set(Arc::clone(&relay)).ok();
    let server = serve(listener, &relay, Some(Arc::clone(service)));
    Ok((member, relay, server))
}

async fn run_per_shard(client: &Client, options: &AgentOptions, signals: &mut Signals, admin: &Admin) -> Result<u8> {
    let duty = PerShard::new(options);
    let start = async {
        let Namespace { is_exclusive, .. } = Namespace::connect(client, &options.service, &options.service).await?;
        // No request comes here, but the peer's name derives from its endpoint. This port is free, and stays so.
        let listener = Listener::bind("--advertise", ([0, 0, 0, 0], 0).into(), None)?;
        let own = own_address(client, listener.address)?;
        let member = join(client, options, own.to_string(), duty.clone()).await?;
        Ok::<_, Error>((Joined { member, is_exclusive }, listener))
    };
    let Some((joined, _listener)) = signals.or(start).await.transpose()? else {
        return Ok(0);
    };
    let member = joined.member.clone();
    duty.joined.send_replace(Some(joined));
    admin.set_ready(true);
    let failed = signals.or(member.wait()).await;
    admin.set_ready(false);
    let result = match failed {
        Some(result) => result,
        None => signals.or(member.stop()).await.unwrap_or(Ok(())),
    };
    duty.kill_all().await;
    result.map(|()| 0)
}

async fn join(client: &Client, options: &AgentOptions, own: String, duty: Arc<dyn peer::Listener>) -> Result<Member> {
    let drain = options.routing.drain;
    let mut join = Peer::join(&options.service, options.advertise.clone().unwrap_or(own))
        .client(client.clone())
        .listener(duty)
        .zone(options.zone.clone().unwrap_or_default())
        .restart_wait(options.restart_wait)
        .stop_within(peer::STOP_WITHIN.max(drain + MARGIN))
        .callback_timeout(2 * drain + options.start_timeout + options.hook_timeout + MARGIN);
    if let Some(lease) = options.lease {
        join = join.lease(lease);
    }
    if let Some(weight) = options.weight {
        join = join.weight(weight);
    }
    if let Some(folder) = &options.state_dir {
        join = join.run_dir(folder);
    }
    let member = join.await?;
    tracing::info!(peer = member.id(), service = options.service, "joined");
    Ok(member)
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
