//! Backup downloads: identical files on every transport, the concurrency limit, cancellation, and detection of
//! truncation.

use std::time::Duration;

use http_body_util::BodyExt;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use meshkit_api_server::Config;
use proto::v1::{SaveBackupRequest, backup_service_client::BackupServiceClient};
use serde_json::json;
use statemachine::backup::{BackupVerifier, Contents, Decoder};
use tokio::time::Instant;

use crate::world::{ADMIN, OBSERVE, OPERATE, World, until};
use crate::{revocations::revoke_alice, wire::over_h2};

const PATH: &str = "/meshkit/backup";
const SOON: Duration = Duration::from_secs(20);

/// Verifies that a backup file is complete, and returns its contents.
fn check(file: &[u8]) -> Result<Contents, String> {
    let (mut decoder, mut check) = (Decoder::new(), BackupVerifier::new());
    decoder.push(file);
    while let Some(part) = decoder.next_part().map_err(|damage| damage.to_string())? {
        check.verify_part(&part).map_err(|wrong| wrong.to_string())?;
    }
    let end = decoder.finish().map_err(|damage| damage.to_string())?;
    check
        .finish(end)
        .map(|checked| checked.contents)
        .map_err(|wrong| wrong.to_string())
}

#[tokio::test]
async fn a_backup_is_the_same_over_every_wire_and_from_every_node() {
    let world = World::three().await;
    for n in 0..20 {
        world.register(&format!("p{n}")).await;
    }
    for node in 1..=3 {
        let over_h1 = world.at(node, ADMIN, "GET", PATH, None).await;
        assert_eq!(over_h1.status, 200, "{over_h1:?}");
        assert_eq!(over_h1.header("content-type"), "application/octet-stream");
        assert!(!over_h1.headers.contains_key("content-length"));
        let contents = check(&over_h1.body).unwrap();
        assert_eq!(
            over_h1.header("mesh-revision"),
            contents.header.position.revision.to_string()
        );
        let over_h2 = world.h2(node, None, world.request(ADMIN, "GET", PATH, None, &[])).await;
        let channel = world.channel(node, None).await;
        let request = world.grpc(
            ADMIN,
            SaveBackupRequest {
                reason: "night".into(),
                ticket: "OPS-1".into(),
            },
        );
        let mut chunks = BackupServiceClient::new(channel)
            .save_backup(request)
            .await
            .unwrap()
            .into_inner();
        let mut over_grpc = Vec::new();
        while let Some(chunk) = chunks.message().await.unwrap() {
            over_grpc.extend(chunk.data);
        }
        for file in [&over_h2.body[..], &over_grpc] {
            let again = check(file).unwrap();
            // Each backup is audited, so its revision is one higher than the previous one's.
            assert_eq!((again.peers, again.first_revision), (20, contents.first_revision));
            assert!(again.header.position.revision > contents.header.position.revision);
        }
    }
    let trail = world
        .call(OBSERVE, "GET", "/meshkit/audit?limit=100", None)
        .await
        .expect(200);
    let taken: Vec<_> = trail["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|record| record["action"] == "backup.save")
        .collect();
    assert_eq!(taken.len(), 9);
    assert!(taken.iter().all(|record| record["actor"] == "alice"));
    assert!(
        taken
            .iter()
            .any(|record| record["reason"] == "night" && record["ticket"] == "OPS-1")
    );
}

#[tokio::test]
async fn unauthorized_or_invalid_backup_request_is_rejected() {
    let world = World::one().await;
    world
        .call(OPERATE, "GET", PATH, None)
        .await
        .refused(403, "scope_missing");
    world
        .call(ADMIN, "GET", "/meshkit/backup?nothing=1", None)
        .await
        .refused(400, "invalid_argument");
    world
        .call(ADMIN, "POST", PATH, None)
        .await
        .refused(405, "method_not_allowed");
    let long = format!("{PATH}?reason={}", "x".repeat(2000));
    world
        .call(ADMIN, "GET", &long, None)
        .await
        .refused(400, "invalid_argument");
    let late = world.with(ADMIN, "GET", PATH, None, &[("mesh-timeout", "0ms")]).await;
    assert_ne!(late.status, 200);
}

/// Builds a state whose backup is larger than the transport's buffers.
async fn large(world: &World) {
    let metadata: serde_json::Map<_, _> = (0..60).map(|n| (format!("k{n}"), "x".repeat(250).into())).collect();
    for n in 0..100 {
        let body = json!({ "id": format!("p{n}"), "endpoints": ["h:1"], "metadata": metadata });
        world
            .call(OPERATE, "POST", "/meshkit/peers", Some(body))
            .await
            .expect(200);
    }
}

/// Starts a backup whose client stops reading after a few bytes. Also returns its connection.
async fn unread(world: &World, headers: &[(&str, &str)]) -> (http::Response<hyper::body::Incoming>, impl Drop) {
    struct Connection(tokio::task::JoinHandle<()>);
    impl Drop for Connection {
        fn drop(&mut self) {
            self.0.abort();
        }
    }
    let stream = TokioIo::new(world.connect(1, None).await);
    let (mut send, connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(16)
        .handshake(stream)
        .await
        .unwrap();
    let connection = Connection(tokio::spawn(async move {
        let _ = connection.await;
    }));
    let request = over_h2(world.request(ADMIN, "GET", PATH, None, headers));
    let response = send.send_request(request).await.unwrap();
    assert_eq!(response.status(), 200);
    (response, connection)
}

#[tokio::test]
async fn concurrent_backups_are_limited_and_disconnect_releases_the_permit() {
    let mut config = Config::default();
    config.limits.backups_max = 1;
    let world = World::new(1, config).await;
    large(&world).await;
    let (response, connection) = unread(&world, &[]).await;
    let refused = world
        .call(ADMIN, "GET", PATH, None)
        .await
        .refused(429, "resource_exhausted");
    assert_eq!(
        (refused["limit"].as_str(), refused["retryable"].as_bool()),
        (Some("1 at once"), Some(true))
    );
    drop((response, connection));
    until("the backup permit was not released", || async {
        world.call(ADMIN, "GET", PATH, None).await.status == 200
    })
    .await;
    let text = world.metrics(1).await;
    for line in [
        r#"meshkit_api_backups_total{end="left"} 1"#,
        r#"meshkit_api_backups_total{end="whole"} 1"#,
    ] {
        assert!(text.contains(line), "{text}");
    }
}

#[tokio::test]
async fn truncated_backup_ends_with_an_error() {
    let world = World::one().await;
    large(&world).await;
    // One download hits the client's timeout, and the other the server's shutdown.
    let (limited, _held) = unread(&world, &[("mesh-timeout", "2s")]).await;
    let (stopped, _held_too) = unread(&world, &[]).await;
    let ended = |body: hyper::body::Incoming| tokio::time::timeout(SOON, body.collect());
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    assert!(
        ended(limited.into_body()).await.unwrap().is_err(),
        "a truncated download must end with an error"
    );
    world.node(1).stop.cancel();
    assert!(
        ended(stopped.into_body()).await.unwrap().is_err(),
        "a truncated download must end with an error"
    );
}

#[tokio::test]
async fn backup_without_quorum_requires_local_consistency() {
    let world = World::with_elections().await;
    world.register("p1").await;
    let alone = world.follower_number();
    // The follower must apply the write before it loses its leader.
    let (handle, deadline) = (&world.node(alone).handle, Instant::now() + SOON);
    handle.read(raft::Consistency::Linearizable, deadline).await.unwrap();
    for node in (1..=3).filter(|node| *node != alone) {
        world.node(node).handle.shutdown(SOON).await.unwrap();
    }
    let ask = |headers: &'static [(&'static str, &'static str)]| {
        let request = world.request(ADMIN, "GET", PATH, None, headers);
        world.h1(alone, None, request)
    };
    let local = ask(&[("mesh-consistency", "local"), ("mesh-timeout", "20s")]).await;
    assert_eq!(local.status, 200, "{local:?}");
    assert_eq!(check(&local.body).unwrap().peers, 1);
    let refused = ask(&[("mesh-timeout", "3s")]).await.json();
    let code = refused["code"].as_str().unwrap();
    assert!(
        ["unavailable", "deadline_exceeded", "not_leader"].contains(&code),
        "{refused}"
    );
}

#[tokio::test]
async fn revocation_aborts_a_running_download() {
    let world = World::one().await;
    large(&world).await;
    let (response, _connection) = unread(&world, &[]).await;
    revoke_alice(&world).await;
    assert!(response.into_body().collect().await.is_err());
}
