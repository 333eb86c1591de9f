//! A router follows the mesh for as long as its peer does. One that cannot is not ready, and the status names it.

use std::{future::IntoFuture as _, time::Duration};

use api_client::{Client, Peer, Router};
use harness::{
    Mesh, Options, SOON,
    api::clients::wait,
    operator::members::{caught_up, invite, promote, shrink},
    wait_until,
};

use super::{
    agents::{Agent, Service, look_up, send, try_send},
    client_of, create_namespace, file, issue_token, run, write_context,
};

const NAME: &str = "shop";
const FLAGS: &str = "--cache none";
/// The life of a token that expires during a test. Its processes must start within it.
const SHORT_TTL: &str = "20s";
/// Covers that life, and the 10 s after which a router counts as stuck.
const UNTIL_STUCK: Duration = Duration::from_secs(90);

fn start(nodes: u16) -> Mesh {
    let options = Options {
        nodes,
        environment: vec![("MESHKIT_AUTH__CLOCK_SKEW_S".to_owned(), "0".to_owned())],
    };
    let mesh = Mesh::start(options).unwrap();
    run(&mesh, "config set rebalance.ramp=0s --yes");
    mesh
}

fn start_agents(service: &Service<'_>) -> [Agent; 2] {
    let agents = ["a", "b"].map(|name| service.agent(name, FLAGS, "none"));
    service.wait_for_owners(&agents, 1);
    agents
}

fn is_ready(router: &Agent) -> bool {
    try_send("GET", &router.admin, "/readyz").is_ok()
}

/// Drains the first agent. Each router must then find the second, and no request may fail.
#[track_caller]
fn drain_and_send(mesh: &Mesh, [drained, kept]: &[Agent; 2], routers: &[&Agent]) {
    run(
        mesh,
        &format!("peers drain {} --yes --wait --timeout 60s", drained.name),
    );

    for router in routers {
        for path in (0..16).map(|key| format!("/echo/key-{key}")) {
            let has_followed = || look_up("GET", router, &path) == kept.address;
            wait_until(SOON, &format!("the new owner at {}", router.name), has_followed).unwrap();
            send("GET", router, &path);
        }
        assert!(is_ready(router), "{}", router.name);
    }
}

fn wait_for_expiry(client: &Client) {
    let has_expired = || wait(client.list_actions(Default::default())).is_err_and(|e| e.code() == "credential_expired");
    wait_until(UNTIL_STUCK, "the end of the token", has_expired).unwrap();
}

fn service_client(mesh: &Mesh) -> Client {
    client_of(&file(mesh, &format!("{NAME}.toml")))
}

#[test]
fn agents_and_a_proxy_outlive_the_replacement_of_all_nodes() {
    let mut mesh = start(3);
    let service = Service::create(&mesh, NAME, "--shards 8");
    let agents = start_agents(&service);
    let proxy = service.proxy("");

    // The routers watch the first node of their context. It goes last, so no broken watch tells them of the new ones.
    for (old, new) in [(3, 4), (2, 5), (1, 6)] {
        mesh.new_node(new).unwrap();
        let token = invite(&mesh, new);
        mesh.join(new, &token).unwrap();
        caught_up(&mut mesh, new);
        promote(&mesh, new);
        shrink(&mut mesh, old);
        mesh.remove_node(old).unwrap();
    }

    drain_and_send(&mesh, &agents, &[&agents[0], &agents[1], &proxy]);
}

#[test]
fn agents_outlive_their_token_and_a_proxy_is_not_ready_until_it_has_a_new_one() {
    let mesh = start(1);
    let service = Service::create(&mesh, NAME, "--shards 8");
    issue_token(&mesh, NAME, SHORT_TTL);
    let proxy = service.proxy("");
    let agents = start_agents(&service);

    wait_for_expiry(&service_client(&mesh));
    wait_until(UNTIL_STUCK, "a proxy that is not ready", || !is_ready(&proxy)).unwrap();
    drain_and_send(&mesh, &agents, &[&agents[0], &agents[1]]);

    issue_token(&mesh, NAME, "1h");
    wait_until(SOON, "a ready proxy", || is_ready(&proxy)).unwrap();
    assert_eq!(look_up("GET", &proxy, "/echo/key-1"), agents[1].address);
}

#[test]
fn agent_whose_watch_is_refused_is_not_ready_and_the_status_names_it() {
    let mut mesh = start(1);
    let agents = start_agents(&Service::create(&mesh, NAME, "--shards 8"));
    let is_named = |mesh: &Mesh, agent: &Agent| {
        let status = mesh.mesh(["status", "-o", "json"]).json().unwrap();
        let findings = status["findings"].as_array().cloned().unwrap_or_default();
        let mut texts = findings.iter().map(ToString::to_string);
        texts.any(|text| text.contains(&agent.name) && text.contains("cannot watch the shards of shop"))
    };

    // The service's share is now one watch, and each agent needs at least one. The peers have permits of their own.
    mesh.kill(1).unwrap();
    mesh.restart_with(1, &[("MESHKIT_LIMITS__WATCHES_MAX", "2".as_ref())])
        .unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    let is_reported = || agents.iter().any(|agent| !is_ready(agent) && is_named(&mesh, agent));
    wait_until(UNTIL_STUCK, "a stuck agent in the status", is_reported).unwrap();

    mesh.kill(1).unwrap();
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    let has_recovered = || agents.iter().all(|agent| is_ready(agent) && !is_named(&mesh, agent));
    wait_until(UNTIL_STUCK, "agents that follow again", has_recovered).unwrap();
}

/// Joins with a token that soon expires, and connects one router through the peer's client and one through another.
fn join_and_connect(mesh: &Mesh) -> (api_client::peer::Member, [Router; 2]) {
    create_namespace(mesh, NAME);
    write_context(mesh, NAME, &format!("token_file = '{NAME}.jwt'"));
    issue_token(mesh, NAME, "10s");

    let client = service_client(mesh);
    let member = wait(Peer::join(NAME, "127.0.0.1:1").client(client.clone()).into_future()).unwrap();
    let connect = |client| wait(Router::connect(NAME).client(client).into_future()).unwrap();
    (member, [client, service_client(mesh)].map(connect))
}

#[test]
fn router_uses_the_secret_of_a_peer_of_its_client_or_of_one_that_it_is_given() {
    let mesh = start(1);
    let (member, [beside_peer, alone]) = join_and_connect(&mesh);

    wait_until(UNTIL_STUCK, "a stuck router", || alone.stuck().is_some()).unwrap();
    assert!(alone.stuck().unwrap().contains("credential_expired"));
    assert_eq!(beside_peer.stuck(), None);

    alone.follow_with(&member);
    run(&mesh, &format!("shards disable {NAME}/0 --reason test --yes"));
    for router in [beside_peer, alone] {
        wait_until(SOON, "the disabled shard", || router.owner("key").is_err()).unwrap();
        assert_eq!(router.stuck(), None);
        let request = proto::v1::GetNamespaceRequest { id: NAME.to_owned() };
        wait(router.client().unwrap().get_namespace(request)).unwrap();
    }
}
