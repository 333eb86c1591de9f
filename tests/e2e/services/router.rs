//! The Rust SDK's router against real nodes.

use std::time::Duration;

use api_client::{
    Client, Context, Router,
    context::{Environment, Flags},
};
use harness::{
    Mesh, Network, Options, SOON,
    api::{
        clients::{client, wait},
        nodes::{agreed, follower, leader},
        records::{create_active_namespace, register},
        watchers::{Form, Watcher},
    },
    presets::mesh_of_one,
    wait_until,
};
use proto::v1::LocateShardRequest;

const KEY: &str = "customer-17";

/// Starts one node with a namespace whose shards belong to the peer `p1`.
fn start() -> (Mesh, String) {
    let mesh = mesh_of_one();
    register(&mesh, "p1");
    let namespace = create_active_namespace(&mesh, 16);
    (mesh, namespace)
}

fn refusal(sdk: Client, namespace: &str) -> api_client::Error {
    wait(Router::connect(namespace).client(sdk).into_future()).unwrap_err()
}

#[test]
fn router_with_a_join_credential_survives_an_outage_and_starts_from_its_file() {
    let (mut mesh, namespace) = start();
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

/// Connects a router that tries these nodes in order.
fn router_at(mesh: &Mesh, nodes: &[u64], namespace: &str) -> Router {
    let endpoints: Vec<&str> = nodes
        .iter()
        .map(|node| mesh.node(*node).unwrap().api.as_str())
        .collect();
    let flags = Flags {
        context: Some(mesh.context("observe")),
        endpoints: Some(endpoints.join(",")),
        ..Flags::default()
    };
    let sdk = Client::new(&Context::load(&flags, &Environment::default()).unwrap()).unwrap();
    wait(Router::connect(namespace).client(sdk).into_future()).unwrap()
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn router_on_a_partitioned_follower_moves_to_another_node_or_only_believes() {
    let name = "services::router::router_on_a_partitioned_follower_moves_to_another_node_or_only_believes";
    let Some(network) = Network::enter(name, 3).unwrap() else {
        return;
    };
    let mesh = Mesh::start_in_network(network, Options::default()).unwrap();
    register(&mesh, "p1");
    let namespace = create_active_namespace(&mesh, 1);
    register(&mesh, "p2");
    let (cut_off, other) = (follower(&mesh), leader(&mesh));
    let confined = router_at(&mesh, &[cut_off], &namespace);
    let free = router_at(&mesh, &[cut_off, other], &namespace);
    mesh.network().unwrap().isolate(cut_off).unwrap();
    let shard = format!("{namespace}/0");
    mesh.mesh_at(other, ["shards", "move", &shard, "--to", "p2", "--yes"])
        .unwrap()
        .ok()
        .unwrap();

    wait_until(SOON, "a believed route", || confined.believed()).unwrap();
    let has_new_owner = |router: &Router| {
        router
            .owner(KEY)
            .is_ok_and(|route| route.peer() == "p2" && !route.believed())
    };
    wait_until(SOON, "the new owner", || has_new_owner(&free)).unwrap();
    let route = confined.owner(KEY).unwrap();
    assert_eq!((route.peer(), route.believed()), ("p1", true));
    mesh.network().unwrap().reconnect(cut_off).unwrap();
    wait_until(SOON, "the new owner", || has_new_owner(&confined)).unwrap();
}

#[test]
fn election_ends_no_watch_of_a_surviving_node() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    agreed(&mesh);
    let watcher = Watcher::stays(&mesh, follower(&mesh), Form::Grpc);
    mesh.kill(leader(&mesh)).unwrap();
    watcher.reaches(register(&mesh, "p1").changed_revision);
    // An idle watch gets one message a second, so these span the time that a node may go unconfirmed.
    let count = watcher.told().len();
    wait_until(SOON, "progress", || watcher.told().len() >= count + 5).unwrap();
    assert_eq!((watcher.streams(), watcher.refusals()), (1, Vec::new()));
}
