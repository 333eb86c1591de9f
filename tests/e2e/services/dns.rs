//! Name servers that are silent or fail. The system's resolver asks the second one after 5 s.

use std::fs;

use api_client::{CallOptions, Consistency, methods::GetPeer};
use harness::{
    DnsMode, Mesh, Network, Options, RegionOptions, Regions, SOON,
    api::{
        clients::{client, only, wait},
        nodes::{follower, leader},
        records::registration,
    },
    presets::stable_leader,
    wait_until,
};
use proto::v1::{GetPeerRequest, RegisterPeerRequest};

use super::{PYTHON, RUST, Services, create_with_token, python_error, run, serving::Serving, shell, shorten_leases};

fn enter(test: &str, nodes: u64) -> Option<Network> {
    Network::enter(&format!("services::dns::{test}"), nodes).unwrap()
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn restarted_node_rejoins_if_one_name_server_is_silent_or_both_fail() {
    let Some(mut network) = enter("restarted_node_rejoins_if_one_name_server_is_silent_or_both_fail", 3) else {
        return;
    };
    let [first, second] = network.use_names().unwrap();
    let mut mesh = Mesh::start_in_network(network, stable_leader()).unwrap();
    let (admin, node) = (client(&mesh, "admin"), follower(&mesh));
    let register = |id: &str| {
        let request = RegisterPeerRequest {
            id: id.to_owned(),
            endpoints: vec!["127.0.0.1:1".to_owned()],
            ..RegisterPeerRequest::default()
        };
        wait(admin.register_peer(request)).unwrap();
    };
    let wait_for_read = |mesh: &Mesh, id: &str, consistency| {
        let options = CallOptions {
            consistency: Some(consistency),
            ..only(mesh, node)
        };
        let read = || wait(admin.call::<GetPeer>(GetPeerRequest { id: id.to_owned() }, options.clone()));
        wait_until(SOON, id, || read().is_ok()).unwrap();
    };
    register("before");

    // A linearizable read needs a connection that the restarted node has opened itself.
    first.set(DnsMode::Silent);
    mesh.kill(node).unwrap();
    mesh.restart(node).unwrap();
    wait_for_read(&mesh, "before", Consistency::Linearizable);
    assert!(first.faults() > 0);

    // The node has yet to look up the leader's API, to which it forwards this request.
    let api = &mesh.node(node).unwrap().api;
    let (token, body) = (mesh.scratch().join("header"), registration("forwarded"));
    fs::write(&token, format!("authorization: Bearer {}", mesh.info().tokens.operate)).unwrap();
    shell(
        &mesh,
        &format!(
            "curl -sS --fail-with-body --cacert ca.crt --resolve api-{node}.mesh.test:7400:10.98.{node}.2 -H @{token:?} \
         -H 'mesh-route: forward' -H 'content-type: application/json' -d '{body}' {api}/meshkit/peers >&2"
        ),
    );

    // The leader and the client reach the node at its last known address.
    first.set(DnsMode::Failing);
    second.set(DnsMode::Failing);
    mesh.kill(node).unwrap();
    register("without-dns");
    mesh.restart(node).unwrap();
    wait_for_read(&mesh, "without-dns", Consistency::Local);
    let log = || fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
    wait_until(SOON, "DNS in the log", || {
        log().contains("temporary failure in name resolution")
    })
    .unwrap();
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn owners_keep_serving_if_the_leader_restarts_while_a_name_server_is_silent() {
    let test = "owners_keep_serving_if_the_leader_restarts_while_a_name_server_is_silent";
    let Some(mut network) = enter(test, 3) else {
        return;
    };
    let [first, _second] = network.use_names().unwrap();
    let mut mesh = Mesh::start_in_network(network, Options::default()).unwrap();
    let (serving, old) = (Serving::start(&mesh), leader(&mesh));
    first.set(DnsMode::Silent);
    mesh.kill(old).unwrap();
    mesh.restart(old).unwrap();
    serving.assert_unharmed_for_a_lease();
    assert!(first.faults() > 0);
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn mesh_command_reaches_the_leader_if_one_name_server_is_silent() {
    let Some(mut network) = enter("mesh_command_reaches_the_leader_if_one_name_server_is_silent", 3) else {
        return;
    };
    let [first, second] = network.use_names().unwrap();
    let mesh = Mesh::start_in_network(network, stable_leader()).unwrap();
    // The redirect to the leader must not cost a second wait.
    let mut endpoints = mesh.endpoints();
    endpoints.rotate_left(usize::try_from(follower(&mesh)).unwrap() - 1);
    let endpoints = endpoints.join(",");
    first.set(DnsMode::Silent);
    run(
        &mesh,
        &format!("peers register p --endpoint 127.0.0.1:1 --endpoints {endpoints} --request-timeout 10s"),
    );
    assert!(first.faults() > 0);

    second.set(DnsMode::Silent);
    let failed = mesh
        .mesh(["peers", "list", "--request-timeout", "1s"])
        .expect_code(3)
        .unwrap();
    assert!(
        failed.stderr.contains("DNS cannot resolve api-1.mesh.test"),
        "{failed:?}"
    );
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn rust_service_starts_with_a_silent_name_server_and_reconnects_without_any() {
    service_starts_with_a_silent_name_server_and_reconnects_without_any(RUST);
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
#[cfg_attr(all(missing = "sdk", not(missing = "namespaces")), ignore = "needs sdk")]
fn python_service_starts_with_a_silent_name_server_and_reconnects_without_any() {
    service_starts_with_a_silent_name_server_and_reconnects_without_any(PYTHON);
}

fn service_starts_with_a_silent_name_server_and_reconnects_without_any(sdk: &str) {
    let test = format!("{sdk}_service_starts_with_a_silent_name_server_and_reconnects_without_any");
    let Some(mut network) = enter(&test, 1) else {
        return;
    };
    let [first, second] = network.use_names().unwrap();
    let mut mesh = Mesh::start_in_network(network, Options::default()).unwrap();
    shorten_leases(&mesh);
    create_with_token(&mesh, sdk);
    first.set(DnsMode::Silent);
    let mut services = Services::start(&mesh, &[sdk]);

    second.set(DnsMode::Silent);
    services.interrupt(&mut mesh);
    services.wait_until_serving(0);
    wait_until(SOON, "a query that both servers drop", || second.faults() > 0).unwrap();

    first.set(DnsMode::Failing);
    second.set(DnsMode::Failing);
    let error = match sdk {
        PYTHON => python_error(&mesh.context("read")),
        _ => wait(client(&mesh, "read").list_peers(Default::default()))
            .unwrap_err()
            .to_string(),
    };
    assert!(
        error.contains("DNS cannot resolve api-1.mesh.test") && error.contains("resolv.conf"),
        "{error}"
    );
}

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn restarted_region_gets_its_lease_if_one_name_server_is_silent() {
    let options = RegionOptions::default();
    let Some(mut network) = enter(
        "restarted_region_gets_its_lease_if_one_name_server_is_silent",
        options.slots(),
    ) else {
        return;
    };
    let [first, _] = network.use_names().unwrap();
    let mut regions = Regions::start_in_network(network, options).unwrap();
    let admin = regions.client(0, "admin").unwrap();
    let read = || wait(admin.list_peers(Default::default()));
    read().unwrap();

    // Only the witness can grant the lease, which a linearizable read needs.
    first.set(DnsMode::Silent);
    regions.kill(1).unwrap();
    regions.kill(0).unwrap();
    regions.restart(0).unwrap();
    wait_until(SOON, "the lease", || read().is_ok()).unwrap();
    assert!(first.faults() > 0);
}
