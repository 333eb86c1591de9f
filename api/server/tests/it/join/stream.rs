//! Streams of heartbeats.

use std::time::Duration;

use futures::channel::mpsc;
use meshkit_api_server::Config;
use proto::v1::{
    HeartbeatRequest, HeartbeatResponse, heartbeat_service_client::HeartbeatServiceClient,
    presence_service_client::PresenceServiceClient,
};
use serde_json::json;
use tokio::time::timeout;
use tonic::{Request, Status, Streaming};

use super::{Caller, orders};
use crate::{
    regions,
    world::{World, until},
};

const WITHIN: Duration = Duration::from_secs(20);

struct Stream {
    requests: mpsc::UnboundedSender<HeartbeatRequest>,
    responses: Streaming<HeartbeatResponse>,
}

impl Stream {
    async fn next(&mut self) -> Option<HeartbeatResponse> {
        timeout(WITHIN, self.responses.message()).await.unwrap().unwrap()
    }

    async fn send(&mut self, request: HeartbeatRequest) -> Option<HeartbeatResponse> {
        self.requests.unbounded_send(request).ok();
        self.next().await
    }

    /// Returns true if a heartbeat got a response, and false if the stream has ended.
    async fn beat(&mut self, id: &str) -> bool {
        self.send(heartbeat(id)).await.is_some()
    }
}

fn heartbeat(id: &str) -> HeartbeatRequest {
    HeartbeatRequest {
        id: id.to_owned(),
        ..HeartbeatRequest::default()
    }
}

impl Caller<'_> {
    fn grpc<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let bearer = format!("Bearer {}", self.token).parse().unwrap();
        request.metadata_mut().insert("authorization", bearer);
        for (name, value) in &self.headers {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        request
    }

    /// Opens a stream, and reads the response to its first heartbeat. Returns the error's code if it is refused.
    async fn stream(&self, id: &str) -> Result<Stream, String> {
        let (requests, body) = mpsc::unbounded();
        requests.unbounded_send(heartbeat(id)).unwrap();
        let mut client = HeartbeatServiceClient::new(self.world.channel(self.node, None).await);
        let code = |status: Status| status.metadata().get("mesh-code").unwrap().to_str().unwrap().to_owned();
        let responses = client
            .stream_heartbeats(self.grpc(body))
            .await
            .map_err(code)?
            .into_inner();
        let mut stream = Stream { requests, responses };
        assert!(stream.next().await.is_some());
        Ok(stream)
    }

    async fn refusal(&self, id: &str) -> String {
        self.stream(id).await.err().unwrap()
    }

    async fn is_offered_a_stream(&self, id: &str) -> bool {
        let mut client = PresenceServiceClient::new(self.world.channel(self.node, None).await);
        match client.heartbeat(self.grpc(heartbeat(id))).await {
            Ok(response) => response.metadata().contains_key("mesh-stream"),
            Err(status) => status.metadata().contains_key("mesh-stream"),
        }
    }
}

/// Joins the peer `a`, and opens its stream.
async fn joined_stream(world: &World) -> Stream {
    let peer = orders(world).await.join("orders", "a", 1).await;
    peer.stream("a").await.unwrap()
}

#[tokio::test]
async fn each_heartbeat_of_a_stream_is_recorded_and_counted() {
    let world = World::one().await;
    let mut stream = joined_stream(&world).await;
    for load in 1..=3 {
        stream.send(HeartbeatRequest { load, ..heartbeat("a") }).await.unwrap();
        let presence = Caller::admin(&world).get("/meshkit/presence").await.expect(200);
        assert_eq!(presence["items"][0]["load"], load);
    }
    let metrics = world.metrics(1).await;
    let counted = r#"action="peers.heartbeat",api="grpc",transport="h2",code="ok"} 4"#;
    assert!(metrics.contains(counted), "{metrics}");
    assert!(metrics.contains("meshkit_api_requests_in_flight 1\n"), "{metrics}");
}

#[tokio::test]
async fn every_node_offers_a_stream_only_for_a_peer_secret_and_only_the_leader_serves_it() {
    let world = World::three().await;
    let pod = orders(&world).await;
    let mut peer = pod.join("orders", "a", 1).await;
    assert!(peer.is_offered_a_stream("a").await);
    assert_eq!(peer.refusal("b").await, "scope_missing");
    assert_eq!(pod.refusal("a").await, "scope_missing");
    assert_eq!(peer.with("mesh-dry-run", "true").refusal("a").await, "invalid_argument");

    world.register("p1").await;
    let registered = Caller::new(&world, world.token_of("spiffe://m1/peer/p1", "mesh.peer"));
    assert!(!registered.is_offered_a_stream("p1").await);
    assert_eq!(registered.refusal("p1").await, "invalid_argument");

    peer.node = world.follower_number();
    assert!(peer.is_offered_a_stream("a").await);
    assert_eq!(peer.refusal("a").await, "not_leader");
    let forwarded = peer.with("mesh-route", "forward");
    assert!(!forwarded.is_offered_a_stream("a").await);
    assert_eq!(forwarded.refusal("a").await, "invalid_argument");
}

#[tokio::test]
async fn stream_ends_with_its_secret() {
    let world = World::one().await;
    let (pod, admin) = (orders(&world).await, Caller::admin(&world));
    let revoke = async |subject| {
        let body = json!({ "subject": subject });
        admin.post("/meshkit/credentials:revoke", body).await.expect(200);
    };
    for id in ["replaced", "removed", "revoked", "shared"] {
        let peer = pod.join("orders", id, 1).await;
        let mut stream = peer.stream(id).await.unwrap();
        assert!(stream.beat(id).await);
        match id {
            "replaced" => {
                peer.peer("replaced:leave").await.expect(200);
                pod.join("orders", id, 2).await;
            }
            "removed" => drop(admin.send("DELETE", "/meshkit/peers/removed", None).await.expect(200)),
            "revoked" => revoke("spiffe://m1/peer/revoked").await,
            _ => revoke("spiffe://m1/service/orders").await,
        }
        assert!(!stream.beat(id).await, "{id}");
        assert_eq!(peer.refusal(id).await, "unauthenticated", "{id}");
    }
}

#[tokio::test]
async fn stream_ends_at_a_heartbeat_that_a_single_call_would_refuse() {
    let world = World::one().await;
    let pod = orders(&world).await;
    let peer = pod.join("orders", "a", 1).await;
    pod.join("orders", "b", 1).await;
    let oversized = "a".repeat(Config::default().limits.body_bytes_max + 1);
    let invalid = HeartbeatRequest {
        load: u64::MAX,
        ..heartbeat("a")
    };
    for request in [heartbeat("b"), heartbeat(&oversized), invalid] {
        let mut stream = peer.stream("a").await.unwrap();
        assert!(stream.beat("a").await);
        assert_eq!(stream.send(request).await, None);
    }
    let mut stream = peer.stream("a").await.unwrap();
    *world.leader().facts.corrupt.lock() = true;
    assert!(!stream.beat("a").await);
}

#[tokio::test]
async fn stream_of_a_leader_without_a_majority_sends_no_response() {
    let world = World::with_partitions().await;
    let mut stream = joined_stream(&world).await;
    assert!(stream.beat("a").await);
    let leader = world.leader_number();
    (1..=3).for_each(|node| world.network.partition(leader, node));
    assert!(!stream.beat("a").await);
}

#[tokio::test]
async fn stream_ends_for_a_new_routing_table_and_when_the_node_stops() {
    let world = World::one().await;
    let peer = orders(&world).await.join("orders", "a", 1).await;
    let mut stream = peer.stream("a").await.unwrap();
    regions::enroll(&world).await;
    assert!(!stream.beat("a").await);
    let mut stream = peer.stream("a").await.unwrap();
    assert!(stream.beat("a").await);
    world.leader().stop.cancel();
    assert_eq!(stream.next().await, None);
}

#[tokio::test]
async fn heartbeats_of_a_stream_count_against_the_rate_limit() {
    let mut config = Config::default();
    (config.limits.requests_per_second_max, config.limits.requests_burst_max) = (1, 5);
    let world = World::new(1, config).await;
    let mut stream = joined_stream(&world).await;
    let mut granted = 0;
    while stream.beat("a").await {
        granted += 1;
        assert!(granted < 1_000);
    }
    assert!(granted >= 4, "{granted}");
}

#[tokio::test]
async fn third_stream_of_a_peer_ends_after_its_first_heartbeat() {
    let world = World::one().await;
    let peer = orders(&world).await.join("orders", "a", 1).await;
    let (first, mut second) = (peer.stream("a").await.unwrap(), peer.stream("a").await.unwrap());
    assert_eq!(peer.stream("a").await.unwrap().next().await, None);
    assert!(second.beat("a").await);
    drop(first);
    until("the closed stream keeps its permit", || async {
        peer.stream("a").await.unwrap().beat("a").await
    })
    .await;
}
