//! Faulty clients at the leader, with default settings, while two services serve. No owner may stop.

use api_client::Downgrade;
use api_quic::{Client, config::Transport};
use bytes::Bytes;
use harness::{
    Mesh, Options, SOON,
    api::{
        clients::{address, forwarding_caller, tls, wait},
        metrics::connections_cut,
        nodes::leader,
        records::{registration, unique},
        wire::Wire,
    },
    wait_until,
};
use http::Request;
use http_body_util::Empty;

use super::tcp_relay::TcpOnly;
use crate::services::serving::Serving;

#[test]
fn clients_that_retry_lack_udp_stall_or_stay_anonymous_stop_no_owner() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let (serving, node) = (Serving::start(&mesh), leader(&mesh));

    let narrow = Transport {
        stream_window_bytes: 2_048,
        ping_interval: Some(SOON / 10),
        ..Transport::default()
    };
    let stalled = wait(tls(&mesh).connect_quic_with(address(&mesh, node), &narrow)).unwrap();
    let stalled = wait(Client::new(stalled)).unwrap();
    let bearer = format!("Bearer {}", mesh.info().tokens.operate);
    let request = Request::get("https://localhost/meshkit/config").header("authorization", bearer);
    let unread = wait(stalled.send(request.body(Empty::<Bytes>::new()).unwrap())).unwrap();
    assert_eq!(unread.status(), 200);
    let anonymous = wait(tls(&mesh).connect_h3(&address(&mesh, node).to_string())).unwrap();

    let id = unique("retried");
    let retrying = forwarding_caller(&mesh, node, Wire::H2).with("idempotency-key", &id);
    let [first, second] = [(); 2].map(|()| retrying.call("RegisterPeer", registration(&id)).ok());
    assert_eq!((second.header("mesh-replayed"), &second.json), ("true", &first.json));

    let relay = TcpOnly::to(&mesh, node);
    let listed = wait(relay.client(&mesh).list_peers(Default::default())).unwrap();
    assert_eq!(listed.meta.downgrade, Some(Downgrade::Timeout));

    for (reason, client) in [("idle", anonymous), ("stalled", stalled)] {
        wait_until(2 * SOON, reason, || client.connection().close_reason().is_some()).unwrap();
        wait_until(SOON, reason, || connections_cut(&mesh, node, reason) > 0).unwrap();
    }
    serving.assert_unharmed();
}
