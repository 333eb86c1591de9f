//! The gRPC health watch, as clients with health checks use it.

use std::time::Duration;

use meshkit_api_server::Config;
use tokio::time::{sleep, timeout};
use tonic::{Code, Streaming};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::world::{READ, World};

const SOON: Duration = Duration::from_secs(30);

async fn next(watch: &mut Streaming<HealthCheckResponse>) -> Result<ServingStatus, Code> {
    let message = timeout(SOON, watch.message()).await.unwrap();
    Ok(message.map_err(|status| status.code())?.unwrap().status())
}

#[tokio::test]
async fn anonymous_watch_outlives_the_request_deadline_and_follows_readiness_until_shutdown() {
    let mut config = Config::default();
    (config.deadlines.request_default_ms, config.deadlines.request_max_ms) = (1, 1);
    let world = World::new(1, config).await;
    let mut client = HealthClient::new(world.channel(1, None).await);
    let mut watch = client.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    while next(&mut watch).await.unwrap() != ServingStatus::Serving {}
    // Each change takes one poll interval, so these rounds also outlast the time limit of an anonymous check.
    for _ in 0..3 {
        for (is_corrupt, status) in [(true, ServingStatus::NotServing), (false, ServingStatus::Serving)] {
            *world.node(1).facts.corrupt.lock() = is_corrupt;
            assert_eq!(next(&mut watch).await, Ok(status));
        }
    }
    world.node(1).stop.cancel();
    assert_eq!(next(&mut watch).await, Ok(ServingStatus::NotServing));
    assert_eq!(next(&mut watch).await, Err(Code::Unavailable));
}

#[tokio::test]
async fn anonymous_watches_are_limited_per_connection_and_leave_room_for_checks() {
    let mut config = Config::default();
    config.limits.requests_in_flight_anonymous_max = 1;
    let world = World::new(1, config).await;
    let mut client = HealthClient::new(world.channel(1, None).await);
    let request = HealthCheckRequest::default;
    let mut open = Vec::new();
    for _ in 0..4 {
        open.push(client.watch(request()).await.unwrap());
    }
    client.check(request()).await.unwrap();
    assert_eq!(client.watch(request()).await.unwrap_err().code(), Code::Unauthenticated);
    client.watch(world.grpc(READ, request())).await.unwrap();

    open.pop();
    let reopen = async {
        while client.watch(request()).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, reopen).await.expect("a closed watch frees its permit");
}

#[tokio::test]
async fn anonymous_watchers_get_a_part_of_the_connections_until_they_authenticate() {
    // Each pair of limits leaves room for two anonymous watchers.
    for (per_address, total) in [(4, 4096), (256, 11)] {
        let mut config = Config::default();
        config.limits.connections_per_address_anonymous_max = per_address;
        config.limits.connections_max = total;
        let world = World::new(1, config).await;
        let request = HealthCheckRequest::default;
        let (mut clients, mut open) = (Vec::new(), Vec::new());
        for index in 0..6 {
            let mut client = HealthClient::new(world.channel(1, None).await);
            let anonymous = client.watch(request()).await;
            if index < 2 {
                open.push(anonymous.unwrap());
            } else {
                assert_eq!(anonymous.unwrap_err().code(), Code::Unauthenticated);
                open.push(client.watch(world.grpc(READ, request())).await.unwrap());
            }
            clients.push(client);
        }
        clients[0].watch(world.grpc(READ, request())).await.unwrap();
        let mut late = HealthClient::new(world.channel(1, None).await);
        late.watch(request()).await.unwrap();
        drop(open);
    }
}
