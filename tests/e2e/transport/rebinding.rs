//! An HTTP/3 connection survives a change of the client's address, as when a NAT rebinds.

use std::net::SocketAddr;

use bytes::Bytes;
use harness::{
    SOON,
    api::{
        clients::{address, tls},
        wire::runtime,
    },
    presets::mesh_of_one,
};
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use tokio::net::UdpSocket;

/// Relays one client's datagrams from a new port of `host`, until `work` is done. Datagrams to earlier ports are lost.
async fn through_nat<T>(inside: &UdpSocket, host: &str, node: SocketAddr, work: impl Future<Output = T>) -> T {
    let outside = UdpSocket::bind((host, 0)).await.unwrap();
    outside.connect(node).await.unwrap();
    let relay = async {
        let (mut up, mut down) = (vec![0; 65_536], vec![0; 65_536]);
        let (_, client) = inside.peek_from(&mut up).await.unwrap();
        loop {
            tokio::select! {
                Ok((length, _)) = inside.recv_from(&mut up) => drop(outside.send(&up[..length]).await),
                Ok(length) = outside.recv(&mut down) => drop(inside.send_to(&down[..length], client).await),
            }
        }
    };
    tokio::select! {
        done = tokio::time::timeout(SOON, work) => done.expect("the connection hangs"),
        never = relay => never,
    }
}

#[test]
fn http3_connection_follows_a_new_port_and_a_new_address() {
    let mesh = mesh_of_one();
    let (node, tls) = (address(&mesh, 1), tls(&mesh));
    runtime().block_on(async {
        let inside = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let nat = inside.local_addr().unwrap().to_string();
        let list_peers = async |client: &api_quic::Client| {
            let request = Request::get("https://localhost/meshkit/peers")
                .header("authorization", format!("Bearer {}", mesh.info().tokens.read));
            let response = client.send(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
            assert_eq!(response.status(), 200);
            response.into_body().collect().await.unwrap();
        };
        // The address must not change before the server has finished the handshake.
        let connect = async {
            let client = tls.connect_h3(&nat).await.unwrap();
            list_peers(&client).await;
            client
        };
        let client = through_nat(&inside, "127.0.0.1", node, connect).await;
        for host in ["127.0.0.1", "127.0.0.2"] {
            through_nat(&inside, host, node, list_peers(&client)).await;
        }
    });
    mesh.stop().unwrap();
}
