//! The order in which a proxy starts and stops, and the steps that an [`agent`] shares with it.

mod agent;
mod keys;
mod peer;
mod pool;
mod shared;

use std::{net::SocketAddr, sync::Arc};

use agent_relay::{Listener, Namespace, Relay, Reporter, Role, Server, Signals, TlsOptions};
use api_client::{Client, Error, Result};
use futures::future::join;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

pub use self::{agent::run_agent, keys::store_error};
use crate::{
    admin::Admin,
    log,
    options::{ProxyOptions, RoutingOptions},
    threads,
};

/// Sets up the access log and the listener of `--admin`.
fn set_up(options: &RoutingOptions, service: Option<&str>, namespace: &str) -> Result<Arc<Admin>> {
    // The usual limit of 1,024 descriptors is too low for a proxy. An agent's commands get the old limit back.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .ok();
    let reporter = Reporter::new(service, namespace, options.access_log.as_deref(), options.hot_keys)?;
    let admin = Admin::new(reporter);
    if let Some(address) = options.admin {
        let admin = Arc::clone(&admin);
        let runtime = threads::start("admin")?;
        let _runtime = runtime.enter();
        Listener::bind("--admin", address, &TlsOptions::default())?.serve_admin(move |request| {
            let admin = Arc::clone(&admin);
            async move { admin.respond(&request).await }
        });
    }
    Ok(admin)
}

/// Binds `--listen` on a thread of its own.
fn bind(address: SocketAddr, options: &RoutingOptions) -> Result<Listener> {
    let requests = threads::start("requests")?;
    let _runtime = requests.enter();
    Listener::bind("--listen", address, &options.tls.options())
}

/// Runs the process that starts an agent's keepers, and returns its exit code. Call it before any other thread exists.
#[must_use]
pub fn run_spawner() -> u8 {
    log::send_to(|| agent_keeper::Lines);
    agent_keeper::run_spawner()
}

fn keeper_error(error: agent_keeper::Error) -> Error {
    Error::invalid(error.detail, error.hint)
}

/// Forwards requests for the time of `--linger`, and then finishes the running ones.
async fn linger(server: &Server, relay: &Relay, options: &RoutingOptions) {
    relay.begin_leaving();
    server.dismiss_http2();
    sleep(options.linger).await;
    let closed = join(server.close(options.stop_timeout()), relay.close_streams());
    tokio::select! {
        _ = closed => {}
        () = relay.end_streams_without_key() => {}
    }
}

/// Runs `mesh proxy` until it gets a signal.
///
/// # Errors
/// A flag is wrong, or the shard map cannot be loaded.
pub async fn run_proxy(client: Client, options: ProxyOptions) -> Result<u8> {
    let routing = &options.routing;
    let _log = log::start();
    let mut signals = Signals::of_proxy()?;
    let admin = set_up(routing, None, &options.namespace)?;
    let listener = options.listen.map(|address| bind(address, routing)).transpose()?;
    let own_rules = routing.own_rules()?;
    let connect = async {
        let namespace = Namespace::connect(&client, &options.namespace).await?;
        let followed = namespace.follow(own_rules, Role::Proxy).await?;
        Ok::<_, Error>((namespace, followed))
    };
    let Some((namespace, followed)) = signals.or(connect).await.transpose()? else {
        return Ok(0);
    };
    if !namespace.service.is_empty() {
        admin.reporter.service.set(namespace.service.clone()).ok();
    }

    let agents = agent_relay::Client::new(&routing.tls.options())?;
    let reports = Arc::clone(&admin.reporter).report_as_proxy(client, followed.key_rules());
    let _reports = AbortOnDropHandle::new(tokio::spawn(reports));

    let reporter = Arc::clone(&admin.reporter);
    let relay = Arc::new(Relay::new(routing.settings(), &namespace, followed, agents, reporter));
    admin.relay.set(Arc::clone(&relay)).ok();
    let server = listener.map(|listener| relay.serve(listener)).unwrap_or_default();
    admin.set_ready(true);
    signals.next().await;
    admin.set_ready(false);
    signals.or(linger(&server, &relay, routing)).await;
    admin.reporter.flush().await;
    Ok(0)
}
