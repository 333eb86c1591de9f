//! Changes without an idempotency key at a node that sends GOAWAY while its only stream is in use.

use std::{net::SocketAddr, pin::pin, sync::Arc};

use api_client::Transport;
use api_quic::{Connection, Requests, Side, config, h3::error::Code, quinn};
use bytes::Bytes;
use proto::v1::RemoveMemberRequest;
use tokio::{net::TcpListener, sync::Notify};
use tokio_rustls::TlsAcceptor;

use crate::{
    fake::{Fake, Reply},
    http3::{Answers, LONG, builder, port, serve},
    tls::{Authority, accept, server},
};

/// Signals between the test and the stopping node.
#[derive(Default)]
struct Steps {
    stream_in_use: Notify,
    send_goaway: Notify,
    retried: Notify,
}

async fn stopping_h2_node(tcp: TcpListener, authority: &Authority, steps: &Steps) {
    let acceptor = TlsAcceptor::from(Arc::new(server(authority)));
    let stream = acceptor.accept(tcp.accept().await.unwrap().0).await.unwrap();
    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(1)
        .handshake::<_, Bytes>(stream);
    let mut connection = handshake.await.unwrap();
    let _unanswered = connection.accept().await.unwrap().unwrap();
    let mut pings = connection.ping_pong().unwrap();
    let until_goaway = async {
        // After a round trip the client knows the limit.
        pings.ping(h2::Ping::opaque()).await.unwrap();
        steps.stream_in_use.notify_one();
        steps.send_goaway.notified().await;
    };
    tokio::select! {
        _ = connection.accept() => panic!("a second request arrived"),
        () = until_goaway => connection.graceful_shutdown(),
    }
    tokio::select! {
        _ = connection.accept() => panic!("a second request arrived"),
        () = steps.retried.notified() => {}
    }
}

async fn stopping_h3_node(udp: std::net::UdpSocket, authority: &Authority, steps: &Steps) {
    let transport = config::Transport {
        requests_max: 1,
        ..config::Transport::default()
    };
    let settings = config::server(config::server_tls(&server(authority)).unwrap(), &transport).unwrap();
    let endpoint = config::server_endpoint(udp, settings, quinn::EndpointConfig::default()).unwrap();
    let quic = endpoint.accept().await.unwrap().await.unwrap();
    let adapted = Connection::new(quic.clone(), Side::Server, 8_192);
    let mut requests = Requests::<Bytes>::begin(adapted, 8_192).await.unwrap();
    let (_, mut unanswered) = requests.next().await.unwrap().unwrap().resolve_request().await.unwrap();
    unanswered.recv_data().await.unwrap();
    steps.stream_in_use.notify_one();
    steps.send_goaway.notified().await;
    requests.reject_new_requests().await.unwrap();
    quic.close(Code::H3_NO_ERROR.value().try_into().unwrap(), b"");
    steps.retried.notified().await;
}

/// Sends one change and queues another behind it. Only the queued one may reach the second node.
async fn change_twice(stopping: SocketAddr, transport: Transport, authority: &Authority, steps: &Steps) {
    let (other, (tcp, udp)) = (Fake::default(), port().await);
    other.says("RemoveMember", [Reply::ok(&())]);
    let client = builder(authority, &[stopping, tcp.local_addr().unwrap()]);
    let client = client.transport(transport).connect_timeout(LONG).build().unwrap();
    let _h3 = serve(authority, &other, udp, Answers::Whole);
    tokio::spawn(accept(other.clone(), tcp, server(authority)));
    let remove = |id| RemoveMemberRequest {
        id,
        ..Default::default()
    };
    let queued = async {
        steps.stream_in_use.notified().await;
        let mut call = pin!(client.remove_member(remove(2)));
        assert!(futures::poll!(&mut call).is_pending());
        steps.send_goaway.notify_one();
        call.await.expect("the queued change is retried");
        steps.retried.notify_one();
    };
    let (sent, ()) = tokio::join!(client.remove_member(remove(1)), queued);
    assert!(sent.unwrap_err().outcome_unknown());
    assert_eq!(other.requests::<RemoveMemberRequest>("RemoveMember"), [remove(2)]);
}

#[tokio::test]
async fn keyless_change_is_retried_only_if_it_never_left_over_http2() {
    let (authority, steps, (tcp, _)) = (Authority::new(), Steps::default(), port().await);
    let changes = change_twice(tcp.local_addr().unwrap(), Transport::H2, &authority, &steps);
    let both = futures::future::join(stopping_h2_node(tcp, &authority, &steps), changes);
    tokio::time::timeout(2 * LONG, Box::pin(both)).await.unwrap();
}

#[tokio::test]
async fn keyless_change_is_retried_only_if_it_never_left_over_http3() {
    let (authority, steps, (_, udp)) = (Authority::new(), Steps::default(), port().await);
    let changes = change_twice(udp.local_addr().unwrap(), Transport::H3, &authority, &steps);
    let both = futures::future::join(stopping_h3_node(udp, &authority, &steps), changes);
    tokio::time::timeout(2 * LONG, Box::pin(both)).await.unwrap();
}
