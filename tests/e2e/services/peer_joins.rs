//! Members of the Rust SDK that join a service of a real mesh. Nodes that join a cluster are in `cluster/node_joins.rs`.

use std::{
    collections::BTreeMap,
    fs,
    future::IntoFuture as _,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use api_client::{
    Client, Context, Error, Peer, Router,
    context::{Environment, Flags},
    peer::{Duty, Join, Member, ShardKey, Why},
    shards::Token,
};
use harness::{
    Mesh, Options, SOON,
    api::{
        audit::{audit, verify_audit},
        clients::{builder, client, wait},
        credentials::{dev_file, token_with_claims},
    },
    disks::{fill, low_disk_limits, on_a_small_disk},
    operator::{
        alarms::{until_alarms, until_unhealthy},
        shell::{run, sh_in_dev},
    },
    wait_for, wait_until,
};
use proto::v1::{self, audit_record::Outcome};
use tokio::runtime::Runtime;
use tonic::codegen::BoxFuture;

const SHARDS: usize = 8;
const SHORT_LEASES: &str = "config set presence.lease=3s presence.suspect_after=2s presence.drift=200ms --yes";

/// Starts one node with the service `orders`.
fn start() -> Mesh {
    let binding = r#"[{ spiffe = "spiffe://dev/service/*", scopes = ["mesh.join"] }]"#;
    let mesh = Mesh::start(Options {
        nodes: 1,
        environment: vec![("MESHKIT_AUTH__BINDING".to_owned(), binding.to_owned())],
    })
    .unwrap();
    run(&mesh, "config set rebalance.ramp=0s presence.silent_percent=100 --yes");
    create(&mesh, "orders --service orders");
    mesh
}

fn create(mesh: &Mesh, arguments: &str) {
    run(mesh, &format!("namespaces create {arguments} --shards {SHARDS} --yes"));
}

fn with_token(mesh: &Mesh, token: String) -> Client {
    builder(mesh, "read").token(token.into()).build().unwrap()
}

fn service_client(mesh: &Mesh, service: &str) -> Client {
    with_token(mesh, mesh.service_token(service).unwrap())
}

fn with_flags(mesh: &Mesh, flags: Flags) -> Client {
    let context = Some(mesh.context("read"));
    Client::new(&Context::load(&Flags { context, ..flags }, &Environment::default()).unwrap()).unwrap()
}

fn certificate_client(mesh: &Mesh) -> Client {
    let (key, out) = (dev_file(mesh, "ca.key"), mesh.scratch().join("orders"));
    let variables = [("CA", &mesh.info().ca), ("KEY", &key), ("OUT", &out)];
    let variables = variables.map(|(name, path)| (name, path.to_str().unwrap()));
    let command = r#"meshkit-node certs client --ca "$CA" --ca-key "$KEY" --mesh $MESH --service orders --out "$OUT""#;
    sh_in_dev(mesh, command, &variables).ok().unwrap();
    let flags = Flags {
        cert: Some(out.with_extension("crt")),
        key: Some(out.with_extension("key")),
        ..Flags::default()
    };
    with_flags(mesh, flags)
}

fn join(mesh: &Mesh, port: u16) -> Join {
    Peer::join("orders", format!("127.0.0.1:{port}")).client(service_client(mesh, "orders"))
}

/// A member with its own runtime. Dropping it ends its tasks and connections without a hand-over, as a crash does.
struct Pod {
    // Dropped first: a member that is dropped on a live runtime would leave.
    _runtime: Runtime,
    member: Member,
}

impl Pod {
    fn start(join: Join) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        Self {
            member: runtime.block_on(join.timeout(SOON * 2).into_future()).unwrap(),
            _runtime: runtime,
        }
    }
}

fn wait_for_shards(member: &Member, at_least: usize) -> BTreeMap<ShardKey, Token> {
    let shards = || Some(member.shards()).filter(|shards| shards.len() >= at_least);
    wait_for(SOON * 3, &format!("{at_least} shards on {}", member.id()), shards).unwrap()
}

fn is_listed(admin: &Client, id: &str) -> bool {
    let peers = wait(admin.list_peers(Default::default())).unwrap().message.items;
    peers.iter().any(|peer| peer.id == id)
}

#[test]
fn members_are_filled_replaced_under_higher_tokens_forgotten_and_audited() {
    let mesh = start();
    run(&mesh, SHORT_LEASES);
    let first = Pod::start(join(&mesh, 1));
    assert_eq!(first.member.id(), "orders-127.0.0.1-1");
    wait_for_shards(&first.member, SHARDS);
    let second = Pod::start(join(&mesh, 2).name("second").client(certificate_client(&mesh)));
    let mut before = wait_for_shards(&second.member, 3);
    before.extend(wait_for_shards(&first.member, 3));

    // One process restarts. It waits for the lease of its name to expire, and then gets the shards of both.
    drop((first, second));
    let restarted = Pod::start(join(&mesh, 1));
    let after = wait_for_shards(&restarted.member, SHARDS);
    let tokens_rose = before.iter().all(|(shard, token)| after[shard] > *token);
    assert!(tokens_rose, "{before:?}, then {after:?}");
    run(&mesh, "config set join.forget_after=1s --yes");
    let admin = client(&mesh, "admin");
    wait_until(SOON, "a forgotten peer", || !is_listed(&admin, "second")).unwrap();

    let last = Pod::start(join(&mesh, 3).name("last"));
    wait(restarted.member.stop()).unwrap();
    wait_for_shards(&last.member, SHARDS);

    let mut trail = audit(&mesh);
    trail.retain(|record| record.outcome() == Outcome::Applied);
    let count = |action: &str, peer: &str| {
        let records = trail.iter().filter(|record| record.action == action);
        records
            .filter(|record| record.changes.iter().any(|change| change.id == peer))
            .count()
    };
    assert!(count("peers.join", "orders-127.0.0.1-1") >= 2);
    assert_eq!([count("peers.join", "second"), count("peers.forget", "second")], [1, 1]);
    let mut joins = trail.iter().filter(|record| record.action == "peers.join");
    assert!(joins.all(|record| record.actor == "spiffe://dev/service/orders"));
    verify_audit(&mesh);
    export_verifies_only_with_its_services(&mesh);
}

fn export_verifies_only_with_its_services(mesh: &Mesh) {
    run(mesh, "audit export trail.jsonl");
    run(mesh, "audit verify --file trail.jsonl");
    let path = mesh.scratch().join("trail.jsonl");
    let export = fs::read_to_string(&path).unwrap();
    fs::write(path, export.replace(r#""service":"orders""#, r#""service":"""#)).unwrap();
    let output = mesh.mesh(["audit", "verify", "--file", "trail.jsonl"]);
    assert!(!output.success() && output.stderr.contains(".service"), "{output:?}");
}

/// A duty whose `start` panics, or blocks until the sender is dropped.
struct FaultyStart(Option<Mutex<mpsc::Receiver<()>>>);

impl Duty for FaultyStart {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<(), String> {
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, _: &ShardKey, _: Token) {
        self.0.as_ref().expect("a scripted panic").lock().unwrap().recv().ok();
    }

    fn stop(&self, _: &ShardKey, _: Token, _: Why) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {})
    }
}

/// Returns the error that ends the join or, later, the member.
fn failure(join: Join) -> Error {
    let membership = async { tokio::time::timeout(SOON * 2, async { join.await?.wait().await }).await };
    wait(membership).expect("the member is still running").unwrap_err()
}

#[track_caller]
fn assert_fails(join: Join, code: &str, text: &str) {
    let error = failure(join);
    assert!(error.code() == code && error.to_string().contains(text), "{error}");
}

#[test]
fn bad_joins_and_faulty_duties_get_clear_errors() {
    let mesh = start();
    let (admin, orders) = (client(&mesh, "admin"), service_client(&mesh, "orders"));
    let billing = service_client(&mesh, "billing");
    assert_fails(join(&mesh, 1).client(billing.clone()), "scope_missing", "billing");
    let join_billing = || Peer::join("billing", "127.0.0.1:1").client(billing.clone());
    assert_fails(join_billing(), "service_unknown", "namespaces create");
    for endpoint in [
        "",
        "localhost",
        "0.0.0.0:80",
        "[::]:80",
        "127.0.0.1:0",
        "http://127.0.0.1:80",
    ] {
        let error = failure(Peer::join("orders", endpoint).client(orders.clone()));
        assert_eq!(error.code(), "invalid_argument", "{error}");
        assert!(error.problem().field.starts_with("endpoints"), "{:?}", error.problem());
    }
    // The clock of the token's issuer is a day off.
    for (offset_s, code, text) in [
        (86_400, "unauthenticated", "not valid before"),
        (-86_400, "credential_expired", "expired on"),
    ] {
        let token = token_with_claims(&mesh, &dev_file(&mesh, "jwt.key"), |claims| {
            (claims["sub"], claims["scope"]) = ("spiffe://dev/service/orders".into(), "mesh.join".into());
            for time in ["iat", "nbf", "exp"] {
                claims[time] = (claims[time].as_i64().unwrap() + offset_s).into();
            }
        });
        assert_fails(join(&mesh, 1).client(with_token(&mesh, token)), code, text);
    }
    assert_eq!(wait(admin.list_peers(Default::default())).unwrap().message.items, []);

    let panics = join(&mesh, 1).duty(Arc::new(FaultyStart(None))).end_on_failed_start();
    assert_fails(panics, "internal", "`Duty::start` panicked");
    let living = Pod::start(join(&mesh, 1));
    // On a stalled machine, so short a join may get no response at all.
    let is_refused = || failure(join(&mesh, 1).timeout(Duration::from_millis(500))).code() == "name_in_use";
    wait_until(SOON, "name_in_use", is_refused).unwrap();

    create(&mesh, "billing --service billing");
    let (_release, blocked) = mpsc::channel();
    let hangs = join_billing().duty(Arc::new(FaultyStart(Some(Mutex::new(blocked)))));
    let hangs = hangs.callback_timeout(Duration::from_millis(100));
    assert_fails(hangs, "deadline_exceeded", "`Duty::start` did not finish");
    wait_for_shards(&living.member, SHARDS);
}

#[test]
fn revoked_member_joins_again_with_the_new_token_file_and_ends_without_one() {
    let mesh = start();
    let path = mesh.scratch().join("mounted.jwt");
    let renew = || fs::write(&path, mesh.service_token("orders").unwrap()).unwrap();
    renew();
    let flags = Flags {
        token_file: Some(path.clone()),
        ..Flags::default()
    };
    // This runtime runs only inside `block_on`, so the member cannot notice the revocation before the file is renewed.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let join = join(&mesh, 1).client(with_flags(&mesh, flags));
    let member = runtime.block_on(join.into_future()).unwrap();
    let run_for = |time| runtime.block_on(async { tokio::time::timeout(time, member.wait()).await });
    let revoke = "auth revoke spiffe://dev/service/orders --reason leaked --yes";
    run(&mesh, revoke);
    renew();
    wait_until(SOON * 2, "shards after a second join", || {
        run_for(Duration::from_millis(500)).expect_err("the member has ended");
        let is_join = |record: &v1::AuditRecord| record.action == "peers.join" && record.outcome() == Outcome::Applied;
        member.shards().len() == SHARDS && audit(&mesh).into_iter().filter(is_join).count() >= 2
    })
    .unwrap();

    run(&mesh, revoke);
    assert_eq!(run_for(SOON).unwrap().unwrap_err().code(), "credential_expired");
    assert!(member.shards().is_empty());
}

#[test]
fn without_the_control_plane_only_affinity_shards_are_served_and_a_join_waits() {
    let mut mesh = start();
    run(&mesh, SHORT_LEASES);
    create(&mesh, "cache --service orders --ownership affinity");
    create(&mesh, "billing --service billing");
    let pod = Pod::start(join(&mesh, 1));
    wait_for_shards(&pod.member, 2 * SHARDS);
    let namespaces = ["orders", "cache"];
    let orders = service_client(&mesh, "orders");
    let routers = namespaces.map(|name| wait(Router::connect(name).client(orders.clone()).into_future()).unwrap());
    let claims = || namespaces.map(|name| pod.member.claim_in(name, "customer-17"));
    let is_confirmed = || {
        routers.iter().zip(claims()).all(|(router, claim)| {
            let pair = router.owner("customer-17").ok().zip(claim);
            pair.is_some_and(|(route, claim)| {
                assert_eq!(route.shard(), claim.shard.shard);
                route.token() == claim.token && !route.believed() && !claim.believed
            })
        })
    };
    wait_until(SOON, "confirmed owners", is_confirmed).unwrap();

    mesh.kill(1).unwrap();
    let early = Peer::join("billing", "127.0.0.1:2").client(service_client(&mesh, "billing"));
    let early = std::thread::spawn(|| Pod::start(early));
    let impatient = failure(join(&mesh, 3).timeout(Duration::from_secs(1)));
    assert!(impatient.detail().contains("tried to join for 1s"), "{impatient}");
    let beliefs = || claims().map(|claim| Some(claim?.believed));
    wait_until(SOON, "an expired lease", || beliefs() == [None, Some(true)]).unwrap();
    assert_eq!(pod.member.shards().len(), SHARDS);
    for router in &routers {
        wait_until(SOON, "a believed route", || router.believed()).unwrap();
        assert_eq!(router.owner("customer-17").unwrap().endpoints(), ["127.0.0.1:1"]);
    }

    mesh.restart(1).unwrap();
    wait_for_shards(&early.join().unwrap().member, SHARDS);
    wait_until(SOON, "confirmed owners", is_confirmed).unwrap();
}

#[test]
#[cfg_attr(missing = "mounts", ignore = "needs mounts")]
fn shards_of_a_dead_member_move_to_a_new_one_while_the_disk_is_full() {
    let name = "services::peer_joins::shards_of_a_dead_member_move_to_a_new_one_while_the_disk_is_full";
    if !on_a_small_disk(name, 256 << 20) {
        return;
    }
    let mesh = Mesh::start(Options {
        nodes: 1,
        ..low_disk_limits(&[])
    })
    .unwrap();
    run(&mesh, SHORT_LEASES);
    create(&mesh, "orders --service orders");
    let first = Pod::start(join(&mesh, 1));
    wait_for_shards(&first.member, SHARDS);
    fill(mesh.scratch(), "FILLER", 32 << 20);
    until_alarms(&mesh, &[("NOSPACE", 1)]);
    drop(first);
    let second = Pod::start(join(&mesh, 2));
    wait_for_shards(&second.member, SHARDS);
}

#[test]
fn status_is_unhealthy_while_shards_stay_unserved_unless_they_are_disabled() {
    let mesh = start();
    run(&mesh, SHORT_LEASES);
    let pod = Pod::start(join(&mesh, 1));
    wait_for_shards(&pod.member, SHARDS);
    run(&mesh, "shards disable orders/0 --yes");
    drop(pod);
    assert!(
        run(&mesh, "status").contains(": healthy"),
        "a recovery may still follow"
    );

    let unserved = || {
        let status = until_unhealthy(&mesh, &["SHARDS_UNSERVED"]);
        (status["shards"]["unserved"] == SHARDS - 1).then(|| status["findings"][0].clone())
    };
    let finding = wait_for(SOON * 2, "unserved shards", unserved).unwrap();
    let detail = finding["detail"].as_str().unwrap();
    assert!(detail.contains("7 shards of orders, such as orders/"), "{detail}");

    // The status leads to the list of shards and to the manual, and both name the same cause.
    let cause = finding["cause"].as_str().unwrap();
    let words = mesh.mesh(["status"]).expect_code(1).unwrap().stdout;
    assert!(
        words.contains("UNHEALTHY: 7 shards of orders have been unserved"),
        "{words}"
    );
    assert!(words.contains(&format!("mesh manual {cause}")), "{words}");
    assert!(run(&mesh, "shards list --namespace orders --not-served").contains(cause));
    assert!(run(&mesh, &format!("manual {cause}")).starts_with(&format!("## {cause}\n")));

    let pod = Pod::start(join(&mesh, 2));
    wait_for_shards(&pod.member, SHARDS - 1);
    wait_until(SOON, "a healthy mesh", || mesh.mesh(["status"]).success()).unwrap();
}

#[test]
fn namespace_that_awaits_its_first_deploy_is_only_a_notice() {
    let mesh = start();

    // Shards without an owner become critical after 32 s if their service runs.
    let is_impaired = || !run(&mesh, "status").contains(": healthy");
    assert!(wait_until(Duration::from_secs(45), "an impaired mesh", is_impaired).is_err());
    let status = run(&mesh, "status");
    for text in ["orders awaits its first deploy", "mesh agent --service orders"] {
        assert!(status.contains(text), "{status}");
    }

    let pod = Pod::start(join(&mesh, 1));
    wait_for_shards(&pod.member, SHARDS);
    let has_no_notice = || !run(&mesh, "status").contains("notice");
    wait_until(SOON, "the end of the notice", has_no_notice).unwrap();
}
