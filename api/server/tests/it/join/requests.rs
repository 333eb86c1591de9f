//! `JoinPeer`: retries, bad input and limits.

use std::time::Duration;

use meshkit_api_server::Config;
use proto::v1::{self, join_service_client::JoinServiceClient};
use serde_json::json;

use super::{Caller, JOIN, create, orders, process};
use crate::world::{OPERATE, World};

#[tokio::test]
async fn retries_return_the_same_secret_and_dry_runs_and_reads_return_none() {
    let world = World::one().await;
    let (pod, admin) = (orders(&world).await, Caller::admin(&world));
    let dry = pod
        .with("mesh-dry-run", "true")
        .post(JOIN, process("", 2))
        .await
        .expect(200);
    assert_eq!(dry["secret"], "");

    let keyed = pod.with("idempotency-key", "first");
    let first = keyed.post(JOIN, process("", 1)).await;
    assert_eq!(first.header("cache-control"), "no-store");
    let first = first.expect(200);
    assert_eq!(first["peer"]["id"], "orders-10.0.0.7-8443");
    assert_eq!(first["peer"]["service"], "orders");
    let replay = keyed.post(JOIN, process("", 1)).await;
    assert_eq!((replay.header("mesh-replayed"), &replay.json()), ("true", &first));
    let secret = pod.join("orders", "", 1).await.token;
    assert_eq!(first["secret"], secret);
    pod.post(JOIN, process("", 2)).await.refused(409, "name_in_use");

    let trail = admin
        .get("/meshkit/audit?action=peers.join")
        .await
        .expect(200)
        .to_string();
    assert!(trail.contains("spiffe://m1/service/orders"), "{trail}");
    assert!(
        !trail.contains(secret.rsplit('.').next().unwrap()) && !trail.contains("AQEBAQEB"),
        "{trail}"
    );

    let (keyed, without_nonce) = (pod.with("idempotency-key", "second"), json!({ "endpoints": ["h:1"] }));
    keyed.post(JOIN, without_nonce.clone()).await.expect(200);
    keyed
        .post(JOIN, without_nonce)
        .await
        .refused(422, "idempotency_key_reused");
}

#[tokio::test]
async fn bad_joins_name_their_cause_and_register_nothing() {
    let world = World::one().await;
    let pod = orders(&world).await;
    let endpoints = [
        "0.0.0.0:1",
        "[::]:1",
        "[::ffff:0.0.0.0]:1",
        "0:1",
        "224.0.0.1:1",
        "h:0",
        "h",
        "http://h:1",
        "é:1",
    ];
    let endpoints = endpoints
        .into_iter()
        .flat_map(|bad| [json!([bad]), json!(["h:1", bad])]);
    let others = [
        ("endpoints", json!([])),
        ("id", json!("Pod 1")),
        ("nonce", json!("AQID")),
        ("nonce", process("", 0)["nonce"].clone()),
    ];
    for (field, value) in endpoints.map(|bad| ("endpoints", bad)).chain(others) {
        let mut body = process("", 1);
        body[field] = value;
        assert_eq!(
            pod.post(JOIN, body).await.refused(400, "invalid_argument")["field"],
            field
        );
    }
    let users = Caller::service(&world, "users");
    let problem = users.post(JOIN, process("a", 1)).await.refused(403, "scope_missing");
    assert!(problem.to_string().contains("for service `users`"), "{problem}");
    assert_eq!(world.leader().refusals.0.lock()[0].target, "service/orders");
    let unknown = users.post("/meshkit/services/users:join", process("a", 1)).await;
    unknown.refused(404, "service_unknown");
    for (scope, status) in [(OPERATE, 403), ("mesh.join", 401)] {
        world
            .call(scope, "POST", JOIN, Some(process("a", 1)))
            .await
            .expect(status);
    }
    assert_eq!(
        Caller::admin(&world).get("/meshkit/peers").await.json()["items"],
        json!([])
    );
    world.register("a").await;
    pod.post(JOIN, process("a", 1)).await.refused(409, "already_exists");
}

#[tokio::test]
async fn follower_forwards_joins_by_token_and_certificate_and_calls_with_the_secret() {
    let world = World::three().await;
    let mut pod = orders(&world).await;
    pod.node = world.follower_number();
    pod.post(JOIN, process("a", 1)).await.refused(307, "not_leader");
    let peer = pod.with("mesh-route", "forward").join("orders", "a", 1).await;
    peer.peer("a:heartbeat").await.expect(200);
    peer.peer("a:leave").await.expect(200);
    peer.peer("a:heartbeat").await.refused(401, "unauthenticated");

    for (service, expected) in [("orders", Ok(true)), ("users", Err(tonic::Code::PermissionDenied))] {
        let channel = world
            .channel(pod.node, Some(&format!("spiffe://m1/service/{service}")))
            .await;
        let mut request = tonic::Request::new(v1::JoinPeerRequest {
            service: "orders".into(),
            endpoints: vec!["h:1".into()],
            ..Default::default()
        });
        request.metadata_mut().insert("mesh-route", "forward".parse().unwrap());
        let response = JoinServiceClient::new(channel).join_peer(request).await;
        let has_secret = response.map(|response| response.get_ref().secret.starts_with("mkp_"));
        assert_eq!(has_secret.map_err(|status| status.code()), expected);
    }
}

#[tokio::test]
async fn join_rate_is_limited_per_service() {
    let world = World::one().await;
    let (pod, admin) = (orders(&world).await, Caller::admin(&world));
    create(&world, "users", "users", "EXCLUSIVE").await;
    let settings = json!({ "settings": { "join.per_minute": 1 } });
    admin.send("PATCH", "/meshkit/config", Some(settings)).await.expect(200);
    pod.with("mesh-dry-run", "true").join("orders", "a", 1).await;
    pod.join("orders", "a", 1).await;
    let problem = pod.post(JOIN, process("b", 1)).await.refused(429, "rate_limited");
    assert!(problem["retryAfterMs"].as_u64() > Some(0), "{problem}");
    admin.join("users", "c", 1).await;
}

#[tokio::test]
async fn thousand_pods_with_a_router_each_fit_the_default_limits() {
    let world = World::one().await;
    let pod = orders(&world).await;
    let mut watches = Vec::new();
    for number in 0..1_000 {
        let peer = pod.join("orders", &format!("p{number}"), 1).await;
        watches.push((peer, format!("peer=p{number}")));
        watches.push((pod.clone(), "namespace=orders&followEndpoints=true".to_owned()));
    }
    let mut open = Vec::new();
    for (caller, filter) in watches {
        open.push(
            caller
                .watch(&format!("/meshkit/shards:watch?{filter}&progressInterval=10s"))
                .await,
        );
    }
    pod.get("/meshkit/namespaces/orders").await.expect(200);
}

#[tokio::test]
async fn peers_of_one_service_share_its_part_of_the_watches() {
    let mut config = Config::default();
    (config.limits.watches_max, config.limits.principal_share_percent) = (4, 50);
    let world = World::new(1, config).await;
    let (pod, mut open) = (orders(&world).await, Vec::new());
    // Two watches of each peer have permits of their own, and the third counts for the service.
    for (name, count) in [("a", 3), ("b", 3), ("c", 2)] {
        let peer = pod.join("orders", name, 1).await;
        for _ in 0..count {
            open.push(peer.watch(&format!("/meshkit/shards:watch?peer={name}")).await);
        }
    }
    let third = pod.join("orders", "c", 1).await;
    third
        .get("/meshkit/shards:watch?peer=c")
        .await
        .refused(429, "rate_limited");
    create(&world, "carts", "carts", "EXCLUSIVE").await;
    let other = Caller::service(&world, "carts").join("carts", "d", 1).await;
    for _ in 0..3 {
        open.push(other.watch("/meshkit/shards:watch?peer=d").await);
    }
}

#[tokio::test]
async fn router_learns_of_its_new_namespace_before_its_next_progress_message() {
    let world = World::one().await;
    let path = "/meshkit/shards:watch?namespace=carts&allowMissing=true&snapshot=true&progressInterval=10s";
    let (mut events, _) = Caller::service(&world, "carts").watch(path).await;
    assert_eq!(events.next().await.unwrap().name, "snapshot");
    create(&world, "carts", "carts", "EXCLUSIVE").await;
    let end = tokio::time::timeout(Duration::from_secs(9), events.next()).await;
    assert_eq!(end.unwrap().unwrap().data["code"], "compacted");
}

#[tokio::test]
async fn peer_can_watch_on_a_node_that_routers_have_filled() {
    let mut config = Config::default();
    (config.limits.watches_max, config.limits.reserve_percent) = (4, 0);
    let world = World::new(1, config).await;
    let mut open = Vec::new();
    for service in ["orders", "carts"] {
        create(&world, service, service, "EXCLUSIVE").await;
        let (router, path) = (
            Caller::service(&world, service),
            format!("/meshkit/shards:watch?namespace={service}"),
        );
        open.extend([router.watch(&path).await, router.watch(&path).await]);
        router.get(&path).await.refused(429, "rate_limited");
    }
    let peer = Caller::service(&world, "orders").join("orders", "a", 1).await;
    // Another caller does not get the peer's permits by naming it.
    let own = "/meshkit/shards:watch?peer=a&snapshot=true";
    assert_eq!(
        Caller::admin(&world).get(own).await.json()["code"],
        "resource_exhausted"
    );
    peer.watch(own).await;
}
