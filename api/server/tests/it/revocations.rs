//! Revoked credentials, and requests that a foreign page sends with a client certificate.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use proto::methods::{self, HttpVerb, Scope};
use raft::{env::Clock, testing::SystemClock};
use serde_json::{Value, json};

use crate::{
    sessions::Browser,
    watches::Events,
    world::{ADMIN, TestResponse, World},
};

const REVOKE: &str = "/meshkit/credentials:revoke";
const LIFT: &str = "/meshkit/revocations:lift";

/// Returns an admin's token with more claims.
fn token(world: &World, subject: &str, more: &Value) -> String {
    let end_s = SystemClock::default().wall_ms() / 1000 + 3600;
    let mut claims = json!({ "iss": "tests", "aud": "m1", "sub": subject, "exp": end_s, "scope": ADMIN });
    claims
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    world.sign(&claims)
}

/// Sends a POST if there is a body, or else a GET.
async fn send(world: &World, token: &str, path: &str, body: Option<Value>) -> TestResponse {
    let verb = if body.is_some() { "POST" } else { "GET" };
    let mut request = world.request(ADMIN, verb, path, body, &[]);
    let bearer = format!("Bearer {token}").parse().unwrap();
    request.headers_mut().insert("authorization", bearer);
    world.h1(1, None, request).await
}

/// Revokes `alice`, whose tokens have no issue time. A past time spares the wait for the next second.
pub async fn revoke_alice(world: &World) {
    let body = json!({ "subject": "alice", "notBefore": "2001-09-09T01:46:40Z" });
    send(world, &world.token_of("bob", ADMIN), REVOKE, Some(body))
        .await
        .expect(200);
}

#[tokio::test]
async fn tokens_are_judged_by_iat_then_nbf_even_if_their_signature_is_cached() {
    let world = World::one().await;
    let (old, new) = (999_999_999_u64, 1_000_000_000_u64);
    let future = SystemClock::default().wall_ms() / 1000 + 1800;
    let cases = [
        (json!({ "iat": new, "nbf": old }), 200),
        (json!({ "nbf": new }), 200),
        (json!({ "iat": old, "nbf": new }), 401),
        (json!({ "iat": 999_999_999.9 }), 401),
        (json!({ "iat": old * 1000 }), 401),
        (json!({ "iat": "now" }), 401),
        (json!({}), 401),
        // The verdict must not change when the clock reaches `iat`.
        (json!({ "iat": future, "nbf": old }), 200),
    ];
    let cases = cases.map(|(claims, status)| (token(&world, "alice", &claims), claims, status));
    let check = async |is_revoked| {
        for (token, claims, status) in &cases {
            let answer = send(&world, token, "/meshkit/peers", None).await;
            assert_eq!(answer.status, if is_revoked { *status } else { 200 }, "{claims}");
        }
    };
    check(false).await;
    revoke_alice(&world).await;
    check(true).await;
    let refusal = send(&world, &cases[2].0, "/meshkit/peers", None).await;
    assert_eq!(
        refusal.refused(401, "credential_expired")["detail"],
        "cannot accept the token: it was issued on 2001-09-09T01:46:39Z, and credentials of `alice` issued before \
         2001-09-09T01:46:40Z are revoked"
    );
    send(&world, &cases[0].0, LIFT, Some(json!({ "subject": "alice" })))
        .await
        .expect(200);
    check(false).await;
}

#[tokio::test]
async fn revocation_ends_sessions_and_idle_watches() {
    let world = World::one().await;
    let browser = Browser::sign_in(&world, 1, ADMIN).await;
    let (path, mut watches) = ("/meshkit/peers:watch?progressInterval=10s", Vec::new());
    for request in [
        browser.request("GET", path, None, &[]),
        world.request(ADMIN, "GET", path, None, &[]),
    ] {
        let mut events = Events::open(&world, 1, false, request).await;
        assert_eq!(events.next().await.unwrap().name, "begun");
        watches.push(events);
    }
    revoke_alice(&world).await;
    for events in &mut watches {
        assert_revoked(events).await;
    }
    let answer = world
        .h1(1, None, browser.request("GET", "/meshkit/peers", None, &[]))
        .await;
    answer.refused(401, "unauthenticated");
}

/// Asserts that a watch ends with `credential_expired` and sends no data before that.
pub async fn assert_revoked(events: &mut Events) {
    let last = async {
        loop {
            let event = events.next().await.unwrap();
            if event.name != "progress" {
                return event;
            }
        }
    };
    let last = tokio::time::timeout(Duration::from_secs(30), last).await.unwrap();
    assert_eq!(last.data["code"], "credential_expired");
}

#[tokio::test]
async fn revoking_own_credential_needs_confirmation_and_bad_requests_are_refused() {
    let world = World::one().await;
    let own = token(&world, "alice", &json!({ "iat": 1_000_000_000 }));
    let revoke = |body| send(&world, &own, REVOKE, Some(body));
    for (body, code) in [
        (json!({ "subject": "alice" }), "confirmation_required"),
        (json!({ "subject": "alice", "confirm": "bob" }), "invalid_argument"),
        (
            json!({ "subject": "bob", "notBefore": "2999-01-01T00:00:00Z" }),
            "invalid_argument",
        ),
        (
            json!({ "subject": "spiffe://m1/cluster/c1/node/1" }),
            "invalid_argument",
        ),
    ] {
        assert_eq!(revoke(body).await.json()["code"], code);
    }
    revoke(json!({ "subject": "alice", "dryRun": true })).await.expect(200);
    revoke(json!({ "subject": "alice", "notBefore": "2001-01-01T00:00:00Z" }))
        .await
        .expect(200);
    revoke(json!({ "subject": "alice", "confirm": "alice" }))
        .await
        .expect(200);
    revoke(json!({ "subject": "bob" }))
        .await
        .refused(401, "credential_expired");
}

#[tokio::test]
async fn approval_rule_for_settings_delays_lifting_but_not_revoking() {
    let world = World::one().await;
    let rule = json!({ "settings": { "approvals.config.set": "admin" } });
    world
        .call(ADMIN, "PATCH", "/meshkit/config", Some(rule))
        .await
        .expect(200);
    revoke_alice(&world).await;
    let [bob, carol] = ["bob", "carol"].map(|subject| world.token_of(subject, ADMIN));
    send(&world, &bob, LIFT, Some(json!({ "subject": "alice" }))).await;
    world.call(ADMIN, "GET", "/meshkit/peers", None).await.expect(401);
    let pending = send(&world, &carol, "/meshkit/approvals", None).await.expect(200);
    let path = format!(
        "/meshkit/approvals/{}:approve",
        pending["items"][0]["id"].as_str().unwrap()
    );
    send(&world, &carol, &path, Some(json!({}))).await.expect(200);
    world.call(ADMIN, "GET", "/meshkit/peers", None).await.expect(200);
}

#[tokio::test]
async fn foreign_page_cannot_use_a_client_certificate_for_any_method_with_an_effect() {
    let world = World::one().await;
    let send = async |verb: &str, path: &str, (name, value): (&str, &str)| {
        let request = Request::builder().method(verb).uri(path).header("host", "api");
        let request = request.header(name, value).body(Full::<Bytes>::default()).unwrap();
        world.h1(1, Some("spiffe://m1/client/sre"), request).await
    };
    for method in methods::all().iter().filter(|method| method.scope != Scope::Peer) {
        if method.http.verb != HttpVerb::Get || method.name == "SaveBackup" {
            let path = method.http.template.text.replace(['{', '}'], "");
            let answer = send(method.http.verb.as_str(), &path, ("origin", "https://other.example")).await;
            assert_eq!(answer.refused(400, "invalid_argument")["field"], "Origin", "{path}");
        }
    }
    for header in [("user-agent", "curl"), ("origin", "https://api")] {
        send("POST", "/meshkit/sessions:revoke", header).await.expect(200);
    }
}
