//! With default settings, voters in distant regions serve writes and linearizable reads, and keep one leader.

mod deposed;

use std::time::{Duration, Instant};

use harness::{
    Mesh, Network, Options, SOON,
    api::{
        clients::client,
        history::lists,
        metrics::metrics_of,
        nodes::{leader, status_of},
        records::{register, unique},
    },
    wait_until,
};

use crate::services::serving::Serving;

/// Latency from a node to the bridge. A round trip between two nodes takes four times as long.
const TO_SWITCH: Duration = Duration::from_millis(45);
/// The shortest expected round trip, given 10 % of jitter.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(160);
/// Duration of the load. It is much longer than a leader lasts without a quorum's confirmation.
const USED_FOR: Duration = Duration::from_secs(6);

/// Returns the longest round trip in a node's metrics.
fn round_trip(mesh: &Mesh, node: u64) -> Duration {
    let text = metrics_of(mesh, node);
    let times = text.lines().filter_map(|line| {
        line.strip_prefix("meshkit_raft_member_round_trip_seconds{")?
            .split_once("} ")
    });
    let longest = times.filter_map(|(_, time)| time.parse().ok()).fold(0.0, f64::max);
    Duration::from_secs_f64(longest)
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
#[cfg_attr(all(missing = "vde", not(missing = "namespaces")), ignore = "needs vde")]
fn distant_voters_serve_with_default_settings() {
    let name = "cluster::latency::distant_voters_serve_with_default_settings";
    let Some(network) = Network::enter(name, 3).unwrap() else {
        return;
    };
    let _wires = network.add_latency(TO_SWITCH).unwrap();
    let mut mesh = Mesh::start_in_network(network, Options::default()).unwrap();
    wait_until(SOON, "the latency to be measured", || {
        mesh.ids()
            .into_iter()
            .all(|node| round_trip(&mesh, node) >= ROUND_TRIP_MIN)
    })
    .unwrap();
    let (sdk, serving) = (client(&mesh, "read"), Serving::start(&mesh));
    let (leads, begun) = (leader(&mesh), Instant::now());
    let term = status_of(&mesh, &sdk, leads).unwrap().term;
    while begun.elapsed() < USED_FOR {
        register(&mesh, &unique("distant"));
        lists(&mesh);
    }
    mesh.mesh(["status"]).ok().unwrap();
    let status = status_of(&mesh, &sdk, leads).unwrap();
    assert_eq!((status.term, status.quorum), (term, true), "one leader stayed");
    assert!(status.warnings.is_empty(), "{:?}", status.warnings);

    mesh.kill(leads).unwrap();
    register(&mesh, &unique("after"));
    serving.assert_unharmed();
    mesh.stop().unwrap();
}
