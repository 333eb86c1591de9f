//! GOAWAY on an HTTP/3 connection that a node closes. A client resends a request if its stream id is not below the id
//! in GOAWAY (RFC 9114 §5.2). So the id of a request that is being served must be lower.

use std::fs;

use api_quic::quinn;
use harness::{
    Mesh, Options, SOON,
    api::{
        audit::registered,
        clients::{address, forwarding_caller, tls},
        credentials::dev_file,
        metrics::{certificate_expiries, connections_cut, counted, forwarded_requests},
        nodes::{follower, leader},
        records::{registration, unique},
        wire::{Tls, Wire, runtime},
    },
    operator::{
        restarts::{start_again, stop_before_leader_responds},
        rotation::play_rotation,
    },
    presets::{pausable_leader, rotating},
    wait_until,
};
use rustix::process::Signal;
use tokio::task::JoinHandle;

/// A header block without compression (RFC 9204 §4.5.6), as the HEADERS frame of a request.
fn headers(fields: &[(&str, &str)]) -> Vec<u8> {
    // Encodes a prefixed integer (RFC 7541 §5.1).
    fn number(out: &mut Vec<u8>, taken: u8, bits: u32, value: usize) {
        let most = (1_usize << bits) - 1;
        if value < most {
            return out.push(taken | value as u8);
        }
        out.push(taken | most as u8);
        let mut rest = value - most;
        while rest >= 128 {
            out.push((rest % 128) as u8 | 128);
            rest /= 128;
        }
        out.push(rest as u8);
    }
    let mut block = vec![0, 0];
    for (name, value) in fields {
        number(&mut block, 0x20, 3, name.len());
        block.extend_from_slice(name.as_bytes());
        number(&mut block, 0, 7, value.len());
        block.extend_from_slice(value.as_bytes());
    }
    frame(1, &block)
}

/// An HTTP/3 frame whose length takes two bytes.
fn frame(kind: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).unwrap() | 0x4000;
    [&[kind], &length.to_be_bytes()[..], content].concat()
}

/// Reads a QUIC variable-length integer (RFC 9000 §16).
async fn number(stream: &mut quinn::RecvStream) -> Option<u64> {
    let mut bytes = [0; 8];
    stream.read_exact(&mut bytes[..1]).await.ok()?;
    let length = 1 << (bytes[0] >> 6);
    stream.read_exact(&mut bytes[1..length]).await.ok()?;
    bytes[0] &= 0x3f;
    Some(
        bytes[..length]
            .iter()
            .fold(0, |number, byte| number << 8 | u64::from(*byte)),
    )
}

/// Returns the numbers in all GOAWAY frames of a connection, once it is closed.
async fn goaways(connection: quinn::Connection) -> Vec<u64> {
    let mut found = Vec::new();
    while let Ok(mut stream) = connection.accept_uni().await {
        if number(&mut stream).await != Some(0) {
            continue;
        }
        while let (Some(kind), Some(length)) = (number(&mut stream).await, number(&mut stream).await) {
            if kind == 7 {
                found.extend(number(&mut stream).await);
            } else {
                let mut rest = vec![0; usize::try_from(length).unwrap()];
                stream.read_exact(&mut rest).await.unwrap();
            }
        }
        break;
    }
    found
}

/// The first request on a connection: the registration of a peer, whose last byte is held back.
struct Post {
    id: String,
    send: quinn::SendStream,
    rest: Vec<u8>,
    answer: JoinHandle<Vec<u8>>,
    goaways: JoinHandle<Vec<u64>>,
}

impl Post {
    async fn begin(mesh: &Mesh, node: u64, tls: &Tls, more: &[(&str, &str)]) -> Self {
        let connection = tls.connect_quic(address(mesh, node)).await.unwrap();
        let goaways = tokio::spawn(goaways(connection.clone()));
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        assert_eq!(quinn::VarInt::from(send.id()).into_inner(), 0, "the first request");
        let fields = [
            (":method", "POST"),
            (":scheme", "https"),
            (":authority", "localhost"),
            (":path", "/meshkit/peers"),
            ("content-type", "application/json"),
        ];
        let id = unique("posted");
        let body = registration(&id).to_string();
        let mut request = [headers(&[&fields[..], more].concat()), frame(0, body.as_bytes())].concat();
        let rest = request.split_off(request.len() - 1);
        send.write_all(&request).await.unwrap();
        Self {
            id,
            send,
            rest,
            answer: tokio::spawn(async move { receive.read_to_end(1 << 20).await.unwrap() }),
            goaways,
        }
    }

    async fn finish(&mut self) {
        self.send.write_all(&self.rest).await.unwrap();
        self.send.finish().unwrap();
    }

    /// Checks that the change was made once, and that no GOAWAY invites the client to send it again.
    fn check(self, mesh: &Mesh) {
        let (answer, goaways) = runtime().block_on(async { (self.answer.await.unwrap(), self.goaways.await.unwrap()) });
        assert!(
            !goaways.is_empty() && goaways.iter().all(|first| *first >= 4),
            "{goaways:?}"
        );
        assert!(String::from_utf8_lossy(&answer).contains(&self.id), "{answer:?}");
        assert_eq!(registered(mesh).get(&self.id), Some(&1));
    }
}

#[test]
fn goaway_of_a_stopping_follower_does_not_name_a_change_that_it_forwards() {
    let mut mesh = Mesh::start(pausable_leader()).unwrap();
    let (led, via) = (leader(&mesh), follower(&mesh));
    forwarding_caller(&mesh, via, Wire::H3)
        .call("RegisterPeer", registration(&unique("first")))
        .ok();
    let before = forwarded_requests(&mesh, via);
    let token = format!("Bearer {}", mesh.info().tokens.by_name()["admin"]);
    let forwarded = [("authorization", token.as_str()), ("mesh-route", "forward")];
    mesh.signal(led, Signal::STOP).unwrap();
    let post = runtime().block_on(async {
        let mut post = Post::begin(&mesh, via, &tls(&mesh), &forwarded).await;
        post.finish().await;
        post
    });
    wait_until(SOON, "the change to be forwarded", || {
        forwarded_requests(&mesh, via) > before
    })
    .unwrap();
    stop_before_leader_responds(&mut mesh, led, via);
    post.check(&mesh);
    start_again(&mut mesh, via);
    mesh.stop().unwrap();
}

#[test]
fn goaway_after_a_rotation_does_not_name_a_change_that_is_being_served() {
    let mesh = Mesh::start(Options { nodes: 1, ..rotating() }).unwrap();
    let authorities = |wanted: usize| {
        let all = || certificate_expiries(&mesh, 1, "ca").len() == wanted;
        wait_until(SOON, "the bundle to be read", all).unwrap();
    };
    let run = |commands: &[&str]| {
        let commands: Vec<String> = commands.iter().map(|command| (*command).to_owned()).collect();
        play_rotation(&mesh, &commands);
    };
    run(&[
        "meshkit-node certs ca --mesh $MESH --out leaving",
        "meshkit-node certs client --ca leaving.crt --ca-key leaving.key --mesh $MESH --name ops --out ops --force",
        "cp ca.crt staying.crt",
        "cat staying.crt leaving.crt > both.crt",
        "mv both.crt ca.crt",
    ]);
    authorities(2);
    let read = |file: &str| fs::read(dev_file(&mesh, file)).unwrap();
    let shown = Tls::new(&read("ca.crt"), Some((&read("ops.crt"), &read("ops.key"))));
    // One is the request for the metrics.
    let under_way = || counted(&mesh, 1, &["meshkit_api_requests_in_flight "]) > 1;
    let mut post = runtime().block_on(Post::begin(&mesh, 1, &shown, &[]));
    wait_until(SOON, "the change to be taken", under_way).unwrap();
    run(&["mv staying.crt ca.crt"]);
    wait_until(SOON, "the connection to be closed", || {
        connections_cut(&mesh, 1, "withdrawn") > 0
    })
    .unwrap();
    runtime().block_on(post.finish());
    post.check(&mesh);
    mesh.stop().unwrap();
}
