//! The Rust SDK's router against real nodes.

use std::time::Duration;

use api_client::{Client, Router};
use node_harness::{Mesh, Options, Programs, wait_until};
use proto::v1::LocateShardRequest;

use super::{
    moves::create,
    world::{SOON, client, register, wait},
};

const KEY: &str = "customer-17";

/// Starts one node with a namespace whose shards belong to the peer `p1`.
fn start(program: &str) -> (Mesh, String) {
    let mesh = Mesh::start_as(
        Options {
            nodes: 1,
            ..Options::default()
        },
        program,
    )
    .unwrap();
    register(&mesh, "p1");
    let namespace = create(&mesh, 16);
    (mesh, namespace)
}

fn refusal(sdk: Client, namespace: &str) -> api_client::Error {
    wait(Router::connect(namespace).client(sdk).into_future()).unwrap_err()
}

#[test]
fn router_with_a_join_credential_survives_an_outage_and_starts_from_its_file() {
    let (mut mesh, namespace) = start("meshkit-node");
    let as_service = |service: &str| {
        client(&mesh, "read")
            .with_token(&mesh.service_token(service).unwrap().into())
            .unwrap()
    };
    assert_eq!(refusal(as_service("other"), &namespace).code(), "scope_missing");
    assert_eq!(refusal(client(&mesh, "read"), &namespace).code(), "scope_missing");
    assert_eq!(refusal(client(&mesh, "admin"), "").code(), "invalid_argument");
    let unknown = refusal(as_service("other"), "other");
    assert!(unknown.hint().contains("mesh namespaces create other"), "{unknown}");

    let (sdk, file) = (as_service(&namespace), mesh.scratch().join("map"));
    let connect = || Router::connect(&namespace).client(sdk.clone());
    std::fs::write(&file, "damaged").unwrap();
    let router = wait(connect().cache(&file).into_future()).unwrap();
    let route = router.owner(KEY).unwrap();
    let request = LocateShardRequest {
        namespace: namespace.clone(),
        key: KEY.into(),
    };
    let shard = wait(sdk.locate_shard(request)).unwrap().message;
    assert_eq!(
        (route.peer(), route.shard(), route.token()),
        ("p1", shard.shard, shard.token.into())
    );

    mesh.kill(1).unwrap();
    wait_until(SOON, "a believed route", || router.owner(KEY).unwrap().believed()).unwrap();
    wait(router.close());
    let late = wait(connect().timeout(Duration::from_millis(100)).into_future()).unwrap_err();
    assert_eq!(late.code(), "deadline_exceeded");
    let router = wait(connect().cache(&file).timeout(Duration::ZERO).into_future()).unwrap();
    let route = router.owner(KEY).unwrap();
    assert!(route.believed());
    assert_eq!(route.endpoints()[0], shard.owner_endpoints[0]);

    mesh.restart(1).unwrap();
    // Without a file, it waits for the node.
    wait(connect().timeout(2 * SOON).into_future()).unwrap();
    wait_until(SOON, "a confirmed map", || !router.believed()).unwrap();
}

#[test]
fn released_node_serves_a_router() {
    let (mesh, namespace) = start(Programs::RELEASED_NODE);
    let sdk = client(&mesh, "observe");
    assert_eq!(refusal(sdk.clone(), "other").code(), "not_found");
    let router = wait(Router::connect(namespace).client(sdk).into_future()).unwrap();
    assert_eq!(router.owner(KEY).unwrap().peer(), "p1");
    wait_until(SOON, "a confirmed map", || !router.believed()).unwrap();
}
