//! Token validity, the peer scope, failed authentications and reserved permits, as REST and gRPC clients see them.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper::client::conn::http1;
use meshkit_api_server::Config;
use proto::v1::{WatchShardsRequest, watch_service_client::WatchServiceClient};
use serde_json::{Value, json};

use crate::{
    shards::{hold, populated},
    watches::Events,
    wire::start_h1,
    world::{ADMIN, OBSERVE, READ, TestResponse, World},
};

const OWN_SHARDS: &str = "/meshkit/shards:watch?peer=p2&snapshot=true";

fn request(token: &str, path: &str) -> Request<Full<Bytes>> {
    let request = Request::get(path).header("host", "api");
    let request = request.header("authorization", format!("Bearer {token}"));
    request.body(Full::default()).unwrap()
}

async fn get(world: &World, token: &str, path: &str) -> TestResponse {
    world.h1(1, None, request(token, path)).await
}

async fn watch(world: &World, token: &str, path: &str) -> Events {
    Events::open(world, 1, false, request(token, path)).await
}

fn peer_token(world: &World) -> String {
    world.token_of("spiffe://m1/peer/p2", "mesh.peer")
}

/// Returns the items and the resume token of a watch's snapshot.
async fn snapshot(events: &mut Events) -> (Vec<Value>, String) {
    assert_eq!(events.response.status(), 200);
    assert_eq!(events.next_non_progress().await.name, "begun");
    let event = events.next_non_progress().await;
    let items = event.data["snapshot"]["items"].as_array().unwrap();
    (items.clone(), event.id.unwrap())
}

/// One connection for many requests.
struct Connection(http1::SendRequest<Full<Bytes>>);

impl Connection {
    async fn open(world: &World) -> Self {
        Self(start_h1(world.connect(1, None).await).await.0)
    }

    async fn list_peers(&mut self, token: &str) -> TestResponse {
        self.0.ready().await.unwrap();
        TestResponse::read(self.0.send_request(request(token, "/meshkit/peers")).await.unwrap()).await
    }
}

#[tokio::test]
async fn fractional_token_times_are_read_and_errors_give_date_and_hint() {
    let world = World::one().await;
    let send = async |nbf: f64, exp: f64| {
        let claims =
            json!({ "iss": "tests", "aud": "m1", "sub": "a", "scope": READ, "iat": 1.5, "nbf": nbf, "exp": exp });
        get(&world, &world.sign(&claims), "/meshkit/peers").await
    };
    let (past, future) = (946_684_800.25, 7_258_118_400.75);
    send(past, future).await.expect(200);
    let expired = send(past, past).await.refused(401, "credential_expired").to_string();
    assert!(expired.contains("expired on 2000-01-01T00:00:00Z"), "{expired}");
    assert!(expired.contains("meshkit-node certs token"), "{expired}");
    let early = send(future, future).await.refused(401, "unauthenticated").to_string();
    assert!(early.contains("not valid before 2200-01-01T00:00:00Z"), "{early}");
    assert!(early.contains("wait until then"), "{early}");
}

#[tokio::test]
async fn peer_scope_watches_own_shards_without_audit_fields() {
    let world = populated().await;
    let narrow = peer_token(&world);
    let wide = world.token_of("spiffe://m1/peer/p2", "mesh.peer mesh.observe");
    let mut observer = watch(&world, &wide, OWN_SHARDS).await;
    let (_, token) = snapshot(&mut observer).await;
    let mut peer = watch(&world, &narrow, OWN_SHARDS).await;
    let (items, _) = snapshot(&mut peer).await;
    let numbers: Vec<_> = items.iter().map(|item| item["shard"]["shard"].clone()).collect();
    assert_eq!(numbers, [0, 1, 4, 5, 8, 9]);

    hold(&world, "orders/2", "pause").await;
    hold(&world, "orders/1", "pause").await;
    let (full, redacted) = (observer.next_non_progress().await, peer.next_non_progress().await);
    assert_eq!(redacted.data["unit"]["changes"][0]["id"], "orders/1");
    for field in ["actor", "target", "reason", "ticket", "requestId"] {
        assert_ne!(full.data["unit"][field], "", "{field}");
        assert_eq!(redacted.data["unit"][field], "", "{field}");
    }

    // A peer keeps its position if its credential is narrowed.
    drop(peer);
    let mut resumed = watch(&world, &narrow, &format!("{OWN_SHARDS}&token={token}")).await;
    assert_eq!(resumed.next_non_progress().await.name, "begun");
    assert_eq!(resumed.next_non_progress().await, redacted);
    get(&world, &wide, "/meshkit/audit").await.expect(200);
}

#[tokio::test]
async fn peer_scope_reads_nothing_else_even_with_a_resume_token() {
    let world = populated().await;
    let peer = peer_token(&world);
    let (_, all) = snapshot(&mut Events::of(&world, 1, "/meshkit/shards:watch?snapshot=true").await).await;
    let (_, own) = snapshot(&mut watch(&world, &peer, OWN_SHARDS).await).await;
    let forbidden = [
        "shards:watch",
        "shards:watch?peer=p1",
        "shards:watch?owner=p1",
        "shards:watch?peer=p2&followEndpoints=true",
        &format!("shards:watch?token={all}"),
        &format!("shards:watch?token={own}"),
        "watch?kinds=shard",
        "audit:watch",
        "audit",
        "shards",
    ];
    for path in forbidden {
        let refused = watch(&world, &peer, &format!("/meshkit/{path}")).await;
        assert_eq!(refused.response.status(), 403, "{path}");
    }
    assert_eq!(world.node(1).refusals.0.lock().len(), forbidden.len());
    let widened = get(&world, &peer, &format!("{OWN_SHARDS}&token={all}")).await;
    assert_eq!(widened.json()["code"], "token_mismatch");
    let reader = world.token_of("spiffe://m1/peer/p2", READ);
    assert_eq!(watch(&world, &reader, OWN_SHARDS).await.response.status(), 403);

    let mut unfiltered = tonic::Request::new(WatchShardsRequest::default());
    let bearer = format!("Bearer {peer}").parse().unwrap();
    unfiltered.metadata_mut().insert("authorization", bearer);
    let mut client = WatchServiceClient::new(world.channel(1, None).await);
    let refused = client.watch_shards(unfiltered).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);

    let list = get(&world, &peer, "/meshkit/auth/actions").await.expect(200);
    let actions = list["actions"].as_array().unwrap().iter();
    let beyond = actions.filter(|action| action["allowed"] == true && action["needed"] != "mesh.peer");
    let mut beyond: Vec<_> = beyond.map(|action| action["action"].as_str().unwrap()).collect();
    beyond.sort_unstable();
    assert_eq!(beyond, ["auth.actions", "auth.can-i", "shards.watch"]);
}

#[tokio::test]
async fn bad_tokens_are_throttled_without_locking_out_their_address() {
    let mut config = Config::default();
    config.limits.auth_retries_per_second_max = 1;
    let world = World::new(1, config).await;
    let (mut failing, mut neighbour) = (Connection::open(&world).await, Connection::open(&world).await);
    let valid = world.token(READ);
    failing.list_peers(&valid).await.expect(200);
    neighbour.list_peers(&valid).await.expect(200);
    let mut sent = 0;
    let throttled = loop {
        sent += 1;
        let answer = failing.list_peers(&format!("{valid}{sent}")).await;
        if answer.status != 401 || sent == 1_000 {
            break answer;
        }
    };
    assert_eq!(throttled.refused(429, "rate_limited")["retryAfterMs"], 1_000);

    failing.list_peers(&valid).await.expect(200);
    neighbour.list_peers(&world.token_of("bob", READ)).await.expect(200);
    let metrics = get(&world, &world.token_of("carol", OBSERVE), "/metrics").await;
    let metrics = String::from_utf8_lossy(&metrics.body);
    assert!(metrics.contains("meshkit_api_auth_throttled_total 1\n"), "{metrics}");
    assert!(metrics.contains(&format!("meshkit_api_auth_failures_total {}\n", sent - 1)));
    let noted = &world.node(1).refusals;
    assert_eq!((noted.0.lock().len(), noted.1.lock().len()), (0, sent));
}

#[tokio::test]
async fn valid_tokens_on_probation_do_not_use_up_the_budget() {
    let mut config = Config::default();
    config.limits.auth_retries_per_second_max = 1;
    let world = World::new(1, config).await;
    let mut proxy = Connection::open(&world).await;
    proxy.list_peers(&world.token(READ)).await.expect(200);
    proxy.list_peers("malformed").await.refused(401, "unauthenticated");
    for subject in ["bob", "carol", "dave"] {
        proxy.list_peers(&world.token_of(subject, READ)).await.expect(200);
    }
}

/// A proxy sends the requests of a misconfigured client and of a valid one over the same connection.
#[tokio::test]
async fn repeating_one_bad_token_does_not_use_up_the_budget() {
    let mut config = Config::default();
    config.limits.auth_retries_per_second_max = 10;
    let world = World::new(1, config).await;
    let (mut proxy, valid) = (Connection::open(&world).await, world.token(READ));
    proxy.list_peers(&valid).await.expect(200);
    for _ in 0..50 {
        proxy
            .list_peers(&format!("{valid}A"))
            .await
            .refused(401, "unauthenticated");
    }
    proxy.list_peers(&world.token_of("bob", READ)).await.expect(200);
}

#[tokio::test]
async fn full_node_admits_watches_of_further_principals_and_then_only_of_admins() {
    let mut config = Config::default();
    config.limits.watches_max = 4;
    let world = World::new(1, config).await;
    let mut open = Vec::new();
    let mut status = async |subject: &str, scope| {
        open.push(watch(&world, &world.token_of(subject, scope), "/meshkit/peers:watch").await);
        open.last().unwrap().response.status()
    };
    for subject in ["a", "b"] {
        for expected in [200, 200, 429] {
            assert_eq!(status(subject, OBSERVE).await, expected);
        }
    }
    for number in 0..8 {
        assert_eq!(status(&format!("other-{number}"), OBSERVE).await, 200);
    }
    assert_eq!(status("late", OBSERVE).await, 429);
    assert_eq!(status("admin", ADMIN).await, 200);
}
