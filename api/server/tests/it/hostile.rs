//! Malformed and oversized input. Each request gets a typed error at a bounded cost, and the server keeps running.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use meshkit_api_server::{Config, Limits};
use raft::env::Clock;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    watches::Events,
    wire::{over_h2, start_h1, start_h2},
    world::{ADMIN, OBSERVE, OPERATE, READ, TestResponse, World, until},
};

async fn send(world: &World, verb: &str, path: &str, kind: &str, body: impl Into<Bytes>) -> TestResponse {
    let request = Request::builder()
        .method(verb)
        .uri(path)
        .header("host", "api")
        .header("content-type", kind)
        .header("authorization", format!("Bearer {}", world.token(OPERATE)))
        .body(Full::new(body.into()))
        .unwrap();
    world.h1(1, None, request).await
}

#[tokio::test]
async fn malformed_bodies_are_rejected() {
    let world = World::one().await;
    let json = "application/json";
    let peers = "/meshkit/peers";
    let before = world.leader().handle.view().position();
    // Rejected by its declared length, on both HTTP versions, while the whole body is being sent.
    let large = vec![b' '; (1 << 20) + 1];
    send(&world, "POST", peers, json, large.clone())
        .await
        .refused(413, "too_large");
    let request = world
        .request(OPERATE, "POST", peers, None, &[("content-type", json)])
        .map(|_| large.clone().into());
    world.h2(1, None, request).await.refused(413, "too_large");
    send(&world, "POST", peers, "text/plain", "{}")
        .await
        .refused(415, "unsupported_media_type");
    send(&world, "POST", peers, "application/x-www-form-urlencoded", "id=p")
        .await
        .refused(415, "unsupported_media_type");
    for (body, field) in [
        ("", "id"),
        ("{", ""),
        ("[]", ""),
        ("null", ""),
        (r#"{"id":"p1","endpoints":["h:1"],"colour":"red"}"#, "colour"),
        (r#"{"id":"p1","id":"p2"}"#, ""),
        (r#"{"id":7}"#, "id"),
        (r#"{"id":"P 1","endpoints":["h:1"]}"#, "id"),
        (r#"{"id":"p1","endpoints":[]}"#, "endpoints"),
        (r#"{"id":"p1","endpoints":["no port"]}"#, "endpoints"),
        (r#"{"id":"p1","endpoints":["h:1"],"labels":{"-":"x"}}"#, "labels"),
        (r#"{"id":"p1","endpoints":["h:1"],"weight":10001}"#, "weight"),
        (r#"{"id":"p1","endpoints":["h:1"],"status":"DRAINED"}"#, "status"),
        (r#"{"id":"p1","endpoints":["h:1"],"cluster":"!"}"#, "cluster"),
    ] {
        let problem = send(&world, "POST", peers, json, body)
            .await
            .refused(400, "invalid_argument");
        assert_eq!(problem["field"].as_str().unwrap_or_default(), field, "{body}");
    }
    let deep = format!("{}{}", r#"{"labels":"#.repeat(20_000), "}".repeat(20_000));
    send(&world, "POST", peers, json, deep)
        .await
        .refused(400, "invalid_argument");
    let view = world.leader().handle.view();
    assert_eq!(view.state().mesh.peer_count(), 0);
    // Only rejections by domain rules are in the audit trail.
    assert!(view.position().revision.0 - before.revision.0 <= 4);
}

#[tokio::test]
async fn malformed_paths_queries_and_verbs_are_rejected() {
    let world = World::one().await;
    for path in [
        "/",
        "/meshkit",
        "/meshkit/peers/p1/x",
        "/meshkit/peers/p1:explode",
        "/meshkit/peers/%ff",
        "/../etc",
    ] {
        world.call(OPERATE, "GET", path, None).await.refused(404, "not_found");
    }
    let put = world.call(OPERATE, "PUT", "/meshkit/peers/p1", Some(json!({}))).await;
    put.refused(405, "method_not_allowed");
    assert_eq!(put.header("allow"), "GET, HEAD, PATCH, DELETE");
    let probe = world.call(READ, "POST", "/livez", None).await;
    assert_eq!(probe.header("allow"), "GET, HEAD");
    for query in [
        "limit=-1",
        "limit=1001",
        "limit=x",
        "colour=red",
        "status=asleep",
        "selector=(",
        "cursor=!",
        "limit=1&limit=2",
    ] {
        let answer = world.call(READ, "GET", &format!("/meshkit/peers?{query}"), None).await;
        assert_eq!(answer.status, 400, "{query}: {answer:?}");
        assert_eq!(answer.json()["field"], query.split('=').next().unwrap(), "{query}");
    }
    let answer = world
        .with(READ, "GET", "/meshkit/peers", None, &[("mesh-consistency", "eventual")])
        .await;
    answer.refused(400, "invalid_argument");
    world
        .with(READ, "GET", "/meshkit/peers", None, &[("mesh-timeout", "soon")])
        .await
        .refused(400, "invalid_argument");
    world
        .with(READ, "GET", "/meshkit/peers", None, &[("mesh-timeout", "0s")])
        .await
        .refused(504, "deadline_exceeded");
    let route = world
        .with(
            OPERATE,
            "POST",
            "/meshkit/peers/p:drain",
            None,
            &[("mesh-route", "sideways")],
        )
        .await;
    route.refused(400, "invalid_argument");
}

#[tokio::test]
async fn invalid_credentials_are_rejected() {
    let world = World::one().await;
    let now_s = raft::testing::SystemClock::default().wall_ms() / 1000;
    let claims =
        |aud: &str, exp: u64| json!({ "iss": "tests", "aud": aud, "sub": "alice", "exp": exp, "scope": "mesh.admin" });
    let other = World::one().await;
    for (token, code) in [
        (world.sign(&claims("m1", now_s - 1)), "credential_expired"),
        (world.sign(&claims("m2", now_s + 60)), "unauthenticated"),
        (other.sign(&claims("m1", now_s + 60)), "unauthenticated"),
        ("garbage".to_owned(), "unauthenticated"),
        ("x".repeat(10_000), "unauthenticated"),
    ] {
        let request = Request::get("/meshkit/peers")
            .header("host", "api")
            .header("authorization", format!("Bearer {token}"))
            .body(Default::default())
            .unwrap();
        let answer = world.h1(1, None, request).await;
        answer.refused(401, code);
        assert_eq!(answer.header("www-authenticate"), "Bearer");
    }
    let anonymous = Request::get("/meshkit/peers")
        .header("host", "api")
        .body(Default::default())
        .unwrap();
    world.h1(1, None, anonymous).await.refused(401, "unauthenticated");
}

#[tokio::test]
async fn forged_forwarding_header_is_dropped() {
    let world = World::one().await;
    let form = json!({
        "subject": "root", "scope": "mesh.admin", "proof": "jwt", "transport": "h2", "address": "10.0.0.1:1",
    });
    let forged = BASE64_URL_SAFE_NO_PAD.encode(form.to_string());
    let request = |token: Option<String>| {
        let mut request = Request::get("/meshkit/auth/can-i?what=mesh.admin")
            .header("host", "api")
            .header("mesh-forwarded", &forged);
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        request.body(Full::default()).unwrap()
    };
    // The sender is authenticated by its own credential, if it has one.
    let own = world.h1(1, None, request(Some(world.token(READ)))).await.expect(200);
    assert_eq!((&own["principal"], &own["allowed"]), (&json!("alice"), &json!(false)));
    let no_node = [
        None,
        Some("spiffe://m1/cluster/c2/node/1"),
        Some("spiffe://m2/cluster/c1/node/1"),
        Some("spiffe://m1/peer/c1"),
        // A valid certificate of this cluster, but the node is not a member.
        Some("spiffe://m1/cluster/c1/node/2"),
    ];
    for uri in no_node {
        world.h1(1, uri, request(None)).await.refused(401, "unauthenticated");
    }
    let ci = world
        .h1(1, Some("spiffe://m1/client/ci"), request(None))
        .await
        .expect(200);
    assert_eq!(ci["principal"], "ci");
    // A member must forward the caller's own credential, which determines the principal, and a well-formed header.
    let member = Some("spiffe://m1/cluster/c1/node/1");
    let carried = world.h1(1, member, request(Some(world.token(READ)))).await.expect(200);
    assert_eq!(
        (&carried["principal"], &carried["allowed"]),
        (&json!("alice"), &json!(false))
    );
    let uncredited = world.h1(1, member, request(None)).await;
    uncredited.refused(401, "unauthenticated");
    let broken = Request::get("/meshkit/peers")
        .header("host", "api")
        .header("mesh-forwarded", "x");
    world
        .h1(1, member, broken.body(Full::default()).unwrap())
        .await
        .refused(400, "invalid_argument");
    let metrics = world.call(ADMIN, "GET", "/metrics", None).await;
    let text = String::from_utf8(metrics.body.to_vec()).unwrap();
    assert!(text.contains("meshkit_api_forged_forwarding_headers_total 7"), "{text}");
}

#[tokio::test]
async fn oversized_heads_and_silent_connections_are_closed() {
    let mut config = Config::default();
    config.deadlines.idle_ms = 300;
    let world = World::new(1, config).await;
    // A megabyte of headers, on both versions.
    let request = |size: usize| {
        let value = "x".repeat(size);
        Request::get("/livez")
            .header("host", "api")
            .header("x-large", value)
            .body(Full::<Bytes>::default())
            .unwrap()
    };
    assert_eq!(world.h1(1, None, request(100)).await.status, 200);
    assert_eq!(world.h1(1, None, request(1 << 20)).await.status, 431);
    let (mut sender, _) = start_h2(world.connect(1, None).await).await;
    match sender.send_request(over_h2(request(1 << 20))).await {
        Ok(response) => assert_eq!(response.status(), 431),
        Err(error) => assert!(error.is_user() || !error.to_string().is_empty()),
    }
    // After no bytes, half a head, or garbage, the connection is closed soon.
    for bytes in [
        &b""[..],
        b"GET /livez HTTP/1.1\r\nhost: a",
        b"\x16\x03\x01garbage\r\n\r\n",
    ] {
        let mut stream = world.connect(1, None).await;
        stream.write_all(bytes).await.unwrap();
        let mut rest = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(8), stream.read_to_end(&mut rest)).await;
        assert!(read.is_ok(), "{bytes:?} was left hanging");
    }
    // The server still responds afterwards.
    assert_eq!(world.h1(1, None, request(1)).await.status, 200);
}

#[tokio::test]
async fn requests_over_the_concurrency_limit_are_rejected() {
    let limits = Limits {
        connections_max: 2,
        requests_in_flight_max: 0,
        ..Limits::default()
    };
    let world = World::with_limits(limits).await;
    let one = world.connect(1, None).await;
    let two = world.connect(1, None).await;
    // The server admits connections in the order of their arrival.
    let mut three = world.connect(1, None).await;
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(Duration::from_secs(5), three.read_to_end(&mut rest))
        .await
        .unwrap();
    assert!(closed.is_err() || rest.is_empty());
    drop((one, two));
    until("the connections' permits were not released", || async {
        let (mut sender, _) = start_h1(world.connect(1, None).await).await;
        let request = world.request(READ, "GET", "/meshkit/peers", None, &[]);
        let Ok(response) = sender.send_request(request).await else {
            return false;
        };
        let answer = TestResponse::read(response).await;
        answer.refused(429, "resource_exhausted");
        assert_eq!(answer.header("retry-after"), "1");
        true
    })
    .await;
}

#[tokio::test]
async fn shutdown_lets_requests_in_flight_finish() {
    let mut world = World::one().await;
    let (idle, mut busy) = (world.connect(1, None).await, world.connect(1, None).await);
    let body = r#"{"id":"p1","endpoints":["h:1"]}"#;
    let head = format!(
        "POST /meshkit/peers HTTP/1.1\r\nhost: api\r\nauthorization: Bearer {}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n",
        world.token(OPERATE),
        body.len()
    );
    busy.write_all(head.as_bytes()).await.unwrap();
    world.until_request_waits(1).await;
    let serving = world.nodes[0].serving.take().unwrap();
    world.nodes[0].stop.cancel();
    // Lets the server see the stop while the request still lacks its body.
    tokio::task::yield_now().await;
    assert!(!serving.is_finished());
    busy.write_all(body.as_bytes()).await.unwrap();
    let mut response = String::new();
    busy.read_to_string(&mut response).await.unwrap();
    assert!(
        response.starts_with("HTTP/1.1 20") && response.contains("p1"),
        "{response}"
    );
    tokio::time::timeout(Duration::from_secs(8), serving)
        .await
        .unwrap()
        .unwrap();
    drop(idle);
}

/// Ambiguous requests are rejected, over both REST and gRPC. Header and body must agree, nothing may be duplicated, and
/// a path has one spelling.
#[tokio::test]
async fn ambiguous_requests_are_rejected() {
    let world = World::one().await;
    world.register("p1").await;
    let cordon = "/meshkit/peers/p1:cordon";
    for (header, value, body) in [
        ("mesh-dry-run", "false", json!({ "dryRun": true })),
        ("mesh-reason", "one", json!({ "reason": "another" })),
        ("mesh-ticket", "A-1", json!({ "ticket": "A-2" })),
        ("idempotency-key", "k1", json!({ "idempotencyKey": "k2" })),
        ("if-match", "\"e1\"", json!({ "ifMatch": "e2" })),
    ] {
        let answer = world
            .with(OPERATE, "POST", cordon, Some(body), &[(header, value)])
            .await;
        answer.refused(400, "invalid_argument");
    }
    // A method with a body rejects query parameters, which would otherwise be ignored.
    for query in ["dryRun=true", "reason=x", "id=p2"] {
        let path = format!("{cordon}?{query}");
        let answer = world.call(OPERATE, "POST", &path, Some(json!({}))).await;
        answer.refused(400, "invalid_argument");
    }
    let two = |name: &'static str, values: [&str; 2]| {
        let mut request = world.request(OPERATE, "POST", cordon, Some(json!({})), &[]);
        if name != "authorization" {
            request.headers_mut().append(name, values[0].parse().unwrap());
        }
        request.headers_mut().append(name, values[1].parse().unwrap());
        request
    };
    for (name, values, status) in [
        ("mesh-dry-run", ["true", "false"], 400),
        ("idempotency-key", ["a", "b"], 400),
        ("mesh-reason", ["a", "b"], 400),
        ("mesh-route", ["forward", "redirect"], 400),
        ("authorization", ["", "Bearer x"], 401),
    ] {
        let answer = world.h1(1, None, two(name, values)).await;
        assert_eq!(answer.status, status, "{name}: {answer:?}");
    }
    // Only the canonical form of a path reaches a method, so the method's scope always applies.
    for path in [
        "//meshkit/peers/p1:cordon",
        "/meshkit//peers/p1:cordon",
        "/MESHKIT/peers/p1:cordon",
        "/meshkit/peers/p1:CORDON",
    ] {
        world.call(READ, "POST", path, None).await.refused(404, "not_found");
    }
    world
        .call(READ, "POST", "/meshkit/peers/p1%3Acordon", None)
        .await
        .refused(405, "method_not_allowed");
    // A gRPC path accepts only gRPC.
    let path = "/meshkit.v1.PeerService/CordonPeer";
    let answer = world.call(OPERATE, "POST", path, Some(json!({ "id": "p1" }))).await;
    answer.refused(404, "not_found");
    let peer = world.call(READ, "GET", "/meshkit/peers/p1", None).await.expect(200);
    assert_eq!((&peer["status"], &peer["version"]), (&json!("ACTIVE"), &json!(1)));
}

/// Oversized and malformed selectors are rejected with a short error that names the field.
#[tokio::test]
async fn invalid_selectors_are_rejected() {
    let world = World::one().await;
    world.register("p1").await;
    let many: Vec<String> = (0..33).map(|n| format!("k{n}=v")).collect();
    for selector in [
        "a=".to_owned() + &"b".repeat(5_000),
        many.join(","),
        "!".repeat(300),
        "\u{202e}=1".to_owned(),
        "\0".to_owned(),
        "$ne=1".to_owned(),
        "'; drop".to_owned(),
        "(".repeat(2_000),
        "a in (".to_owned(),
        "a in b)".to_owned(),
        "a in (b))".to_owned(),
        "a=b,,c=d".to_owned(),
        ",".to_owned(),
    ] {
        let mut request = world.request(READ, "GET", "/meshkit/peers", None, &[]);
        let encoded: String = selector.bytes().map(|byte| format!("%{byte:02X}")).collect();
        *request.uri_mut() = format!("/meshkit/peers?selector={encoded}").parse().unwrap();
        let refused = world.h1(1, None, request).await.refused(400, "invalid_argument");
        assert_eq!(refused["field"], "selector", "{selector}");
        let detail = refused["detail"].as_str().unwrap();
        assert!(detail.len() < 300 && detail.is_ascii(), "{detail}");
        // A drain rejects the selector too.
        let body = json!({ "selector": selector, "atOnce": 1 });
        let drain = world.call(OPERATE, "POST", "/meshkit/peers:drain", Some(body)).await;
        drain.refused(400, "invalid_argument");
    }
}

/// An anonymous client can read only the public pages. All other requests get the same error, even if the record does
/// not exist.
#[tokio::test]
async fn anonymous_clients_can_read_only_public_pages() {
    let world = World::one().await;
    world.register("p1").await;
    let get = |path: &str| {
        let request = Request::get(path).header("host", "api");
        request.body(Full::<Bytes>::default()).unwrap()
    };
    for open in ["/livez", "/readyz", "/openapi.json"] {
        let answer = world.h1(1, None, get(open)).await;
        assert_eq!(answer.status, 200, "{open}");
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(!text.contains("p1\""), "{open} names records");
    }
    let document: serde_json::Value =
        serde_json::from_slice(&world.h1(1, None, get("/openapi.json")).await.body).unwrap();
    let mut asked = 0;
    for (path, verbs) in document["paths"].as_object().unwrap() {
        for verb in verbs.as_object().unwrap().keys().filter(|verb| *verb != "parameters") {
            for id in ["p1", "absent"] {
                let path = path
                    .replace("{id}", id)
                    .replace("{node}", "1")
                    .replace("{name}", "NOSPACE");
                let mut request = get(&path);
                *request.method_mut() = verb.to_uppercase().parse().unwrap();
                let answer = world.h1(1, None, request).await;
                if ["/livez", "/readyz", "/openapi.json"].contains(&path.as_str()) {
                    continue;
                }
                answer.refused(401, "unauthenticated");
                asked += 1;
            }
        }
    }
    assert!(asked > 100, "{asked}");
    for path in ["/metrics", "/control/peers", "/meshkit/peers/p1"] {
        world.h1(1, None, get(path)).await.refused(401, "unauthenticated");
    }
}

#[tokio::test]
async fn routers_leave_connections_for_the_peers() {
    let mut config = Config::default();
    config.limits.connections_max = 12;
    let world = World::new(1, config).await;
    world.register("a").await;
    world.register("b").await;
    let path = "/meshkit/peers:watch";
    let mut routers = Vec::new();
    for _ in 0..8 {
        routers.push(Events::of(&world, 1, path).await);
    }
    let watch_as = async |scope| {
        let (mut sender, connection) = start_h1(world.connect(1, None).await).await;
        let response = sender.send_request(world.request(scope, "GET", path, None, &[])).await;
        (response.unwrap(), sender, connection)
    };

    let (refused, _kept_open, connection) = watch_as(OBSERVE).await;
    TestResponse::read(refused).await.refused(429, "resource_exhausted");
    let closed = tokio::time::timeout(Duration::from_secs(30), connection).await;
    closed.expect("the node kept the connection").unwrap().unwrap();
    assert_eq!(watch_as(ADMIN).await.0.status(), 200);

    routers.pop();
    until("the router's connection was not released", || async {
        watch_as(OBSERVE).await.0.status() == 200
    })
    .await;
}
