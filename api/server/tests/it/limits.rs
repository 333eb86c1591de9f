//! Limits on the permits, connections and unread responses that one client can hold, and their timeouts.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Full;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use meshkit_api_server::{Config, Limits};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    wire::{over_h2, start_h1},
    world::{OPERATE, READ, TestResponse, World, until},
};

const CI: Option<&str> = Some("spiffe://m1/client/ci");
const SOON: Duration = Duration::from_secs(20);

fn anonymous(verb: &str, path: &str) -> Request<Full<Bytes>> {
    let request = Request::builder().method(verb).uri(path).header("host", "api");
    request.body(Full::default()).unwrap()
}

async fn h1(world: &World, uri: Option<&str>) -> http1::SendRequest<Full<Bytes>> {
    start_h1(world.connect(1, uri).await).await.0
}

#[tokio::test]
async fn stalled_h2_client_is_disconnected_and_its_permits_are_released() {
    let mut config = Config::default();
    config.limits.requests_in_flight_max = 2;
    config.limits.principal_share_percent = 100;
    config.limits.reserve_percent = 0;
    config.deadlines.write_ms = 3_000;
    let world = World::new(1, config).await;
    let mut good = h1(&world, None).await;
    let get = || world.request(READ, "GET", "/meshkit/peers", None, &[]);
    assert_eq!(
        TestResponse::read(good.send_request(get()).await.unwrap()).await.status,
        200
    );
    // The client's window accepts a few bytes of each response, and never opens further.
    let stream = TokioIo::new(world.connect(1, None).await);
    let (mut bad, connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(16)
        .handshake(stream)
        .await
        .unwrap();
    let ended = tokio::spawn(connection);
    let unread = [
        bad.send_request(over_h2(get())).await.unwrap(),
        bad.send_request(over_h2(get())).await.unwrap(),
    ];
    // The responses have started, and still hold their permits.
    assert!(unread.iter().all(|answer| answer.status() == 200));
    let refused = world.h1(1, CI, anonymous("GET", "/meshkit/peers")).await;
    refused.refused(429, "resource_exhausted");
    // At the write deadline the connection is closed and the permits are released.
    let _ = tokio::time::timeout(SOON, ended).await.unwrap();
    until("the permits were not released", || async {
        world.call(READ, "GET", "/meshkit/peers", None).await.status == 200
    })
    .await;
    assert_eq!(
        TestResponse::read(good.send_request(get()).await.unwrap()).await.status,
        200
    );
    drop(unread);
    let text = world.metrics(1).await;
    assert!(text.contains("meshkit_api_requests_in_flight 1\n"), "{text}");
    assert!(
        text.contains(r#"meshkit_api_connections_cut_total{reason="stalled"} 1"#),
        "{text}"
    );
}

#[tokio::test]
async fn a_client_that_never_reads_over_h1_loses_its_connection() {
    let mut config = Config::default();
    config.limits.requests_in_flight_anonymous_max = 1;
    config.deadlines.write_ms = 3_000;
    let world = World::new(1, config).await;
    let mut stream = world.connect(1, None).await;
    // The responses exceed the stream's buffer, so the server cannot write them all.
    let requests = "GET /openapi.json HTTP/1.1\r\nhost: api\r\n\r\n".repeat(20);
    stream.write_all(requests.as_bytes()).await.unwrap();
    until("the response holds the permit", || async {
        world.h1(1, None, anonymous("GET", "/openapi.json")).await.status == 429
    })
    .await;
    until("the permit was not released", || async {
        world.h1(1, None, anonymous("GET", "/openapi.json")).await.status == 200
    })
    .await;
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(SOON, stream.read_to_end(&mut rest)).await.unwrap();
    assert!(!rest.is_empty());
    let text = world.metrics(1).await;
    assert!(
        text.contains(r#"meshkit_api_connections_cut_total{reason="stalled"} 1"#),
        "{text}"
    );
    assert!(text.contains("meshkit_api_requests_in_flight 1\n"), "{text}");
}

#[tokio::test]
async fn unauthenticated_connections_are_limited_in_number_and_time() {
    let mut config = Config::default();
    config.limits.connections_per_address_anonymous_max = 2;
    config.deadlines.idle_anonymous_ms = 2_000;
    let world = World::new(1, config).await;
    let mut known = h1(&world, None).await;
    let get = || world.request(READ, "GET", "/meshkit/peers", None, &[]);
    assert_eq!(
        TestResponse::read(known.send_request(get()).await.unwrap())
            .await
            .status,
        200
    );
    // The quota applies to unauthenticated connections, and a health check does not authenticate one.
    let mut one = h1(&world, None).await;
    assert_eq!(
        TestResponse::read(one.send_request(anonymous("GET", "/livez")).await.unwrap())
            .await
            .status,
        200
    );
    let mut two = world.connect(1, None).await;
    two.write_all(b"GET /livez HTTP/1.1\r\nhost: api\r\n\r\n")
        .await
        .unwrap();
    let mut first = [0; 12];
    two.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"HTTP/1.1 200");
    let mut three = world.connect(1, None).await;
    three
        .write_all(b"GET /openapi.json HTTP/1.1\r\nhost: api\r\n\r\n")
        .await
        .unwrap();
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(SOON, three.read_to_end(&mut rest)).await.unwrap();
    assert!(closed.is_err() || rest.is_empty());
    // One connection authenticates, which makes room for another.
    assert_eq!(
        TestResponse::read(one.send_request(get()).await.unwrap()).await.status,
        200
    );
    assert_eq!(world.h1(1, None, anonymous("GET", "/openapi.json")).await.status, 200);
    // The unauthenticated connection times out soon, and the authenticated one stays open.
    tokio::time::timeout(SOON, two.read_to_end(&mut rest))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        TestResponse::read(known.send_request(get()).await.unwrap())
            .await
            .status,
        200
    );
    assert_eq!(
        TestResponse::read(one.send_request(get()).await.unwrap()).await.status,
        200
    );
    let text = world.metrics(1).await;
    assert!(
        text.contains(r#"meshkit_api_connections_cut_total{reason="address"} 1"#),
        "{text}"
    );
}

#[tokio::test]
async fn one_principal_is_limited_to_its_share_of_permits() {
    let limits = Limits {
        requests_in_flight_max: 8,
        long_polls_max: 4,
        principal_share_percent: 25,
        ..Limits::default()
    };
    let world = World::with_limits(limits).await;
    world.register("p1").await;
    let drain = world
        .call(OPERATE, "POST", "/meshkit/peers/p1:drain", None)
        .await
        .expect(200);
    let name = drain["operation"].as_str().unwrap().to_owned();
    let version = world
        .call(READ, "GET", &format!("/meshkit/operations/{name}"), None)
        .await
        .expect(200)["version"]
        .clone();
    let path = format!("/meshkit/operations/{name}?waitVersion={version}&timeout=30s");
    let poll = || world.request(READ, "GET", &path, None, &[]);
    let mut waiting = h1(&world, None).await;
    let first = tokio::spawn(waiting.send_request(poll()));
    // Alice's first long poll uses up her share.
    let short = path.replace("30s", "0.05s");
    until("the second poll is refused", || async {
        world.call(READ, "GET", &short, None).await.status == StatusCode::TOO_MANY_REQUESTS
    })
    .await;
    let refused = world.call(READ, "GET", &path, None).await;
    let problem = refused.refused(429, "rate_limited");
    assert_eq!(
        (&problem["retryable"], &problem["retryAfterMs"]),
        (&json!(true), &json!(1000)),
        "{problem}"
    );
    assert_eq!(problem["limit"], "1");
    assert!(problem["hint"].as_str().is_some_and(|hint| !hint.is_empty()));
    assert_eq!(refused.header("retry-after"), "1");
    // Another principal can still poll.
    let other = Request::get(&short).header("host", "api");
    let answer = world.h1(1, CI, other.body(Full::default()).unwrap()).await;
    assert_eq!(answer.expect(200)["version"], version);
    // Requests have a share too: a second open one uses up alice's.
    let body = http_body_util::StreamBody::new(futures::stream::pending::<
        Result<http_body::Frame<Bytes>, std::convert::Infallible>,
    >());
    let (head, _) = world
        .request(OPERATE, "POST", "/meshkit/peers", Some(json!({})), &[])
        .into_parts();
    let (mut sender, _) = start_h1(world.connect(1, None).await).await;
    let held = tokio::spawn(sender.send_request(Request::from_parts(head, body)));
    until("alice's third request is refused", || async {
        world.call(READ, "GET", "/meshkit/peers", None).await.status == 429
    })
    .await;
    let answer = world.call(READ, "GET", "/meshkit/peers", None).await;
    answer.refused(429, "rate_limited");
    assert_eq!(world.h1(1, CI, anonymous("GET", "/meshkit/peers")).await.status, 200);
    // An abandoned request releases its permit.
    held.abort();
    drop(sender);
    until("the permit was not released", || async {
        world.call(READ, "GET", "/meshkit/peers", None).await.status == 200
    })
    .await;
    assert!(!first.is_finished());
}

#[tokio::test]
async fn anonymous_requests_do_not_use_the_permits_of_authenticated_ones() {
    let mut config = Config::default();
    config.limits.requests_in_flight_anonymous_max = 1;
    config.deadlines.drain_ms = 60_000;
    let world = World::new(1, config).await;
    // Draining a rejected request's endless body holds the only anonymous permit.
    let mut slow = world.connect(1, None).await;
    let head = b"POST /meshkit/peers HTTP/1.1\r\nhost: api\r\ncontent-length: 10\r\n\r\n{";
    slow.write_all(head).await.unwrap();
    until("the permit is taken", || async {
        world.h1(1, None, anonymous("GET", "/openapi.json")).await.status == 429
    })
    .await;
    world
        .h1(1, None, anonymous("GET", "/openapi.json"))
        .await
        .refused(429, "resource_exhausted");
    world
        .h1(1, None, anonymous("GET", "/meshkit/peers"))
        .await
        .refused(401, "unauthenticated");
    assert_eq!(world.call(READ, "GET", "/meshkit/peers", None).await.status, 200);
    for probe in ["/livez", "/readyz"] {
        assert_eq!(world.h1(1, None, anonymous("GET", probe)).await.status, 200);
    }
    drop(slow);
    until("the permit was not released", || async {
        world.h1(1, None, anonymous("GET", "/openapi.json")).await.status == 200
    })
    .await;
}

#[tokio::test]
async fn panic_fails_only_its_own_request() {
    let world = World::one().await;
    *world.node(1).facts.broken.lock() = true;
    let mut connection = h1(&world, None).await;
    let status = || world.request(READ, "GET", "/meshkit/status", None, &[]);
    let broken = TestResponse::read(connection.send_request(status()).await.unwrap()).await;
    let problem = broken.refused(500, "internal");
    assert!(!problem.to_string().contains("told to"), "{problem}");
    let get = world.request(READ, "GET", "/meshkit/peers", None, &[]);
    assert_eq!(
        TestResponse::read(connection.send_request(get).await.unwrap())
            .await
            .status,
        200
    );
    *world.node(1).facts.broken.lock() = false;
    assert_eq!(
        TestResponse::read(connection.send_request(status()).await.unwrap())
            .await
            .status,
        200
    );
    let text = world.metrics(1).await;
    assert!(text.contains("meshkit_api_panics_total 1\n"), "{text}");
    assert!(text.contains("meshkit_api_requests_in_flight 1\n"), "{text}");
}

#[tokio::test]
async fn head_is_get_without_its_body() {
    let world = World::one().await;
    world.register("p1").await;
    for path in [
        "/livez",
        "/openapi.json",
        "/meshkit/peers",
        "/meshkit/peers/p1",
        "/meshkit/peers/p2",
        "/nowhere",
    ] {
        let request = |verb| world.request(READ, verb, path, None, &[("mesh-request-id", "r1")]);
        let pairs = [
            (
                world.h1(1, None, request("GET")).await,
                world.h1(1, None, request("HEAD")).await,
            ),
            (
                world.h2(1, None, request("GET")).await,
                world.h2(1, None, request("HEAD")).await,
            ),
        ];
        for (mut get, mut head) in pairs {
            assert_eq!((get.status, head.body.len()), (head.status, 0), "{path}");
            assert_eq!(head.header("content-length"), get.body.len().to_string(), "{path}");
            get.headers.remove("date");
            head.headers.remove("date");
            assert_eq!(get.headers, head.headers, "{path}");
        }
    }
}

#[tokio::test]
async fn another_sites_page_cannot_use_a_browsers_certificate() {
    let world = World::one().await;
    let register = |id: &str, header: Option<(&str, &str)>| {
        let body = json!({ "id": id, "endpoints": ["h:1"] }).to_string();
        let mut request = Request::post("/meshkit/peers")
            .header("host", "api")
            .header("content-type", "application/json");
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        request.body(Full::new(Bytes::from(body))).unwrap()
    };
    for (name, value, field) in [
        ("sec-fetch-site", "cross-site", "Sec-Fetch-Site"),
        ("sec-fetch-site", "same-site", "Sec-Fetch-Site"),
        ("origin", "https://evil.example", "Origin"),
        ("origin", "null", "Origin"),
    ] {
        let refused = world.h1(1, CI, register("p1", Some((name, value)))).await;
        assert_eq!(refused.refused(400, "invalid_argument")["field"], field, "{value}");
        let refused = world.h2(1, CI, register("p1", Some((name, value)))).await;
        assert_eq!(refused.refused(400, "invalid_argument")["field"], field, "{value}");
        // A read is allowed, because the browser hides the response from the foreign page.
        let mut read = anonymous("GET", "/meshkit/peers");
        read.headers_mut().insert(name, value.parse().unwrap());
        assert_eq!(world.h1(1, CI, read).await.expect(200)["items"], json!([]));
    }
    let noted = world.node(1).refusals.0.lock().clone();
    assert_eq!(noted.len(), 8);
    assert_eq!(
        (noted[0].actor.as_str(), noted[0].code.as_str()),
        ("ci", "invalid_argument")
    );
    world
        .h1(1, CI, register("p1", Some(("origin", "https://api"))))
        .await
        .expect(200);
    world.h1(1, CI, register("p2", None)).await.expect(200);
    // A request with a token is allowed from any origin, because the page added the token itself.
    let mut own = register("p3", Some(("origin", "https://console.example")));
    let bearer = format!("Bearer {}", world.token(OPERATE)).parse().unwrap();
    own.headers_mut().insert("authorization", bearer);
    world.h1(1, None, own).await.expect(200);
}
