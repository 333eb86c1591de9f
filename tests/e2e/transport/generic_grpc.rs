//! Generic gRPC clients: reflection, health checks, probes, and the limits on anonymous clients.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use harness::{
    Mesh, Options, SOON,
    api::{
        clients::{caller, tls},
        records::{register, unique},
        wire::{Caller, RawResponse, Wire, runtime, start_h2},
    },
    presets::mesh_of_one,
    wait_until,
};
use http::{Request, StatusCode};
use hyper::body::Frame;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, prost_types::FileDescriptorProto};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, ServerReflectionResponse, server_reflection_request::MessageRequest,
    server_reflection_response::MessageResponse,
};

const CHECK: &str = "/grpc.health.v1.Health/Check";
/// gRPC status codes.
const OK: &str = "0";
const NOT_FOUND: &str = "5";
const UNAUTHENTICATED: &str = "16";

fn one() -> Options {
    Options {
        nodes: 1,
        ..Options::default()
    }
}

fn anonymous(mesh: &Mesh, wire: Wire) -> Caller {
    Caller::new(&mesh.node(1).unwrap().api, wire, tls(mesh))
}

#[test]
fn reflection_and_health_checks_work() {
    let mesh = Mesh::start(one()).unwrap();
    // Both versions have the same messages.
    for version in ["v1", "v1alpha"] {
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        services_are_described_whole(&mesh, &path);
    }
    responses_have_a_date(&mesh);
    health_checks_are_served(&mesh);
    mesh.stop().unwrap();
}

/// Sends one request to the reflection service.
fn reflect(at: &Caller, reflection: &str, question: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(question),
    };
    let answer = at.grpc_raw(reflection, request.encode_to_vec().into());
    assert_eq!(answer.header("grpc-status"), OK, "{:?}", answer.headers);
    let response = ServerReflectionResponse::decode(answer.message()).unwrap();
    response.message_response.expect("an answer")
}

/// Returns the file descriptors in a response.
fn files(answer: MessageResponse) -> Vec<FileDescriptorProto> {
    match answer {
        MessageResponse::FileDescriptorResponse(files) => files
            .file_descriptor_proto
            .iter()
            .map(|file| FileDescriptorProto::decode(file.as_slice()).unwrap())
            .collect(),
        other => panic!("{other:?}"),
    }
}

/// Knowing only the address and a token, a client learns every service, and calls one.
fn services_are_described_whole(mesh: &Mesh, reflection: &str) {
    let list = || MessageRequest::ListServices(String::new());
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(list()),
    };
    let refused = anonymous(mesh, Wire::Grpc).grpc_raw(reflection, request.encode_to_vec().into());
    assert_eq!(refused.header("grpc-status"), UNAUTHENTICATED, "{:?}", refused.headers);

    let at = caller(mesh, 1, Wire::Grpc, "read");
    let services: BTreeSet<String> = match reflect(&at, reflection, list()) {
        MessageResponse::ListServicesResponse(list) => list.service.into_iter().map(|service| service.name).collect(),
        other => panic!("{other:?}"),
    };
    // `/meshkit.v1.PeerService/DrainPeer`
    let spoken = proto::methods::all().iter().map(|method| {
        let service = method.path.trim_start_matches('/').split('/').next().unwrap();
        service.to_owned()
    });
    for service in spoken.chain(["grpc.health.v1.Health".to_owned()]) {
        assert!(services.contains(&service), "{service} is not among {services:?}");
    }

    // Fetches every service with the files that it imports.
    let mut known = BTreeMap::new();
    let mut wanted: VecDeque<MessageRequest> = services
        .iter()
        .map(|service| MessageRequest::FileContainingSymbol(service.clone()))
        .collect();
    while let Some(question) = wanted.pop_front() {
        for file in files(reflect(&at, reflection, question)) {
            let name = file.name().to_owned();
            if known.contains_key(&name) {
                continue;
            }
            let needs = file.dependency.iter().filter(|need| !known.contains_key(*need));
            wanted.extend(needs.map(|need| MessageRequest::FileByFilename(need.clone())));
            known.insert(name, file);
        }
    }
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_protos(known.into_values()).unwrap();
    for method in proto::methods::all() {
        let service = method.path.trim_start_matches('/').split('/').next().unwrap();
        let described = pool.get_service_by_name(service).unwrap();
        assert!(
            described.methods().any(|described| described.name() == method.name),
            "{} is not described",
            method.path
        );
    }
    call_from_descriptors(mesh, &pool);
    let nothing = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::FileContainingSymbol("meshkit.v1.Nothing".to_owned())),
    };
    let unknown = at.grpc_raw(reflection, nothing.encode_to_vec().into());
    assert_eq!(unknown.header("grpc-status"), NOT_FOUND, "{:?}", unknown.headers);
}

/// Builds a call only from the descriptors that reflection returned.
fn call_from_descriptors(mesh: &Mesh, pool: &DescriptorPool) {
    let id = unique("foreign");
    register(mesh, &id);
    let service = pool.get_service_by_name("meshkit.v1.PeerService").unwrap();
    let method = service.methods().find(|method| method.name() == "GetPeer").unwrap();
    let mut request = DynamicMessage::new(method.input());
    request.set_field_by_name("id", prost_reflect::Value::String(id.clone()));
    let path = format!("/{}/{}", service.full_name(), method.name());
    let answer = caller(mesh, 1, Wire::Grpc, "read").grpc_raw(&path, request.encode_to_vec().into());
    assert_eq!(answer.header("grpc-status"), OK, "{:?}", answer.headers);
    let peer = DynamicMessage::decode(method.output(), answer.message()).unwrap();
    assert_eq!(
        peer.get_field_by_name("id").unwrap().as_str(),
        Some(id.as_str()),
        "{peer:?}"
    );
    assert_eq!(peer.descriptor().full_name(), method.output().full_name());
}

/// Health checks need no credential.
fn health_checks_are_served(mesh: &Mesh) {
    let ask = |at: &Caller, path: &str, service: &str| -> RawResponse {
        let request = HealthCheckRequest {
            service: service.to_owned(),
        };
        at.grpc_raw(path, request.encode_to_vec().into())
    };
    let prober = anonymous(mesh, Wire::Grpc);
    for service in ["", "meshkit.v1.PeerService", "meshkit.v1.OperationService"] {
        let answer = ask(&prober, CHECK, service);
        assert_eq!(answer.header("grpc-status"), OK, "{service}: {:?}", answer.headers);
        let health = HealthCheckResponse::decode(answer.message()).unwrap();
        assert_eq!(health.status(), ServingStatus::Serving, "{service}");
    }
    let unknown = ask(&prober, CHECK, "meshkit.v1.Nothing");
    assert_eq!(unknown.header("grpc-status"), NOT_FOUND, "{:?}", unknown.headers);
}

fn responses_have_a_date(mesh: &Mesh) {
    for wire in [Wire::H1, Wire::H2, Wire::H3] {
        for path in ["/livez", "/meshkit/peers"] {
            let answer = anonymous(mesh, wire).get(path);
            assert!(
                answer.header("date").ends_with(" GMT"),
                "{wire:?}: {:?}",
                answer.headers
            );
        }
    }
}

/// The node's limit on anonymous requests in flight.
const SLOTS: usize = 8;
/// The limit on anonymous connections per address.
const CONNECTIONS: usize = 24;
/// The default of `api.request_timeout_default_ms`. An anonymous request must lose its slot sooner.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn anonymous_probes_cannot_exhaust_a_node() {
    let limit = |name: &str, value: usize| (format!("MESHKIT_LIMITS__{name}"), value.to_string());
    let mesh = Mesh::start(Options {
        nodes: 1,
        environment: vec![
            limit("REQUESTS_IN_FLIGHT_ANONYMOUS_MAX", SLOTS),
            limit("CONNECTIONS_PER_ADDRESS_ANONYMOUS_MAX", CONNECTIONS),
        ],
    })
    .unwrap();
    stalled_requests_release_their_slots(&mesh);
    connections_are_bounded(&mesh);
    mesh.stop().unwrap();
}

/// A body that never arrives.
struct Withheld;

impl hyper::body::Body for Withheld {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Pending
    }
}

/// Starts a health check and never sends its body. Returns the response's status.
async fn stall(at: Caller) -> Result<StatusCode, String> {
    let stream = at.tls.connect(&at.address, b"h2").await?;
    let (mut send, _) = start_h2(stream).await?;
    let request = Request::post(format!("https://{}{CHECK}", at.address))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Withheld)
        .unwrap();
    let response = send.send_request(request).await.map_err(|error| error.to_string())?;
    Ok(response.status())
}

/// Stalled anonymous requests hold all slots only briefly. Other anonymous requests are refused at once meanwhile.
fn stalled_requests_release_their_slots(mesh: &Mesh) {
    let probe = anonymous(mesh, Wire::H1);
    let started = Instant::now();
    let hold = || runtime().spawn(stall(anonymous(mesh, Wire::Grpc)));
    let mut held: Vec<_> = (0..SLOTS).map(|_| hold()).collect();
    let full = wait_until(SOON, "all slots to be taken", || {
        // A request is refused if the probe has the last slot at that moment.
        for ended in held.iter_mut().filter(|request| request.is_finished()) {
            *ended = hold();
        }
        for page in ["/livez", "/readyz"] {
            assert_eq!(probe.get(page).status, 200, "{page}");
        }
        ["/openapi.json", "/readyz?role=active"].iter().all(|page| {
            let asked = Instant::now();
            let answer = probe.get(page);
            assert!(
                asked.elapsed() < REQUEST_TIMEOUT / 2,
                "{page}: it is not answered at once"
            );
            match answer.status {
                200 => false,
                429 => {
                    answer.refused("resource_exhausted");
                    true
                }
                _ => panic!("{page}: {answer:?}"),
            }
        })
    });
    full.unwrap();
    // Authenticated clients have separate slots.
    register(mesh, &unique("while-dawdling"));
    // The slots are freed although the requests are still stalled.
    let free = wait_until(REQUEST_TIMEOUT * 4 / 5, "places to be given back", || {
        probe.get("/openapi.json").status == 200
    });
    free.unwrap_or_else(|error| panic!("{error}; they are held since {:?}", started.elapsed()));
    register(mesh, &unique("after-dawdling"));
    for dawdler in held {
        let ended = runtime().block_on(async { tokio::time::timeout(SOON, dawdler).await });
        ended.expect("it is told").unwrap().expect("in HTTP");
    }
    // The size of an anonymous request is limited too.
    let long = anonymous(mesh, Wire::Grpc).grpc_raw(CHECK, vec![0; 4096].into());
    assert_ne!(long.header("grpc-status"), OK, "{:?}", long.headers);
}

/// Connections over the limit serve only probes. Closing connections frees their slots.
fn connections_are_bounded(mesh: &Mesh) {
    let at = anonymous(mesh, Wire::H1);
    let mut open = Vec::new();
    runtime().block_on(async {
        for _ in 0..CONNECTIONS * 2 {
            // A connection over the limit may fail during the handshake or right after it.
            open.extend(at.tls.connect(&at.address, b"http/1.1").await.ok());
        }
    });
    assert!(open.len() >= CONNECTIONS, "{} connections are open", open.len());
    let refused = at.try_raw("GET", "/openapi.json", "", Bytes::new());
    assert!(refused.is_err(), "there is room for one more: {refused:?}");
    drop(open);
    let room = wait_until(SOON, "room for connections", || {
        at.try_raw("GET", "/openapi.json", "", Bytes::new())
            .is_ok_and(|answer| answer.status == 200)
    });
    room.unwrap();
    register(mesh, &unique("after-many"));
}

#[test]
fn node_at_its_connection_limit_passes_its_probes_and_refuses_calls() {
    let mut mesh = mesh_of_one();
    mesh.kill(1).unwrap();
    let limit = [("MESHKIT_LIMITS__CONNECTIONS_MAX", std::ffi::OsStr::new("4"))];
    mesh.restart_with(1, &limit).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    let at = anonymous(&mesh, Wire::H1);
    // There are more idle connections than the node keeps for probes.
    let mut open = Vec::new();
    runtime().block_on(async {
        for _ in 0..100 {
            open.extend(at.tls.connect(&at.address, b"http/1.1").await.ok());
        }
    });
    for wire in [Wire::H1, Wire::H2] {
        for page in ["/livez", "/readyz"] {
            assert_eq!(anonymous(&mesh, wire).get(page).status, 200, "{page}");
        }
        let refused = anonymous(&mesh, wire).try_raw("GET", "/meshkit/peers", "", Bytes::new());
        assert!(refused.is_err(), "the limit is not reached: {refused:?}");
    }
    drop(open);
    mesh.stop().unwrap();
}
