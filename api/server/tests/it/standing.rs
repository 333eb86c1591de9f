//! Certificates that become invalid while their connections are open.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use raft::{
    env::{Clock, IdentityStatus, PeerIdentity},
    testing::SystemClock,
};

use crate::{
    wire::start_h2,
    world::{ADMIN, OPERATE, TestResponse, World},
};

const CI: &str = "spiffe://m1/client/ci";

fn get(path: &str) -> Request<Full<Bytes>> {
    Request::get(format!("https://api{path}"))
        .body(Full::default())
        .unwrap()
}

#[tokio::test]
async fn requests_in_flight_finish_before_an_untrusted_connection_is_closed() {
    let world = World::one().await;
    world.register("p1").await;
    let drain = world
        .call(OPERATE, "POST", "/meshkit/peers/p1:drain", None)
        .await
        .expect(200);
    let name = drain["operation"].as_str().unwrap().to_owned();
    let (withdraw, standing) = IdentityStatus::revocable();
    world.network.set_identity(PeerIdentity {
        status: standing,
        ..PeerIdentity::without_certificate(CI)
    });
    let (mut sender, ended) = start_h2(world.connect(1, Some(CI)).await).await;
    TestResponse::read(sender.send_request(get("/meshkit/peers")).await.unwrap())
        .await
        .expect(200);

    // The CA is removed while a long poll waits. A client without a certificate is unaffected.
    let path = format!("/meshkit/operations/{name}?waitVersion=99&timeout=1s");
    let (mut waiting, long) = (sender.clone(), get(&path));
    let poll = tokio::spawn(async move { TestResponse::read(waiting.send_request(long).await.unwrap()).await });
    world.until_request_waits(1).await;
    assert!(!poll.is_finished());
    withdraw.revoke();
    // A further request is refused, or finds the connection closing.
    if let Ok(response) = sender.send_request(get("/meshkit/peers")).await {
        TestResponse::read(response).await.refused(401, "unauthenticated");
    }
    poll.await.unwrap().expect(200);
    tokio::time::timeout(Duration::from_secs(10), ended)
        .await
        .expect("the connection stays open")
        .unwrap()
        .ok();
    let metrics = world.call(ADMIN, "GET", "/metrics", None).await;
    let text = String::from_utf8(metrics.body.to_vec()).unwrap();
    assert!(
        text.contains(r#"meshkit_api_connections_cut_total{reason="withdrawn"} 1"#),
        "{text}"
    );
}

#[tokio::test]
async fn an_expired_certificate_is_refused_on_a_connection_that_was_open() {
    let world = World::one().await;
    let now_s = SystemClock::default().wall_ms() / 1000;
    world.network.set_identity(PeerIdentity {
        not_after_s: Some(now_s + 2),
        ..PeerIdentity::without_certificate(CI)
    });
    let (mut sender, _ended) = start_h2(world.connect(1, Some(CI)).await).await;
    TestResponse::read(sender.send_request(get("/meshkit/peers")).await.unwrap())
        .await
        .expect(200);
    while SystemClock::default().wall_ms() / 1000 <= now_s + 2 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let answer = TestResponse::read(sender.send_request(get("/meshkit/peers")).await.unwrap()).await;
    let problem = answer.refused(401, "credential_expired");
    assert!(problem["hint"].as_str().unwrap().contains("renew"), "{problem}");
}
