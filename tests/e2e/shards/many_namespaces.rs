//! Many services with ten namespaces each, through a deploy, a lost machine and an election.
//!
//! Each step prints the nodes' CPU time and the commits that it took. `scripts/hyperscale.sh` runs the test at a large
//! size, so that these figures can be compared between sizes.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use api_client::{
    Client, Peer, Transport,
    peer::{Member, ShardKey},
    shards::Token,
};
use futures::{StreamExt as _, stream};
use harness::{
    Mesh, Options, Usage,
    api::{
        clients::{builder, client, wait},
        nodes::{agreed, leader, status_of},
    },
    wait_until,
};
use proto::v1::CreateNamespaceRequest;
use tokio::runtime::Runtime;

const NAMESPACES_PER_SERVICE: usize = 10;
const SHARDS_PER_NAMESPACE: usize = 4;
/// With fewer machines, the loss of one would be a mass silence, which the mesh waits out.
const MACHINES: usize = 4;
/// The number of calls that are in flight together.
const CONCURRENCY: usize = 16;
/// The time limit of each wait, for thousands of namespaces on a busy machine.
const WITHIN: Duration = Duration::from_secs(240);

struct Service {
    name: String,
    token: String,
}

/// Returns the number of services. `MESHKIT_NAMESPACES` overrides the number of namespaces.
fn service_count() -> usize {
    let namespaces = std::env::var("MESHKIT_NAMESPACES").map_or(40, |text| text.parse::<usize>().unwrap());
    namespaces.div_ceil(NAMESPACES_PER_SERVICE)
}

fn new_service(mesh: &Mesh, number: usize) -> Service {
    let name = format!("service-{number}");
    let token = mesh.service_token(&name).unwrap();
    Service { name, token }
}

/// Creates the namespaces with these numbers for each service.
fn create_namespaces(admin: &Client, services: &[Service], numbers: std::ops::Range<usize>) {
    let requests = services.iter().flat_map(|service| {
        numbers.clone().map(|number| CreateNamespaceRequest {
            id: format!("{}-{number}", service.name),
            service: service.name.clone(),
            shards: u32::try_from(SHARDS_PER_NAMESPACE).unwrap(),
            ..CreateNamespaceRequest::default()
        })
    });
    wait(
        stream::iter(requests).for_each_concurrent(CONCURRENCY, async |request| {
            admin.create_namespace(request).await.unwrap();
        }),
    );
}

/// One peer of each service, each with its own connection. Dropping the machine silences them all.
struct Machine {
    runtime: Runtime,
    members: Vec<Member>,
}

impl Machine {
    fn start(mesh: &Mesh, services: &[Service], number: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let joins = stream::iter(services).map(|service| join(mesh, service, number));
        let members = runtime.block_on(joins.buffer_unordered(CONCURRENCY).collect());

        let machine = Self { runtime, members };
        machine.for_each_member(Member::placeable);
        machine
    }

    /// Hands all shards over, and leaves.
    fn stop(self) {
        self.for_each_member(async |member| member.stop().await.unwrap());
    }

    fn for_each_member(&self, action: impl AsyncFn(&Member)) {
        let members = stream::iter(&self.members);
        self.runtime
            .block_on(members.for_each_concurrent(CONCURRENCY, |member| action(member)));
    }
}

async fn join(mesh: &Mesh, service: &Service, machine: usize) -> Member {
    let client = builder(mesh, "read")
        .token(service.token.clone().into())
        .transport(Transport::H2);
    Peer::join(&service.name, format!("machine-{machine}.example:8080"))
        .name(format!("{}-on-{machine}", service.name))
        .client(client.build().unwrap())
        .without_exit_proof()
        .await
        .unwrap()
}

/// Waits until every shard has exactly one server, and returns the tokens.
fn wait_served(machines: &[Machine], shards: usize) -> BTreeMap<ShardKey, Token> {
    let mut tokens = BTreeMap::new();
    let outcome = wait_until(WITHIN, "every shard has one server", || {
        let members = machines.iter().flat_map(|machine| &machine.members);
        let served = Vec::from_iter(members.flat_map(Member::shards));
        tokens = served.iter().cloned().collect();
        served.len() == shards && tokens.len() == shards
    });
    outcome.unwrap_or_else(|error| panic!("{error}: {} of {shards} are served", tokens.len()));
    tokens
}

/// Runs a step, and prints its cost on the running nodes.
fn measure<T>(mesh: &Mesh, nodes: &[u64], name: &str, step: impl FnOnce() -> T) -> T {
    let pids = Vec::from_iter(nodes.iter().map(|node| mesh.node(*node).unwrap().pid));
    let reader = client(mesh, "read");
    let revision_before = status_of(mesh, &reader, nodes[0]).unwrap().revision;
    let cpu_before = Usage::of(&pids).unwrap().cpu;
    let began = Instant::now();

    let result = step();

    let elapsed = began.elapsed();
    let usage = Usage::of(&pids).unwrap();
    let commits = status_of(mesh, &reader, nodes[0]).unwrap().revision - revision_before;
    println!(
        "{name:<14} {:>6.1} s {:>7.2} s of CPU {commits:>7} commits {:>5} MiB per node",
        elapsed.as_secs_f64(),
        usage.cpu.saturating_sub(cpu_before).as_secs_f64(),
        usage.rss_bytes / nodes.len() as u64 / (1 << 20),
    );
    result
}

#[test]
fn every_namespace_is_served_after_a_deploy_a_lost_machine_and_an_election() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let services = Vec::from_iter((0..service_count()).map(|number| new_service(&mesh, number)));
    let namespaces = services.len() * NAMESPACES_PER_SERVICE;
    let shards = namespaces * SHARDS_PER_NAMESPACE;
    let limit = format!("limits.namespaces={namespaces}");
    mesh.mesh(["config", "set", &limit, "--yes"]).ok().unwrap();
    let admin = client(&mesh, "admin");
    let mut nodes = mesh.ids();

    // A service exists from its first namespace on.
    let mut machines = measure(&mesh, &nodes, "join", || {
        create_namespaces(&admin, &services, 0..1);
        Vec::from_iter((0..MACHINES).map(|number| Machine::start(&mesh, &services, number)))
    });
    let first_tokens = measure(&mesh, &nodes, "create", || {
        create_namespaces(&admin, &services, 1..NAMESPACES_PER_SERVICE);
        wait_served(&machines, shards)
    });

    measure(&mesh, &nodes, "deploy", || {
        machines.push(Machine::start(&mesh, &services, MACHINES));
        machines.remove(0).stop();
        wait_served(&machines, shards);
    });

    measure(&mesh, &nodes, "lost machine", || {
        drop(machines.remove(0));
        wait_served(&machines, shards);
    });

    // The machine's peers can hand their shards over only through the next leader.
    let old_leader = leader(&mesh);
    mesh.kill(old_leader).unwrap();
    nodes.retain(|node| *node != old_leader);
    let last_tokens = measure(&mesh, &nodes, "election", || {
        machines.remove(0).stop();
        wait_served(&machines, shards)
    });

    measure(&mesh, &nodes, "list services", || {
        let listed = mesh.mesh(["services", "-o", "name"]).ok().unwrap();
        assert_eq!(listed.stdout.lines().count(), services.len());
    });

    for (shard, first) in &first_tokens {
        assert!(last_tokens[shard] >= *first, "the token of {shard} has fallen");
    }
    mesh.restart(old_leader).unwrap();
    mesh.wait_ready(old_leader, WITHIN).unwrap();
    agreed(&mesh);
}
