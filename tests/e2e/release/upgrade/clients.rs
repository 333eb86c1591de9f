//! Today's SDKs work with the release's nodes, and with its sentinel.

use api_client::{
    Router,
    shards::{Options, ShardMap},
};
use harness::{
    Mesh, Programs, SOON,
    api::{
        clients::{client, wait},
        nodes::admin,
        records::{create_active_namespace, register},
    },
    wait_until,
};
use serde_json::json;

use super::versions::released_mesh_of_one;
use crate::services::{
    PYTHON, RUST,
    example_peers::{ExamplePeers, NAMESPACE, endpoint},
    regional_crash::crash_after_failover,
};

fn start_map(mesh: &Mesh) -> ShardMap {
    let options = Options {
        cache: Some(mesh.scratch().join("shards.map")),
        ..Options::default()
    };
    wait(ShardMap::start(&client(mesh, "observe"), options))
}

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn peer_and_router_work_with_a_released_leader_and_after_its_upgrade() {
    let mut mesh = released_mesh_of_one();
    let mut fleet = ExamplePeers::new(&mesh, &["p1"], 8);
    fleet.stop(&["p1"]);
    // A peer that kept sending HANDING_OVER would have stopped because its lease ran out.
    assert_eq!(fleet.stop_reasons(), ["Leaving"; 8]);

    let endpoints = |map: &ShardMap| map.locate(NAMESPACE, b"key").unwrap().endpoints().join(",");
    let map = start_map(&mesh);
    wait(map.wait(SOON)).unwrap();
    assert_eq!(endpoints(&map), endpoint("p1"));
    // A returning peer keeps the shards, however long the upgrade takes.
    fleet.start("p1");
    let _processes = fleet.processes;
    mesh.kill(1).unwrap();
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();

    let patch = json!({ "id": "p1", "endpoints": ["moved.example:1"] });
    let revision = admin(&mesh).call("PatchPeer", patch).ok().revision();
    wait(map.reach(revision, SOON)).unwrap();
    assert_eq!(endpoints(&map), "moved.example:1");
    wait(map.close());
    mesh.kill(1).unwrap();
    assert_eq!(endpoints(&start_map(&mesh)), "moved.example:1", "from the file");
}

#[test]
#[cfg_attr(missing = "released", ignore = "needs released")]
fn released_node_serves_a_router() {
    let mesh = released_mesh_of_one();
    register(&mesh, "p1");
    let namespace = create_active_namespace(&mesh, 16);
    let connect = |namespace: &str| {
        wait(
            Router::connect(namespace)
                .client(client(&mesh, "observe"))
                .into_future(),
        )
    };

    assert_eq!(connect("other").unwrap_err().code(), "not_found");
    let router = connect(&namespace).unwrap();
    assert_eq!(router.owner("customer-17").unwrap().peer(), "p1");
    wait_until(SOON, "a confirmed map", || !router.believed()).unwrap();
}

#[test]
#[cfg_attr(any(missing = "released", missing = "sdk"), ignore = "needs released and sdk")]
fn released_sentinel_reports_the_crashes_of_both_sdks_to_the_new_region() {
    crash_after_failover(&[RUST, PYTHON], Some(Programs::RELEASED_MESH));
}
