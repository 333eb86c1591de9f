//! Shards on live peers. `meshkit-fleet` simulates the peers over real connections, and continuously
//! checks which peer serves which shard. Two peers must never serve one shard, whatever fails.

use std::{
    collections::BTreeSet,
    process::Stdio,
    time::{Duration, Instant},
};

use api_client::{
    Client,
    shards::{Options as MapOptions, ShardMap, Token},
};
use harness::{
    DevFile, Mesh, Options, Programs, Running, SOON,
    api::{
        clients::{client, wait},
        metrics::metrics_of,
        nodes::leader,
    },
    fleet::Fleet,
    free_base_port,
    presets::drains_take,
    wait_for, wait_until,
};
use proto::v1::{self, ListShardsRequest, MoveShardRequest};
use rustix::process::Signal;

/// Seconds until other peers serve a silent peer's shards. It is suspected after 5 s and declared dead 12 s later, and
/// then the shards move.
const DEATH_WITHIN: u64 = 60;
/// The default lease plus drift. After this time, all earlier leases have expired.
const LEASES_OVER: Duration = Duration::from_secs(11);
/// Maximum time that a dead peer's shards are unserved: twice the time until it has certainly stopped.
const UNSERVED_MAX: Duration = Duration::from_secs(36);
/// The time in which a returned peer gets its share without a ramp, on a busy machine.
const FILLED_WITHIN: Duration = Duration::from_secs(60);

/// Returns the revision of the list and all shards of the namespace.
async fn listed(client: &Client) -> (u64, Vec<v1::Shard>) {
    let mut request = ListShardsRequest {
        limit: 1_000,
        namespace: "demo".to_owned(),
        ..ListShardsRequest::default()
    };
    let mut shards = Vec::new();
    loop {
        let page = client.list_shards(request.clone()).await.unwrap().message;
        shards.extend(page.items);
        if page.next_cursor.is_empty() {
            return (page.revision, shards);
        }
        request.cursor = page.next_cursor;
    }
}

fn owned_by(mesh: &Mesh, peer: &str) -> usize {
    let shards = wait(listed(&client(mesh, "observe"))).1;
    shards.iter().filter(|shard| shard.owner == peer).count()
}

fn skip_ramp(mesh: &Mesh) {
    mesh.mesh(["config", "set", "rebalance.ramp=0s", "--yes"]).ok().unwrap();
}

/// Returns the peers' latest reports, in order of id.
fn reports(client: &Client) -> Vec<v1::Presence> {
    wait(client.list_presence(v1::ListPresenceRequest::default()))
        .unwrap()
        .message
        .items
}

fn is_near(load: u64, expected: u64) -> bool {
    load.abs_diff(expected) * 50 <= expected
}

fn drain(mesh: &Mesh, peer: &str) -> Duration {
    drain_within(mesh, peer, "90s")
}

fn drain_within(mesh: &Mesh, peer: &str, timeout: &str) -> Duration {
    let began = Instant::now();
    let arguments = [
        "peers",
        "drain",
        peer,
        "--reason",
        "kernel update",
        "--yes",
        "--wait",
        "--timeout",
        timeout,
    ];
    mesh.mesh(arguments).ok().unwrap();
    began.elapsed()
}

/// `chaos/src/scenarios/cluster/speed_tests.rs` limits its duration, in simulated time.
#[test]
fn a_drain_of_a_hundred_shards_moves_each() {
    let mesh = Mesh::start(drains_take(Duration::from_millis(500))).unwrap();
    let mut fleet = Fleet::start(&mesh, 3, 300, &[]);
    let before = owned_by(&mesh, "peer-0001");
    assert!((80..=120).contains(&before), "{before}");
    let observer = client(&mesh, "observe");
    let shards = wait(listed(&observer)).1;
    let one = shards.iter().find(|shard| shard.owner == "peer-0001").unwrap().shard;
    let took = drain(&mesh, "peer-0001");
    println!("{before} shards drained in {took:?}");
    // The history of a moved shard names the drain's requester and reason.
    let drained = mesh.mesh(["peers", "get", "peer-0001", "-o", "json"]).ok().unwrap();
    let operation = drained.json().unwrap()["operation"].as_str().unwrap().to_owned();
    let request = v1::ListShardHistoryRequest {
        namespace: "demo".to_owned(),
        shard: one,
        ..v1::ListShardHistoryRequest::default()
    };
    let told = wait(observer.list_shard_history(request)).unwrap().message.items;
    let of_the_drain: Vec<_> = told.iter().filter(|entry| entry.operation == operation).collect();
    assert!(of_the_drain.len() >= 2 && !operation.is_empty(), "{told:?}");
    for entry in of_the_drain {
        assert!(
            !entry.asked_by.is_empty() && entry.reason == "kernel update",
            "{entry:?}"
        );
    }
    assert_eq!((owned_by(&mesh, "peer-0001"), fleet.serves("peer-0001")), (0, 0));
    fleet.served(20);
    let report = fleet.ends_well();
    assert!(report["handed_over"].as_u64().unwrap() >= before as u64, "{report}");
}

/// Drains a peer while a second peer misbehaves as `order` specifies. All shards must move to the third, within a
/// number of revisions that is bounded by the shard count.
fn drain_past(order: &str, step: &str, timeout: &str) {
    let mesh = Mesh::start(drains_take(Duration::from_millis(200))).unwrap();
    let mut fleet = Fleet::start(&mesh, 3, 90, &[]);
    mesh.mesh(["namespaces", "policy", "demo", "--step", step, "--yes"])
        .ok()
        .unwrap();
    let before = (owned_by(&mesh, "peer-0001"), owned_by(&mesh, "peer-0002"));
    fleet.order(&format!("{order} peer-0002"), SOON);
    let revision = wait(listed(&client(&mesh, "observe"))).0;
    let took = drain_within(&mesh, "peer-0001", timeout);
    let revisions = wait(listed(&client(&mesh, "observe"))).0 - revision;
    println!("{order}: {before:?} drained in {took:?}, {revisions} revisions");
    assert_eq!((owned_by(&mesh, "peer-0001"), fleet.serves("peer-0001")), (0, 0));
    assert_eq!(owned_by(&mesh, "peer-0002"), before.1);
    assert!(
        revisions < 10 * before.0 as u64 + 200,
        "{} shards, {revisions} revisions",
        before.0
    );
    fleet.served(20);
    fleet.ends_well();
}

#[test]
fn a_drain_ends_although_a_peer_refuses_new_shards() {
    drain_past("refuse", "60s", "90s");
}

#[test]
fn a_drain_ends_although_a_peer_never_answers() {
    // Moves that started before the peer was known to be mute take one step timeout. The shard that probes it
    // takes another.
    drain_past("mute", "15s", "75s");
}

#[test]
fn peer_that_serves_after_acknowledging_a_stop_is_detected() {
    let mesh = Mesh::start(drains_take(Duration::from_millis(200))).unwrap();
    let mut fleet = Fleet::start(&mesh, 3, 12, &["--plant", "peer-0001"]);
    assert!(fleet.serves("peer-0001") > 0);
    drain(&mesh, "peer-0001");
    let (report, held) = fleet.end();
    assert!(!held && report["violations"].as_u64().unwrap() > 0, "{report}");
    let first = &report["told"][0];
    assert_eq!(first["violation"], "served-twice", "{report}");
    assert!(first["first"].as_str().unwrap().starts_with("peer-0001 "), "{report}");
}

#[test]
fn shards_of_dead_and_silent_peers_fail_over_without_overlap() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let mut fleet = Fleet::start(&mesh, 9, 90, &[]);
    fleet.order("crash peer-0001", SOON);
    fleet.order("cut peer-0002", SOON);
    wait_until(Duration::from_secs(5), "the crashed peer to serve no shard", || {
        fleet.serves("peer-0001") == 0
    })
    .unwrap();
    fleet.served(DEATH_WITHIN);
    assert_eq!((fleet.serves("peer-0001"), fleet.serves("peer-0002")), (0, 0));
    assert_eq!((owned_by(&mesh, "peer-0001"), owned_by(&mesh, "peer-0002")), (0, 0));
    // One returns with an outdated view and one with none. Both are filled, and serve only the shards that they are given.
    skip_ramp(&mesh);
    fleet.order("mend peer-0002", SOON);
    fleet.order("start peer-0001", SOON);
    wait_until(SOON, "both are alive", || {
        ["peer-0001", "peer-0002"].iter().all(|peer| {
            let shown = mesh
                .mesh(["peers", "get", peer, "-o", "json"])
                .ok()
                .unwrap()
                .json()
                .unwrap();
            shown["health"] == "ALIVE"
        })
    })
    .unwrap();
    wait_until(FILLED_WITHIN, "both are filled", || {
        fleet.serves("peer-0001") >= 9 && fleet.serves("peer-0002") >= 9
    })
    .unwrap();
    fleet.served(20);
    let report = fleet.ends_well();
    let unserved = Duration::from_millis(report["unserved_longest_ms"].as_u64().unwrap());
    println!("longest time that a shard was unserved: {unserved:?}");
    assert!(unserved < UNSERVED_MAX, "{report:#}");
}

#[test]
fn load_follows_shards_through_a_hand_over_and_the_returned_peer_is_filled() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let mut fleet = Fleet::start(&mesh, 4, 40, &["--load", "hot-peer"]);
    let observer = client(&mesh, "observe");
    let shards_at = |rate: u64| {
        let hottest = reports(&observer).into_iter().flat_map(|report| report.hottest);
        hottest
            .filter(|hot| is_near(hot.load, rate))
            .map(|hot| hot.shard)
            .collect::<BTreeSet<_>>()
    };
    let shards = wait(listed(&observer)).1.into_iter();
    let heavy: BTreeSet<_> = shards
        .filter(|shard| shard.owner == "peer-0001")
        .map(|shard| shard.shard)
        .collect();
    assert!(!heavy.is_empty());
    wait_until(SOON, "the heavy shards to be reported", || shards_at(2_500) == heavy).unwrap();

    fleet.order("stop peer-0001", FILLED_WITHIN);
    assert_eq!(owned_by(&mesh, "peer-0001"), 0, "a stopping peer hands its shards over");
    wait_until(SOON, "the new owners report the heavy shards", || {
        shards_at(2_500) == heavy
    })
    .unwrap();

    skip_ramp(&mesh);
    fleet.order("start peer-0001", SOON);
    let share = (40 * 1_000 + heavy.len() as u64 * 1_500) / 4;
    wait_until(FILLED_WITHIN, "the returned peer carries its share", || {
        reports(&observer)[0].load.abs_diff(share) * 10 <= share
    })
    .unwrap();

    fleet.order("load zipf", FILLED_WITHIN);
    // The total is 40,000, and 1 + 1/2 + … + 1/40 = 4.2785.
    wait_until(SOON, "shard 0 has twice the load of shard 1", || {
        shards_at(9_349) == [0].into() && shards_at(4_674) == [1].into()
    })
    .unwrap();
    let refusal = fleet.ask("load heavy", SOON);
    assert_eq!(
        refusal["error"],
        "cannot simulate load `heavy`: use one of steady, shifting, zipf, hot-peer"
    );
    fleet.ends_well();
}

/// No peer or fencing token of a deleted namespace is valid in a new namespace of the same name.
#[test]
fn recreated_namespace_has_no_shard_with_two_servers() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let mut fleet = Fleet::start(&mesh, 4, 40, &[]);
    // Gives the peer shards that the new namespace assigns to another peer, under higher tokens than the initial ones.
    let shards = wait(listed(&client(&mesh, "observe"))).1;
    for shard in shards.iter().filter(|shard| shard.owner == "peer-0001").take(4) {
        let id = format!("demo/{}", shard.shard);
        mesh.mesh(["shards", "move", &id, "--to", "peer-0002", "--wait"])
            .ok()
            .unwrap();
    }
    fleet.order("cut peer-0002", SOON);
    let deleted = [
        "namespaces",
        "delete",
        "demo",
        "--force",
        "--confirm",
        "demo",
        "--wait",
        "--timeout",
        "60s",
    ];
    mesh.mesh(deleted).ok().unwrap();
    let made = [
        "namespaces",
        "create",
        "demo",
        "--shards",
        "40",
        "--wait",
        "--timeout",
        "60s",
    ];
    mesh.mesh(made).ok().unwrap();
    fleet.served(DEATH_WITHIN);
    fleet.order("mend peer-0002", SOON);
    fleet.served(20);
    fleet.ends_well();
}

/// Returns the number of heartbeats that a node has handled with this lease result.
fn heartbeats(mesh: &Mesh, node: u64, lease: &str) -> u64 {
    let text = metrics_of(mesh, node);
    let line = format!("meshkit_api_heartbeats_total{{lease=\"{lease}\"}} ");
    let count = text.lines().find_map(|found| found.strip_prefix(&line));
    count.map_or(0, |count| count.parse().unwrap())
}

/// The lost history may have assigned shards under leases that the recovered mesh does not know.
#[test]
fn no_lease_is_granted_after_a_recovery_until_old_leases_expire() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let mut fleet = Fleet::start(&mesh, 4, 20, &[]);
    mesh.kill_all().unwrap();
    let config = mesh.node(1).unwrap().config.to_str().unwrap().to_owned();
    let cluster = mesh.info().clusters[0].id.clone();
    let recover = ["recover", "--force-single", "--config", &config, "--confirm", &cluster];
    let recover = recover.into_iter().chain(["--longest-lease", "10s"]);
    mesh.programs().node(recover).ok().unwrap();
    let began = Instant::now();
    mesh.restart(1).unwrap();
    for node in [2, 3] {
        mesh.remove_node(node).unwrap();
    }
    mesh.wait_ready(1, SOON).unwrap();
    wait_until(Duration::from_secs(60), "a lease is given", || {
        heartbeats(&mesh, 1, "renewed") > 0
    })
    .unwrap();
    let waited = began.elapsed();
    println!("the first lease was given after {waited:?}");
    assert!(waited >= LEASES_OVER, "{waited:?}");
    assert!(heartbeats(&mesh, 1, "none") > 0, "no heartbeat arrived during the wait");
    fleet.served(20);
    fleet.ends_well();
}

#[test]
fn drain_continues_under_a_new_leader() {
    let mut mesh = Mesh::start(drains_take(Duration::from_millis(500))).unwrap();
    let mut fleet = Fleet::start(&mesh, 4, 160, &[]);
    mesh.mesh(["peers", "drain", "peer-0002", "--reason", "kernel update", "--yes"])
        .ok()
        .unwrap();
    wait_until(SOON, "the drain has moved some", || owned_by(&mesh, "peer-0002") < 35).unwrap();
    let led = leader(&mesh);
    mesh.kill(led).unwrap();
    wait_until(Duration::from_secs(60), "the drain has moved all", || {
        owned_by(&mesh, "peer-0002") == 0
    })
    .unwrap();
    mesh.restart(led).unwrap();
    mesh.wait_ready(led, SOON).unwrap();
    fleet.served(20);
    assert_eq!(fleet.serves("peer-0002"), 0);
    fleet.ends_well();
}

#[test]
fn move_waits_for_slow_peers_and_is_abandoned_if_the_target_refuses() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let mut fleet = Fleet::start(&mesh, 3, 9, &[]);
    let client = client(&mesh, "admin");
    let shard = |client: &Client| {
        wait(client.get_shard(v1::GetShardRequest {
            namespace: "demo".to_owned(),
            ..Default::default()
        }))
        .unwrap()
        .message
    };
    let before = shard(&client);
    let to = ["peer-0001", "peer-0002", "peer-0003"]
        .into_iter()
        .find(|peer| *peer != before.owner)
        .unwrap();
    let move_it = |client: &Client| {
        let to = to.to_owned();
        let request = MoveShardRequest {
            namespace: "demo".to_owned(),
            to,
            ..MoveShardRequest::default()
        };
        wait(client.move_shard(request)).unwrap();
    };
    fleet.order(&format!("refuse {to}"), SOON);
    move_it(&client);
    wait_until(SOON, "the move is given up", || shard(&client).moving.is_none()).unwrap();
    assert_eq!(
        (shard(&client).owner, shard(&client).token),
        (before.owner.clone(), before.token)
    );
    fleet.order(&format!("accept {to}"), SOON);
    fleet.order(&format!("delay {to} 1500"), SOON);
    fleet.order(&format!("delay {} 1500", before.owner), SOON);
    let began = Instant::now();
    move_it(&client);
    wait_until(SOON, "the move is over", || shard(&client).owner == to).unwrap();
    assert!(
        began.elapsed() >= Duration::from_secs(3),
        "neither was waited for: {:?}",
        began.elapsed()
    );
    assert!(Token::from(shard(&client).token) > Token::from(before.token));
    fleet.served(20);
    fleet.ends_well();
}

/// Returns the numbers of peers, shards and watchers. `MESHKIT_FLEET` overrides them, as `scripts/hyperscale.sh` does.
fn size() -> (u32, u32, usize) {
    let text = std::env::var("MESHKIT_FLEET").unwrap_or_else(|_| "50,1000,20".to_owned());
    let numbers: Vec<u32> = text.split(',').map(|number| number.trim().parse().unwrap()).collect();
    let [peers, shards, watchers] = numbers[..] else {
        panic!("MESHKIT_FLEET={text}: give peers, shards and watchers");
    };
    (peers, shards, watchers as usize)
}

#[test]
fn a_rolling_restart_leaves_every_watcher_with_the_exact_map() {
    let (peers, shards, watchers) = size();
    let mesh = Mesh::start(drains_take(Duration::from_millis(200))).unwrap();
    let mut fleet = Fleet::start(&mesh, peers, shards, &[]);
    let cache = mesh.scratch().join("map");
    let observer = client(&mesh, "observe");
    let maps: Vec<ShardMap> = wait(async {
        let mut maps = Vec::new();
        for at in 0..watchers {
            let options = MapOptions {
                namespace: Some("demo".to_owned()),
                cache: (at == 0).then(|| cache.clone()),
            };
            maps.push(ShardMap::start(&observer, options).await);
        }
        for map in &maps {
            map.wait(SOON).await.unwrap();
        }
        maps
    });
    let at_once = (peers / 10).max(1);
    let rolled = fleet.order(&format!("roll {at_once} 300"), Duration::from_secs(600));
    println!("a rolling restart: {rolled}");
    drain(&mesh, "peer-0001");
    fleet.served(30);

    wait(async {
        let (revision, shards) = listed(&observer).await;
        for map in &maps {
            map.reach(revision, SOON).await.unwrap();
            let cells = map.shards().1;
            assert_eq!(cells.len(), shards.len());
            for (cell, shard) in cells.iter().zip(&shards) {
                let held = (
                    cell.shard,
                    cell.owner.as_deref().unwrap_or_default(),
                    cell.token,
                    cell.status,
                );
                assert_eq!(
                    held,
                    (
                        shard.shard,
                        shard.owner.as_str(),
                        Token::from(shard.token),
                        shard.status()
                    )
                );
            }
            let standing = map.standing();
            assert_eq!(
                (standing.refused_older, standing.stale_since_ms),
                (0, None),
                "{standing:?}"
            );
        }
    });
    fleet.ends_well();
    routes_on_without_the_mesh(mesh, maps, &cache);
}

/// A shard map keeps routing while the control plane is down, and a new process starts from the cached file.
fn routes_on_without_the_mesh(mut mesh: Mesh, maps: Vec<ShardMap>, cache: &std::path::Path) {
    let observer = client(&mesh, "observe");
    let key = b"customer-17";
    let located = maps[0].locate("demo", key).unwrap();
    mesh.kill_all().unwrap();
    wait_until(SOON, "the map says that it is out of date", || {
        let standing = maps[0].standing();
        standing.stale_since_ms.is_some() && standing.trouble.is_some()
    })
    .unwrap();
    assert_eq!(maps[0].locate("demo", key).unwrap(), located);
    wait(async {
        for map in maps {
            map.close().await;
        }
    });
    let open = || {
        let options = MapOptions {
            namespace: Some("demo".to_owned()),
            cache: Some(cache.to_owned()),
        };
        wait(ShardMap::start(&observer, options))
    };
    let map = open();
    assert_eq!(map.locate("demo", key).unwrap(), located, "from the file alone");
    let standing = map.standing();
    assert!(!standing.confirmed && standing.stale_since_ms.is_some(), "{standing:?}");
    wait(map.close());

    let mut bytes = std::fs::read(cache).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(cache, bytes).unwrap();
    let map = open();
    assert!(map.standing().cache_refused.is_some_and(|why| why.contains("checksum")));
    assert!(map.locate("demo", key).is_err());
    for node in mesh.ids() {
        mesh.restart(node).unwrap();
    }
    wait(map.wait(Duration::from_secs(60))).unwrap();
    assert_eq!(map.locate("demo", key).unwrap(), located, "fetched again");
    wait(map.close());
}

#[test]
fn dev_simulates_peers_and_is_ready_when_every_shard_is_served() {
    let programs = Programs::find().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("mesh");
    let mut command = programs.command("meshkit-node");
    command
        .args([
            "dev",
            "--base-port",
            &free_base_port(1, 3).unwrap(),
            "--peers",
            "6",
            "--shards",
            "60",
            "--load",
            "hot-peer",
            "--data-dir",
        ])
        .arg(&data)
        .args(["--die-with-parent", &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(directory.path().join("log")).unwrap());
    let mut dev = Running::start(command).unwrap();
    let file = wait_for(Duration::from_secs(75), "dev.json", || {
        DevFile::read(&data.join("dev.json")).ok()
    });
    let said = || std::fs::read_to_string(directory.path().join("log")).unwrap_or_default();
    let file = file.unwrap_or_else(|error| panic!("{error}\n{}", said()));
    let mesh = |arguments: &[&str]| {
        let context = [("MESH_CONTEXT", file.context.as_os_str())];
        let output = programs.run("mesh", arguments, &context, directory.path());
        output.ok().unwrap().json().unwrap()
    };
    let peers = mesh(&["peers", "list", "-o", "json"]);
    let peers = peers["items"].as_array().unwrap();
    let zones: BTreeSet<_> = peers.iter().map(|peer| peer["zone"].as_str().unwrap()).collect();
    assert_eq!((peers.len(), zones.len()), (6, 3));
    assert!(peers.iter().all(|peer| peer["health"] == "ALIVE"), "{peers:?}");
    let api = file.clusters[0].nodes[0].api.parse().unwrap();
    let builder = Client::builder(
        vec![api],
        std::sync::Arc::new(api_client::TlsConnect::new(Some(&std::fs::read(&file.ca).unwrap()), None).unwrap()),
    );
    let reader = builder.token(file.tokens.read.clone().into()).build().unwrap();
    let reported = reports(&reader);
    assert_eq!(reported.len(), 6);
    for report in reported {
        let rate = if report.peer == "peer-0001" { 2_500 } else { 1_000 };
        assert!(is_near(report.load, u64::from(report.shards) * rate), "{report:?}");
    }
    let shards = wait(listed(&reader)).1;
    assert_eq!(shards.len(), 60);
    assert!(shards.iter().all(|shard| !shard.owner.is_empty()));
    dev.signal(Signal::TERM).unwrap();
    assert!(dev.wait(Duration::from_secs(30)).unwrap().success(), "{}", said());
}
