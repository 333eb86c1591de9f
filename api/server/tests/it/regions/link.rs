//! Access to the link between clusters, and its limits.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use meshkit_api_server::Limits;
use proto::link::{self, Envelope};

use super::enroll;
use crate::world::{ADMIN, TestResponse, World};

const REMOTE: Option<&str> = Some("spiffe://m1/cluster/c2/node/1");

async fn call(world: &World, certificate: Option<&str>, body: Bytes) -> TestResponse {
    let request = Request::post(link::PATH)
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {}", world.token(ADMIN)));
    world.h2(1, certificate, request.body(Full::new(body)).unwrap()).await
}

fn envelope(bytes: usize) -> Bytes {
    let envelope = Envelope {
        payload: vec![7; bytes].into(),
        attestation: Bytes::new(),
    };
    envelope.to_body()
}

#[tokio::test]
async fn link_accepts_only_node_certificates_of_this_mesh() {
    let world = World::one().await;
    for certificate in [
        None,
        Some("spiffe://m1/client/ci"),
        Some("spiffe://m2/cluster/c2/node/1"),
        Some("spiffe://m1/cluster/c1/node/9"),
    ] {
        let answer = call(&world, certificate, envelope(1)).await;
        assert_eq!(answer.header("mesh-code"), "unauthenticated", "{certificate:?}");
    }
    let answer = call(&world, REMOTE, envelope(1)).await;
    assert_eq!(Envelope::from_body(&answer.body).unwrap().payload, "c2 1");
    let damaged = call(&world, REMOTE, envelope(9).slice(..8)).await;
    assert_eq!(damaged.header("mesh-code"), "invalid_argument");
    let oversized = call(&world, REMOTE, envelope(link::BODY_BYTES_MAX)).await;
    assert_eq!(oversized.header("mesh-code"), "too_large");
}

#[tokio::test]
async fn link_is_exempt_from_client_limits() {
    let limits = Limits {
        connections_max: 2,
        requests_per_second_max: 1,
        requests_burst_max: 1,
        ..Limits::default()
    };
    let world = World::with_limits(limits).await;
    enroll(&world).await;
    let _clients = (world.connect(1, None).await, world.connect(1, None).await);
    for _ in 0..3 {
        let answer = call(&world, REMOTE, envelope(2_000_000)).await;
        assert_eq!(Envelope::from_body(&answer.body).unwrap().payload, "c2 2000000");
    }
}
