//! Streams, uploads and slow clients at the layer.

use std::{thread, time::Duration};

use axum::body::Body;
use futures::{StreamExt as _, channel::mpsc, stream};
use harness::{
    SOON,
    api::clients::{client, wait},
    wait_until,
};
use http::{Request, Response, request};
use hyper::body::Incoming;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use meshkit::{layer::Options, v1};

use super::{LayeredService, Server, chunk, send};
use crate::services::agents::PATIENCE;

/// Returns the owner of all shards, and another server.
fn pair(fleet: &LayeredService, configure: fn(&mut Options)) -> (Server, Server) {
    let owner = fleet.start_with(SOON, configure);
    assert_eq!(send(&owner.address, "/echo/k").0, 200);
    (owner, fleet.start_with(SOON, configure))
}

fn get(server: &Server, path: &str) -> request::Builder {
    Request::get(format!("http://{}{path}", server.address))
}

/// Sends a request on a connection of its own, and returns the head of its response.
fn open(request: request::Builder, body: Body, is_http2: bool) -> Response<Incoming> {
    wait(async {
        let client = Client::builder(TokioExecutor::new()).http2_only(is_http2).build_http();
        let response = tokio::time::timeout(PATIENCE, client.request(request.body(body).unwrap()));
        response.await.unwrap().unwrap()
    })
}

fn text(response: Response<Incoming>) -> String {
    let body = wait(axum::body::to_bytes(Body::new(response.into_body()), 1_000));
    String::from_utf8(body.unwrap().into()).unwrap()
}

#[test]
fn forwarded_streams_and_paused_downloads_delay_no_other_call_and_errors_are_reported() {
    let fleet = LayeredService::new(1);
    let (_owner, entry) = pair(&fleet, |_| ());
    let paths = [["/events/k"].repeat(210), ["/download/k"].repeat(6)].concat();
    let held = Vec::from_iter(paths.iter().map(|path| open(get(&entry, path), Body::empty(), true)));
    assert!(held.iter().all(|response| response.status() == 200));
    let described = text(open(get(&entry, "/describe/k"), Body::empty(), true));
    assert_eq!(described, format!("{} 0", entry.address));

    let admin = client(&fleet.mesh, "admin");
    wait_until(PATIENCE, "a report of load and errors", || {
        (0..4).for_each(|key| assert_eq!(send(&entry.address, &format!("/fail/k{key}")).0, 500));
        let peers = wait(admin.list_presence(v1::ListPresenceRequest::default())).unwrap();
        let has_errors = |peer: &v1::Presence| peer.telemetry.get("errors_permille") > Some(&0);
        peers.message.items.iter().any(|peer| peer.load > 0 && has_errors(peer))
    })
    .unwrap();
}

#[test]
fn request_beyond_the_limit_is_refused_and_a_stream_does_not_count() {
    let fleet = LayeredService::new(1);
    let (_owner, entry) = pair(&fleet, |options| options.max_requests = 1);
    let _events = open(get(&entry, "/events/k"), Body::empty(), false);
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(send(&entry.address, "/stall/k").0, 200));
        wait_until(SOON, "the handler", || fleet.store.stall[0].try_acquire().is_ok()).unwrap();
        let status = send(&entry.address, "/echo/k").0;
        fleet.store.stall[1].add_permits(1);
        assert_eq!(status, 503);
    });
    assert_eq!(send(&entry.address, "/echo/k").0, 200);
}

#[test]
fn hand_over_fails_no_forwarded_upload() {
    let fleet = LayeredService::new(1);
    let (owner, entry) = pair(&fleet, |_| ());
    let upload = |is_http2| {
        let body = Body::from_stream(stream::repeat_with(chunk).take(2));
        let described = text(open(get(&entry, "/describe/k").method("POST"), body, is_http2));
        assert_eq!(described, format!("{} 200000", entry.address));
        entry.layer.member().claim("k").is_some()
    };
    thread::scope(|scope| {
        for is_http2 in [false, true, false, true] {
            assert!(!upload(is_http2));
            scope.spawn(move || assert!((0..10_000).any(|_| upload(is_http2))));
        }
        wait(owner.layer.leave()).unwrap();
    });
}

#[test]
fn slow_chunked_get_keeps_body_and_host_and_a_preflight_needs_no_key() {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let fleet = LayeredService::new(1);
    let (_owner, entry) = pair(&fleet, |options| options.response_timeout = TIMEOUT);
    let (sender, chunks) = mpsc::unbounded();
    thread::spawn(move || {
        for _ in 0..3 {
            thread::sleep(TIMEOUT / 2);
            sender.unbounded_send(chunk()).unwrap();
        }
    });
    let request = get(&entry, "/describe/k").header("host", "shop.example");
    let request = request.header("transfer-encoding", "chunked");
    let described = text(open(request, Body::from_stream(chunks), false));
    assert_eq!(described, "shop.example 300000");

    let preflight = get(&entry, "/describe")
        .method("OPTIONS")
        .header("origin", "https://shop.example");
    let preflight = preflight.header("access-control-request-method", "PUT");
    assert_eq!(open(preflight, Body::empty(), false).status(), 200);
}
