//! A restored or recovered mesh gets an epoch that it has never used, and running clients follow it.
//! It grants no lease while one of the lost history may be valid.

use std::{
    fs,
    net::TcpListener,
    time::{Duration, Instant},
};

use api_client::{Client, Peer, Router, shards::Token};
use harness::{
    Mesh, Options, Output, SOON,
    api::{
        clients::{client, wait},
        credentials::as_peer,
        nodes::agreed,
        records::{register, unique},
    },
    operator::shell::sh_in_dev,
    wait_for, wait_until,
};
use proto::v1::{HeartbeatRequest, peer::Health};

const NODE: &str = "meshkit-node";
const KEY: &str = "customer-17";

fn start(nodes: u16) -> Mesh {
    let options = Options {
        nodes,
        ..Options::default()
    };
    Mesh::start(options).unwrap()
}

/// Runs a shell command in which `$NODE` is the node program, and `$CONFIG` and `$DATA` are those of node 1.
fn shell(mesh: &Mesh, command: &str) -> Output {
    let (node, program) = (mesh.node(1).unwrap(), mesh.programs().path(NODE));
    let variables = [("NODE", &program), ("CONFIG", &node.config), ("DATA", &node.data)];
    sh_in_dev(
        mesh,
        command,
        &variables.map(|(name, path)| (name, path.to_str().unwrap())),
    )
}

fn run(mesh: &Mesh, command: &str) -> Output {
    shell(mesh, command).ok().unwrap()
}

/// Replaces the data of the stopped node 1 with a backup. The new cluster has the addresses of the old one.
fn restore(mesh: &Mesh, backup: &str, flags: &str) -> Output {
    let (config, name) = (&mesh.node(1).unwrap().config, unique("restored"));
    let text = fs::read_to_string(config).unwrap();
    let cluster = text.lines().find(|line| line.starts_with("cluster = ")).unwrap();
    fs::write(config, text.replace(cluster, &format!("cluster = {name:?}"))).unwrap();
    let command = format!(
        r#"rm -rf "$DATA"
        "$NODE" certs node --ca ca.crt --ca-key ca.key --mesh $MESH --cluster {name} --node 1 --host 127.0.0.1 \
            --out "${{CONFIG%.toml}}" --force
        "$NODE" restore --config "$CONFIG" --backup {backup} --confirm {name} {flags}"#
    );
    shell(mesh, &command)
}

/// Starts node 1, and returns the mesh's epoch.
fn resume(mesh: &mut Mesh) -> u64 {
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    status(mesh, "epoch")
}

fn status(mesh: &Mesh, field: &str) -> u64 {
    let status = mesh.mesh_at(1, ["status", "-o", "json"]).unwrap().json().unwrap();
    status[field].as_u64().unwrap()
}

/// Restores one backup twice under a running member and router. Returns their token before and after each restore.
fn tokens_across_two_restores(flags: &str) -> Vec<Token> {
    let mut mesh = start(1);
    run(
        &mesh,
        "mesh config set presence.lease=3s presence.suspect_after=2s presence.drift=200ms --yes",
    );
    run(&mesh, "mesh namespaces create orders --shards 4 --service orders --yes");
    let sdk = client(&mesh, "read")
        .with_token(&mesh.service_token("orders").unwrap().into())
        .unwrap();
    let member = wait(Peer::join("orders", "127.0.0.1:1").client(sdk.clone()).into_future()).unwrap();
    let router = wait(Router::connect("orders").client(sdk).into_future()).unwrap();
    let agreed_token = |mesh: &Mesh, at_least: u64| {
        let token = wait_for(2 * SOON, "a member and a router that follow the mesh", || {
            let (standing, epoch) = (router.standing(), status(mesh, "epoch"));
            let is_current = (at_least..=status(mesh, "revision")).contains(&standing.revision);
            let route = router.owner(KEY).ok().filter(|route| is_current && !route.believed())?;
            let token = member.claim(KEY)?.token;
            (token == route.token() && token.mesh_epoch == epoch).then_some(token)
        });
        token.unwrap_or_else(|error| panic!("{error}: {:?}", router.standing()))
    };
    let mut tokens = vec![agreed_token(&mesh, 0)];
    run(&mesh, "mesh backup save mesh.backup");
    for _ in 0..2 {
        // The clients see revisions that the next history does not reach.
        for _ in 0..40 {
            register(&mesh, &unique("lost"));
        }
        agreed_token(&mesh, status(&mesh, "revision"));
        mesh.kill(1).unwrap();
        restore(&mesh, "mesh.backup", flags).ok().unwrap();
        resume(&mut mesh);
        tokens.push(agreed_token(&mesh, 0));
    }
    tokens
}

#[test]
fn member_that_replaced_one_of_the_backup_joins_during_the_pause_and_gets_no_lease() {
    let mut mesh = start(1);
    let join = |mesh: &Mesh, service: &str| {
        let token = mesh.service_token(service).unwrap().into();
        let sdk = client(mesh, "read").with_token(&token).unwrap();
        wait(Peer::join(service, "127.0.0.1:1").client(sdk).into_future()).unwrap()
    };
    let members = ["orders", "payments"].map(|name| {
        run(
            &mesh,
            &format!("mesh namespaces create {name} --shards 1 --service {name} --yes"),
        );
        join(&mesh, name)
    });
    wait_until(SOON, "owners", || members.iter().all(|one| one.claim(KEY).is_some())).unwrap();
    run(&mesh, "mesh backup save mesh.backup");
    let [replaced, kept] = members;
    wait(replaced.stop()).unwrap();
    mesh.kill(1).unwrap();
    wait_until(SOON, "the end of the other member's lease", || {
        kept.claim(KEY).is_none()
    })
    .unwrap();
    restore(&mesh, "mesh.backup", "").ok().unwrap();
    resume(&mut mesh);
    // The join gives up after 30 s, and the pause lasts 67 s.
    let successor = join(&mesh, "orders");
    wait_until(SOON, "a live successor", || {
        let peer = mesh
            .mesh(["peers", "get", successor.id(), "-o", "json"])
            .json()
            .unwrap();
        peer["health"] == "ALIVE" && kept.claim(KEY).is_none()
    })
    .unwrap();
    assert!(successor.claim(KEY).is_none());
}

#[test]
fn tokens_rise_if_one_backup_is_restored_twice() {
    let tokens = tokens_across_two_restores("--longest-lease 3s");
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn clients_follow_another_history_of_the_same_epoch() {
    let tokens = tokens_across_two_restores(&format!("--longest-lease 3s --epoch-above {}", 1_u64 << 50));
    assert_eq!(tokens[1].mesh_epoch, tokens[2].mesh_epoch);
}

#[test]
fn older_backup_gets_a_higher_epoch_and_obeys_the_floor() {
    let mut mesh = start(1);
    let mut epochs = vec![status(&mesh, "epoch")];
    for (save, restored) in [("older", "older"), ("newer", "newer"), ("unused", "older")] {
        run(&mesh, &format!("mesh backup save {save}.backup"));
        mesh.kill(1).unwrap();
        restore(&mesh, &format!("{restored}.backup"), "").ok().unwrap();
        epochs.push(resume(&mut mesh));
    }
    assert!(epochs.is_sorted_by(|earlier, later| earlier < later), "{epochs:?}");

    mesh.kill(1).unwrap();
    let floor = 1_u64 << 50;
    let ahead = restore(&mesh, "older.backup", &format!("--epoch-above {floor}"));
    assert!(ahead.ok().unwrap().stdout.contains("ahead of this machine's clock"));
    assert_eq!(resume(&mut mesh), floor + 1);
    run(&mesh, "mesh backup save ahead.backup");
    mesh.kill(1).unwrap();
    // The clock is no floor for this mesh any more. A number that JSON would round is none either.
    for flags in ["", "--epoch-above 9007199254740993"] {
        let refused = restore(&mesh, "ahead.backup", flags).expect_code(2).unwrap();
        assert!(refused.stderr.contains("--epoch-above"), "{refused:?}");
    }
}

/// Sends a heartbeat. Returns the lease if the peer counts as alive.
fn lease_of_live_peer(sdk: &Client, id: &str) -> Option<Duration> {
    let request = HeartbeatRequest {
        id: id.to_owned(),
        ..HeartbeatRequest::default()
    };
    let response = wait(sdk.heartbeat(request)).ok()?.message;
    let lease = Duration::try_from(response.lease?).ok()?;
    (response.health() == Health::Alive).then_some(lease)
}

#[test]
fn restored_mesh_waits_for_a_lease_that_was_raised_after_the_backup() {
    // The backup knows no peer. Its own lease of 10 s calls for a pause of 11 s.
    let (raised, past_known_pause) = (Duration::from_secs(16), Duration::from_secs(12));
    let mut mesh = start(1);
    run(&mesh, "mesh config set presence.drift=100ms --yes");
    run(&mesh, "mesh backup save mesh.backup");
    run(&mesh, "mesh config set presence.lease=16s --yes");
    register(&mesh, "old");
    let old = as_peer(&mesh, "old");
    wait_until(SOON, "the longer lease", || {
        lease_of_live_peer(&old, "old") == Some(raised)
    })
    .unwrap();
    let old_lease_end = Instant::now() + raised;

    mesh.kill(1).unwrap();
    let restored = restore(&mesh, "mesh.backup", "").ok().unwrap();
    resume(&mut mesh);
    let end = old_lease_end.max(Instant::now() + past_known_pause);
    register(&mesh, "new");
    let new = as_peer(&mesh, "new");
    wait_until(raised + SOON, "a heartbeat after the old lease", || {
        let left = end.saturating_duration_since(Instant::now());
        let Some(lease) = lease_of_live_peer(&new, "new") else {
            return false;
        };
        assert!(lease.is_zero(), "a second lease, {left:?} before the first ends");
        left.is_zero()
    })
    .unwrap();
    for text in ["no shard for the first 66 s", "--longest-lease 10s makes it 11 s"] {
        assert!(restored.stdout.contains(text), "{restored:?}");
    }

    mesh.kill(1).unwrap();
    let refused = restore(&mesh, "mesh.backup", "--longest-lease 9s").expect_code(2);
    assert!(refused.unwrap().stderr.contains("`presence.lease` was 10 s"));
}

/// Recovers one copy of a data directory twice.
fn recover_twice(mut mesh: Mesh) {
    agreed(&mesh);
    let mut epochs = vec![status(&mesh, "epoch")];
    mesh.kill_all().unwrap();
    for node in [2, 3] {
        mesh.remove_node(node).unwrap();
    }
    run(&mesh, r#"cp -a "$DATA" copy"#);
    let mut last_output = String::new();
    for _ in 0..2 {
        run(&mesh, r#"rm -rf "$DATA"; cp -a copy "$DATA""#);
        let said = run(
            &mesh,
            r#""$NODE" recover --force-single --config "$CONFIG" --confirm $CLUSTER"#,
        )
        .stdout;
        let epoch = resume(&mut mesh);
        assert!(epochs.iter().all(|used| *used < epoch), "{epoch} after {epochs:?}");
        last_output = said;
        epochs.push(epoch);
        run(&mesh, "mesh audit verify");
        mesh.kill(1).unwrap();
    }
    assert!(
        last_output.contains(&format!("in epoch {}.", epochs[2])),
        "{last_output}"
    );
}

#[test]
fn epoch_rises_if_one_copy_is_recovered_twice() {
    recover_twice(start(3));
}

#[test]
fn epoch_rises_if_one_copy_of_a_cluster_with_a_witness_is_recovered_twice() {
    let (mesh, witness) = (start(3), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = witness.local_addr().unwrap();
    run(&mesh, &format!("mesh config set replication.witness={address} --yes"));
    recover_twice(mesh);
}
