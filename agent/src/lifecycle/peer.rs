//! The way in which an agent describes itself to the mesh.

use std::{
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use api_client::{
    Client, Error, Peer, Result,
    peer::{self, Join},
};
use tokio::time::sleep;

use crate::{
    mode::Mode,
    options::{AgentOptions, MARGIN},
};

pub(super) fn endpoint(options: &AgentOptions, own: SocketAddr) -> String {
    options.advertise.clone().unwrap_or(own.to_string())
}

/// Describes the peer, apart from its request rules.
pub(super) fn describe_peer(client: &Client, options: &AgentOptions, own: SocketAddr) -> Join {
    let restart = 3 * options.routing.time_to_save() + options.settle + options.health.start_timeout;
    let mut join = Peer::join(&options.service, endpoint(options, own))
        .client(client.clone())
        .zone(options.zone.clone().unwrap_or_default())
        .restart_wait(options.restart_wait)
        .stop_within(options.routing.stop_timeout())
        .callback_timeout(restart + options.hook_timeout + MARGIN);
    if let Some(namespace) = Mode::of(options).shard_filter(options).only_namespace {
        join = join.only_namespace(namespace);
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

/// The mesh may grant less than was asked for. An operator should learn that before an outage.
pub(super) async fn log_first_lease(serving: peer::Serving, asked: Option<Duration>) {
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
            "the mesh grants less than --lease: the namespace's lease is the limit; raise it with `mesh namespaces policy --lease`"
        );
    } else {
        tracing::info!(lease_s, "lease granted");
    }
}

/// Returns a listener's address. If that is a wildcard, it takes this machine's address on the way to the mesh.
pub(super) fn own_address(client: &Client, listener: SocketAddr) -> Result<SocketAddr> {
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

/// Keeps a service whose new processes fail from looking stopped on purpose.
pub(super) async fn report_failed_start(peer: Join, reason: &str) {
    if let Err(error) = peer.report_failed_start_because(reason).await {
        tracing::info!(%error, "cannot report the failed start");
    }
}
