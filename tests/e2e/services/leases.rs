//! The leases of agents: their namespace's, and through a change of leader, a mass silence and a rollback of all disks.

use std::{fs, sync::Mutex};

use harness::{
    Mesh, Options, SOON,
    api::{
        nodes::{agreed, leader},
        records::{register, unique},
    },
    operator::shell::sh_in_dev,
    wait_until,
};
use rustix::process::Signal;
use serde_json::Value;

use super::{
    agents::{Agent, PATIENCE, Service, send, try_send, under_traffic},
    run,
    serving::Serving,
};

/// Requests for a key without an owner fail soon.
const FLAGS: &str = "--cache token --hold 200ms";

/// Starts a service with one shard, and one agent that serves it.
fn serve<'a>(mesh: &'a Mesh, name: &'static str, flags: &str) -> (Service<'a>, Agent) {
    let service = Service::create(mesh, name, "--shards 1");
    let agent = service.agent("a", flags, "token");
    wait_until(PATIENCE, "an owner", || is_served(&agent.address)).unwrap();
    (service, agent)
}

/// Sends a request whose fence the service appends to its file `tokens`.
fn is_served(address: &str) -> bool {
    try_send("GET", address, "/overlap/key").is_ok()
}

fn transfer_leadership(mesh: &Mesh) {
    let old = leader(mesh);
    let transfer = || mesh.mesh(["leader", "transfer", "--reason", "a test"]).success();
    wait_until(SOON, "another leader", || leader(mesh) != old || transfer()).unwrap();
}

#[test]
fn agent_gets_the_lease_of_its_namespace_in_place_of_the_settings() {
    let mesh = Mesh::start(Options::default()).unwrap();
    run(&mesh, "config set join.lease=5s --yes");
    let orders = Service::create(&mesh, "orders", "--shards 1 --lease 30s");
    let agent = orders.agent("a", FLAGS, "token");
    let (payments, _other) = serve(&mesh, "payments", FLAGS);
    for (log, expected) in [
        (orders.folder.join("orders-a.log"), "lease_s=30"),
        (payments.folder.join("payments-a.log"), "lease_s=5"),
    ] {
        wait_until(SOON, expected, || fs::read_to_string(&log).unwrap().contains(expected)).unwrap();
    }

    let declared = || mesh.mesh(["namespaces", "get", "orders", "-o", "json"]).json().unwrap()["lease"].clone();
    assert_eq!(declared(), "30s");
    run(&mesh, "namespaces policy orders --lease 60s");
    assert_eq!(declared(), "60s");
    let manifest = mesh.scratch().join("mesh.yaml");
    fs::write(&manifest, "namespaces:\n  orders: {service: orders, shards: 1}\n").unwrap();
    run(&mesh, &format!("apply -f {}", manifest.display()));
    assert_eq!(declared(), Value::Null);
    wait_until(PATIENCE, "an owner", || is_served(&agent.address)).unwrap();
}

#[test]
fn suspect_peer_with_lease_left_keeps_its_shards_through_a_leader_transfer() {
    let mesh = Mesh::start(Options::default()).unwrap();
    run(&mesh, "config set presence.lease=60s --yes");
    let hooks = "--cache hooks --hooks http://{upstream}/hooks";
    let ((orders, mut paused), (payments, other)) = (serve(&mesh, "orders", hooks), serve(&mesh, "payments", hooks));
    let wait_for_health = |health: &str| {
        let get = || mesh.mesh(["peers", "get", "orders-a", "-o", "json"]).json();
        wait_until(3 * SOON, health, || get().is_ok_and(|peer| peer["health"] == health)).unwrap();
    };
    paused.process.signal(Signal::STOP).unwrap();
    wait_for_health("SUSPECT");
    transfer_leadership(&mesh);
    paused.process.signal(Signal::CONT).unwrap();
    wait_for_health("ALIVE");
    for (service, agent) in [(&orders, &paused), (&payments, &other)] {
        send("GET", agent, "/overlap/key");
        assert_eq!((service.hooks("start").len(), service.hooks("stop").len()), (1, 0));
    }
}

#[test]
fn mass_silence_is_reported_stops_no_other_service_and_ends_with_the_shard_on_the_survivor() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let (others, (orders, owner)) = (Serving::start(&mesh), serve(&mesh, "orders", FLAGS));
    let [b, c, survivor] = ["b", "c", "d"].map(|name| orders.agent(name, FLAGS, "token"));
    let status = || mesh.mesh(["status", "-o", "json"]).stdout;
    wait_until(PATIENCE, "six live peers", || {
        serde_json::from_str(&status()).is_ok_and(|status: Value| status["peersByHealth"]["alive"] == 6)
    })
    .unwrap();
    let mut silent = [owner, b, c];
    for agent in &mut silent {
        agent.process.signal(Signal::STOP).unwrap();
    }
    wait_until(SOON, "the alarm", || status().contains("MASS_SILENCE")).unwrap();
    wait_until(PATIENCE, "the move", || {
        let shard = mesh.mesh(["shards", "get", "orders/0", "-o", "json"]).json();
        shard.is_ok_and(|shard| shard["owner"] == survivor.name) && is_served(&survivor.address)
    })
    .unwrap();
    others.assert_unharmed();
}

/// Kills all nodes, and runs a shell command for each of `nodes`, with `$DATA` and `$CONFIG`. Then starts those again.
fn while_down(mesh: &mut Mesh, nodes: &[u64], command: &str) {
    mesh.kill_all().unwrap();
    for id in nodes {
        let node = mesh.node(*id).unwrap();
        let variables = [("DATA", &node.data), ("CONFIG", &node.config)];
        let variables = variables.map(|(name, path)| (name, path.to_str().unwrap()));
        sh_in_dev(mesh, command, &variables).ok().unwrap();
    }
    nodes.iter().for_each(|id| mesh.restart(*id).unwrap());
}

fn names_the_rollback(mesh: &Mesh) -> bool {
    let status = mesh.mesh(["status"]).stdout;
    ["orders-a of service orders", "payments-a", "meshkit-node recover"]
        .iter()
        .all(|text| status.contains(text))
}

#[test]
fn rollback_of_all_disks_gives_no_second_owner_and_no_lower_token_until_the_recovery() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let ((orders, a), (payments, other)) = (serve(&mesh, "orders", FLAGS), serve(&mesh, "payments", FLAGS));
    let (mut b, folders) = (orders.agent("b", FLAGS, "token"), [orders.folder, payments.folder]);
    let addresses = Mutex::new([&a, &b, &other].map(|agent| agent.address.clone()));
    let count_served = || {
        let addresses = addresses.lock().unwrap().clone();
        addresses.iter().filter(|address| is_served(address)).count()
    };
    let assert_fences_rose = || {
        for folder in &folders {
            let fences = fs::read_to_string(folder.join("tokens")).unwrap();
            let fallen = fences.lines().zip(fences.lines().skip(1)).find(|(old, new)| new < old);
            assert_eq!(fallen, None, "{}", folder.display());
        }
    };
    let move_to = |mesh: &Mesh, agent: &Agent| {
        let command = ["shards", "move", "orders/0", "--to", &agent.name, "--wait", "--yes"];
        wait_until(3 * SOON, "a move", || mesh.mesh(command).success()).unwrap();
    };
    move_to(&mesh, &b);
    agreed(&mesh);
    while_down(&mut mesh, &[1, 2, 3], r#"cp -a "$DATA" "$DATA.copy""#);
    [&a, &b, &a, &b, &a].into_iter().for_each(|agent| move_to(&mesh, agent));
    let (lost_revision, _) = agreed(&mesh);
    wait_until(PATIENCE, "owners", || count_served() == 3).unwrap();
    // Each agent gets at least one more response from this history.
    wait_until(SOON, "current views", || {
        let presence = mesh.mesh(["presence", "list", "-o", "json"]).json().unwrap();
        let mut peers = presence["items"].as_array().unwrap().iter();
        peers.all(|peer| peer["seenRevision"].as_u64() >= Some(lost_revision))
    })
    .unwrap();

    let request = |_| _ = count_served();
    under_traffic(1, 10, request, || {
        // The copies name `b` as the owner, and its new process has no view that could contradict them.
        mesh.kill_all().unwrap();
        b.process.signal(Signal::KILL).unwrap();
        while_down(&mut mesh, &[1, 2, 3], r#"rm -r "$DATA" && mv "$DATA.copy" "$DATA""#);
        b = Service::open(&mesh, "orders").agent("b", FLAGS, "token");
        addresses.lock().unwrap()[1].clone_from(&b.address);
        // Revisions do not show the rollback any more, and the next leader must notice it again.
        while agreed(&mesh).0 <= lost_revision {
            (0..10).for_each(|_| _ = register(&mesh, &unique("later")));
        }
        transfer_leadership(&mesh);
        wait_until(3 * SOON, "the end of all leases", || {
            assert_fences_rose();
            names_the_rollback(&mesh) && count_served() == 0
        })
        .unwrap();

        let recover =
            r#"meshkit-node recover --force-single --config "$CONFIG" --confirm $CLUSTER --longest-lease 10s"#;
        while_down(&mut mesh, &[1], recover);
        wait_until(PATIENCE, "owners in the new epoch", || count_served() == 3).unwrap();
    });
    assert_fences_rose();
    assert!(!names_the_rollback(&mesh));
}
