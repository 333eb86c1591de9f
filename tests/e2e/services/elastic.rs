//! Elastic namespaces behind `mesh agent` and `mesh proxy`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use api_client::shards::key_hash;
use harness::{Mesh, Signal, presets::mesh_of_one, wait_until};
use proto::v1::{Shard, shard::Status};
use serde_json::Value;

use super::{
    agents::{Agent, PATIENCE, Service, look_up, send, under_traffic},
    run,
};

const HOOKS: &str = "--cache hooks --hooks http://{upstream}/hooks";
/// A key with three shares of load needs seven readers or more. At a low rate of requests, the leader may choose fewer.
const READERS_MIN: usize = 4;

fn range_of(shard: &Shard) -> String {
    let range = shard.range.as_ref().unwrap();
    format!("{}-{}", range.first, range.last)
}

fn is_isolated(shard: &Shard) -> bool {
    shard.range.as_ref().is_some_and(|range| range.first == range.last)
}

/// Returns true if the service got a request as a reader. Checks that it had either that role or a real token.
fn was_reader(echo: &Value) -> bool {
    let headers = &echo["headers"];
    assert_eq!(headers["mesh-range"].as_str().map(str::len), Some(33), "{headers}");
    match (headers["mesh-reader"].as_str(), headers["mesh-token"].as_str()) {
        (Some("1"), None) => true,
        (None, Some(token)) if token.starts_with("1.") => false,
        _ => panic!("neither an owner's nor a reader's headers: {headers}"),
    }
}

/// Returns one key for each 1,024th of all hashes. In turn, they load every peer by its ranges.
fn even_keys() -> Vec<String> {
    let mut taken = BTreeSet::new();
    let keys = (0..100_000).map(|number| format!("k{number}"));
    let spread = keys.filter(|key| taken.insert(key_hash(key.as_bytes()) >> 54));
    spread.take(1_024).collect()
}

/// The peers' balance depends on the rate of requests, and so on the machine. `control::elastic::floors` of the state
/// machine checks it in simulated time.
#[test]
fn key_with_30_percent_of_the_load_is_isolated_and_readers_share_its_reads() {
    let mesh = mesh_of_one();
    // A new fleet would take five minutes to fill.
    run(&mesh, "config set rebalance.ramp=0s --yes");
    check_hot_key(&mesh);
}

/// Takes minutes, so `./check long` runs it.
#[test]
fn hot_key_is_isolated_and_shared_with_the_default_ramp_and_rests() {
    check_hot_key(&mesh_of_one());
}

fn check_hot_key(mesh: &Mesh) {
    let service = Service::create(mesh, "pages", "--readers-max 8");
    let flags = format!("{HOOKS} --resize-hook --reads GET:/echo");
    let agents = Vec::from_iter((0..10).map(|number| service.agent(&number.to_string(), &flags, "hooks")));
    let proxy = service.proxy("--reads GET:/echo");
    service.wait_for_owners(&agents, 8);

    let cold = Mutex::new(even_keys().into_iter().cycle());
    let request = |number: usize| {
        let key = match number % 10 < 3 {
            true => "hot".to_owned(),
            false => cold.lock().unwrap().next().unwrap(),
        };
        let echo = send(
            "GET",
            agents.get(number % 11).unwrap_or(&proxy),
            &format!("/echo/{key}"),
        );
        assert!(!was_reader(&echo) || key == "hot");
    };
    under_traffic(6, 300, request, || {
        wait_until(PATIENCE, "the key's own shard", || is_isolated(&service.locate("hot"))).unwrap();
        wait_until(PATIENCE, "readers", || {
            service.locate("hot").readers.len() >= READERS_MIN
        })
        .unwrap();
    });
    check_readers(&service, agents, &proxy);
}

/// Checks the hooks and the routes of a key that has readers, and that reads survive the readers' failures.
fn check_readers(service: &Service<'_>, mut agents: Vec<Agent>, proxy: &Agent) {
    let shard = service.locate("hot");
    let hash = &shard.range.as_ref().unwrap().first;
    let is_followed = |call: &Value| call["range"]["last"] == **hash && call["owner"]["id"].is_string();
    assert!(service.hooks("follow").iter().any(is_followed));

    let owner = agents.iter().find(|agent| agent.name == shard.owner).unwrap();
    let (read, mut processes) = (|| send("GET", owner, "/echo/hot")["pid"].as_u64(), BTreeSet::new());
    wait_until(PATIENCE, "a read on each reader", || {
        processes.insert(read());
        processes.len() > shard.readers.len()
    })
    .unwrap();
    let mut served = BTreeMap::<_, usize>::new();
    (0..100 * processes.len()).for_each(|_| *served.entry(read()).or_default() += 1);
    // Servers are chosen at random. The limit is six standard deviations above the mean.
    assert!(served.values().all(|reads| *reads < 160), "{served:?}");
    let addresses = |method| BTreeSet::from_iter((0..30).map(|_| look_up(method, proxy, "/echo/hot")));
    assert_eq!(addresses("POST"), BTreeSet::from([owner.address.clone()]));
    assert!(addresses("GET").len() > 2);
    for agent in &agents {
        assert!(
            !was_reader(&send("POST", agent, "/echo/hot")),
            "a write reached a reader"
        );
    }

    let readers = agents.iter_mut().filter(|agent| shard.readers.contains(&agent.name));
    for (reader, signal) in readers.zip([Signal::KILL, Signal::STOP]) {
        reader.process.signal(signal).unwrap();
        for _ in 0..60 {
            assert_eq!(
                send("GET", proxy, "/echo/hot")["headers"]["mesh-range"],
                range_of(&shard)
            );
        }
    }
}

/// Moves a key's shard, and waits until the peer serves it.
fn move_key(service: &Service<'_>, key: &str, to: &str) {
    let number = service.locate(key).shard;
    run(service.mesh, &format!("shards move orders/{number} --to {to} --yes"));
    let has_arrived = || {
        let shard = service.locate(key);
        shard.owner == to && shard.status() == Status::Active
    };
    wait_until(PATIENCE, "the move", has_arrived).unwrap();
}

/// Merges the shards within a former shard's range, which have one owner.
fn merge_again(service: &Service<'_>, parent: &Shard) {
    let bounds = parent.range.as_ref().unwrap();
    loop {
        let mut parts = service.shards();
        parts.retain(|shard| (&bounds.first..=&bounds.last).contains(&&shard.range.as_ref().unwrap().first));
        parts.sort_by_key(range_of);
        let [left, right, ..] = &parts[..] else { return };
        let pair = format!("orders/{} orders/{}", left.shard, right.shard);
        run(service.mesh, &format!("shards merge {pair} --yes"));
    }
}

#[test]
fn splits_and_merges_fail_no_request_and_lose_no_update_beside_a_fixed_namespace() {
    const KEYS: usize = 23;
    let mesh = mesh_of_one();
    run(&mesh, "config set rebalance.ramp=0s --yes");
    let (orders, carts) = (
        Service::create(&mesh, "orders", ""),
        Service::create(&mesh, "carts", "--shards 4"),
    );
    let agents = [
        orders.agent("token", "--cache token", "token"),
        orders.agent("restart", "--cache restart", "naive"),
        orders.agent("hooks", HOOKS, "hooks"),
        orders.agent("resize", &format!("{HOOKS} --resize-hook"), "hooks"),
    ];
    let cart_agents = ["a", "b"].map(|name| carts.agent(name, HOOKS, "hooks"));
    let proxy = orders.proxy("");
    orders.wait_for_owners(&agents, 1);
    carts.wait_for_owners(&cart_agents, 2);
    // From here on, only this test changes the shards.
    run(&mesh, "config set rebalance.newcomers=off --yes");
    run(&mesh, "namespaces policy orders --rebalance off --yes");
    orders.wait_for_owners(&agents, 1);
    let (carts_before, sent) = (carts.shards(), [const { AtomicUsize::new(0) }; KEYS]);

    let request = |number: usize| {
        let path = format!("/count/k{}", number % KEYS);
        send("POST", agents.get(number % 5).unwrap_or(&proxy), &path);
        send("POST", &cart_agents[number % 2], &path);
        sent[number % KEYS].fetch_add(1, Ordering::Relaxed);
    };
    under_traffic(4, 100, request, || {
        for round in 0..12 {
            let (key, home, away) = (format!("k{round}"), &agents[round % 4], &agents[(round + 1) % 4]);
            // Two more requests, of which at least the second began after the last change.
            let wait_for_updates = || {
                let goal = sent[round].load(Ordering::Relaxed) + 2;
                wait_until(PATIENCE, "updates", || sent[round].load(Ordering::Relaxed) >= goal).unwrap();
            };
            if orders.locate(&key).owner != home.name {
                move_key(&orders, &key, &home.name);
            }
            wait_for_updates();
            let parent = orders.locate(&key);
            run(&mesh, &format!("shards split orders --key {key} --yes"));
            assert!(is_isolated(&orders.locate(&key)));
            // The key returns under another number, to a process that has cached it.
            for peer in [away, home] {
                move_key(&orders, &key, &peer.name);
                wait_for_updates();
            }
            merge_again(&orders, &parent);
            wait_for_updates();
            let echo = send("GET", &proxy, &format!("/echo/{key}"));
            assert!(!was_reader(&echo));
            assert_eq!(echo["headers"]["mesh-range"], range_of(&parent));
        }
    });

    for (key, sent) in sent.iter().enumerate() {
        let counted = |service: &Service<'_>| fs::read_to_string(service.folder.join(format!("count-k{key}"))).unwrap();
        let sent = sent.load(Ordering::Relaxed).to_string();
        assert_eq!([counted(&orders), counted(&carts)], [&*sent; 2], "k{key}");
    }
    assert!(orders.hooks("stop").iter().any(|call| call["why"] == "resized"));
    assert!(
        orders
            .hooks("resize")
            .iter()
            .any(|call| call["new"].as_array().unwrap().len() == 3)
    );
    assert_eq!(carts.shards(), carts_before);
    assert!(carts.hooks("start").iter().all(|call| call.get("range").is_none()));
    assert!(
        send("GET", &cart_agents[0], "/echo/k")["headers"]
            .get("mesh-range")
            .is_none()
    );
}
