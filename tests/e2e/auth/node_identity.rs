//! Certificates from the mesh's CA whose holder is not a member, or whose key was replaced. Their messages are refused
//! and counted, on the Raft port and for forwarded requests.

use std::fs;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use harness::{
    Mesh, SOON,
    api::{
        clients::caller,
        credentials::{bytes, dev_file},
        metrics::counted,
        nodes::{agreed, leader},
        records::{registration, unique},
        wire::{Caller, Tls, Wire, runtime},
    },
    operator::rotation::{play_rotation, rekey},
    presets::stable_leader_with,
    wait_until,
};
use serde::Serialize;
use serde_json::json;
use statemachine::{
    ClusterId, Conditions, Entry, Origin, PromoteCluster, Request, Stamp,
    cluster::Incarnation,
    codec::{self, Format},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A certificate and its key.
type Identity = (Vec<u8>, Vec<u8>);

/// Lanes of a connection between nodes, by number.
const CONTROL: u8 = 1;
const SNAPSHOT: u8 = 2;

fn frame(id: u64, message: &impl Serialize, part: Option<Vec<u8>>) -> Vec<u8> {
    let mut frame = id.to_be_bytes().to_vec();
    for piece in std::iter::once(codec::encode(Format::Wire, message)).chain(part) {
        frame.extend(u32::try_from(piece.len()).unwrap().to_be_bytes());
        frame.extend(piece);
    }
    let length = u32::try_from(frame.len()).unwrap();
    [length.to_be_bytes().to_vec(), frame].concat()
}

/// The variant of a message and its payload as text. `None` if the node closed the connection.
type NodeResponse = Option<(u32, String)>;

/// Reads the next message.
async fn answer(from: &mut (impl AsyncReadExt + Unpin)) -> NodeResponse {
    let length = from.read_u32().await.ok()?;
    let mut body = vec![0; length as usize];
    from.read_exact(&mut body).await.ok()?;
    let message = &body[12..];
    let text = String::from_utf8_lossy(message).into_owned();
    Some((codec::variant(Format::Wire, message).unwrap(), text))
}

/// The version of the protocol between nodes.
const PROTOCOL: u32 = 3;

const WELCOME: u32 = 1;
const REFUSED: u32 = 2;
/// A request that changes nothing.
const READ_INDEX: u32 = 9;
const PROPOSE: u32 = 16;
const NOT_PROPOSED: u32 = 18;

/// Greets node `to` as node `from` with a certificate, and sends one message. Returns the responses to both.
fn say(
    mesh: &Mesh,
    (from, to): (u64, u64),
    lane: u8,
    (cert, key): &Identity,
    message: &impl Serialize,
    part: Option<Vec<u8>>,
) -> (NodeResponse, NodeResponse) {
    let tls = Tls::new(&fs::read(&mesh.info().ca).unwrap(), Some((cert, key)));
    let raft = &mesh.node(to).unwrap().raft;
    let hello = (
        0_u32,
        PROTOCOL,
        &mesh.info().mesh,
        &mesh.info().clusters[0].id,
        from,
        to,
        u32::from(lane),
    );
    // The sender's data directory is unknown, and not new.
    let directory = codec::encode(Format::Wire, &(Incarnation::default(), false));
    runtime().block_on(async {
        let mut stream = tls.connect(raft, b"meshkit-raft/1").await.unwrap();
        stream.write_all(&frame(0, &hello, Some(directory))).await.unwrap();
        let greeted = answer(&mut stream).await;
        if greeted.as_ref().is_none_or(|(variant, _)| *variant != WELCOME) {
            return (greeted, None);
        }
        stream.write_all(&frame(1, message, part)).await.unwrap();
        let told = answer(&mut stream).await;
        (greeted, told)
    })
}

/// A term that no mesh of a test reaches.
const TERM: u64 = 200;

/// Builds a vote request for a far higher term, marked as a leadership transfer.
fn vote(node: u64) -> impl Serialize {
    let asked = (TERM, node, false);
    (5_u32, false, asked, Some((TERM, 1_u64 << 40)), true)
}

/// A leader's empty append.
fn append(node: u64) -> impl Serialize {
    let vote = (TERM, node, true);
    (3_u32, 1_u64, vote, None::<(u64, u64)>, None::<(u64, u64)>)
}

/// The end of a snapshot, with the vote of its sender.
fn snapshot(node: u64) -> impl Serialize {
    (13_u32, 0_u64, (TERM, node, true))
}

fn refused(mesh: &Mesh, node: u64, reason: &str) -> u64 {
    let reason = format!("reason=\"{reason}\"");
    counted(mesh, node, &["meshkit_raft_refused_connections_total", &reason])
}

fn forged(mesh: &Mesh, node: u64) -> u64 {
    counted(mesh, node, &["meshkit_api_forged_forwarding_headers_total"])
}

/// Sends a registration in an admin's name, as a forwarding node would.
fn forward(mesh: &Mesh, to: u64, (cert, key): &Identity) -> u16 {
    let claim = json!({
        "subject": "dev-admin", "scope": "mesh.admin", "proof": "jwt", "transport": "h2", "address": "127.0.0.1:1",
    });
    let tls = Tls::new(&fs::read(&mesh.info().ca).unwrap(), Some((cert, key)));
    Caller::new(&mesh.node(to).unwrap().api, Wire::H2, tls)
        .with("mesh-forwarded", &BASE64_URL_SAFE_NO_PAD.encode(claim.to_string()))
        .call("RegisterPeer", registration("forged"))
        .status
}

/// The certificate of a node that was never invited is refused.
fn strangers_are_refused(mesh: &Mesh) {
    let issue = "meshkit-node certs node --ca ca.crt --ca-key ca.key --mesh $MESH --cluster $CLUSTER --node 9 \
                 --host 127.0.0.1 --out node-9";
    play_rotation(mesh, &[issue.to_owned()]);
    let nine = (bytes(dev_file(mesh, "node-9.crt")), bytes(dev_file(mesh, "node-9.key")));
    let term = |node| counted(mesh, node, &["meshkit_raft_term"]);
    for node in mesh.ids() {
        let before = refused(mesh, node, "not_a_member");
        let answers = [
            say(mesh, (9, node), CONTROL, &nine, &vote(9), None),
            say(mesh, (9, node), CONTROL, &nine, &append(9), None),
            say(mesh, (9, node), SNAPSHOT, &nine, &snapshot(9), None),
        ];
        for (greeted, told) in answers {
            assert_eq!(greeted.unwrap().0, WELCOME, "it may ask to be taken in");
            let (variant, text) = told.unwrap();
            assert!(variant == REFUSED && text.contains("node 9 is not a member"), "{text}");
        }
        assert_eq!(refused(mesh, node, "not_a_member"), before + 3);
        // The members may have held an election of their own meanwhile.
        assert!(term(node) < TERM, "the stranger's term was taken over");
        let before = forged(mesh, node);
        assert_eq!(forward(mesh, node, &nine), 401);
        assert_eq!(forged(mesh, node), before + 1);
    }
}

/// A member's key is replaced while the member runs. The holder of the old or of the new one cannot act in other names.
fn replaced_keys_are_refused(mesh: &Mesh) {
    let leads = leader(mesh);
    let node = mesh.ids().into_iter().find(|node| *node != leads).unwrap();
    let file = |extension: &str| {
        let cluster = &mesh.info().clusters[0].id;
        dev_file(mesh, &format!("{cluster}/node-{node}/node.{extension}"))
    };
    let identity = || (bytes(file("crt")), bytes(file("key")));
    let put = |(cert, key): &Identity| {
        fs::write(file("key"), key).unwrap();
        fs::write(file("crt"), cert).unwrap();
    };
    let of_node = format!("node=\"{node}\"");
    let known = |at| counted(mesh, at, &["meshkit_raft_member_key_issued_seconds", &of_node]);
    let by_all =
        |is_so: &dyn Fn(u64) -> bool| wait_until(SOON, "the key to be known", || mesh.ids().into_iter().all(is_so));
    by_all(&|at| known(at) > 0).unwrap();
    let (old, issued) = (identity(), known(leads));
    let greet = |identity: &Identity| {
        say(mesh, (node, leads), CONTROL, identity, &READ_INDEX, None)
            .0
            .unwrap()
    };
    assert_eq!(greet(&old).0, WELCOME);

    rekey(mesh, node);
    let new = identity();
    by_all(&|at| known(at) > issued).unwrap();
    let before = refused(mesh, leads, "old_key");
    let (variant, text) = greet(&old);
    assert!(variant == REFUSED && text.contains("was replaced"), "{text}");
    assert_eq!(refused(mesh, leads, "old_key"), before + 1);
    assert_eq!(greet(&new).0, WELCOME);

    // The old key cannot forward at all. The new key cannot forward without the caller's credential.
    let before = forged(mesh, leads);
    assert_eq!(forward(mesh, leads, &old), 401);
    assert_eq!(forged(mesh, leads), before + 1);
    assert_eq!(forward(mesh, leads, &new), 401);
    assert_eq!(forged(mesh, leads), before + 1);
    let (_, told) = say(
        mesh,
        (node, leads),
        CONTROL,
        &new,
        &(PROPOSE, 1_000_u64),
        Some(in_the_name_of_an_admin()),
    );
    let (variant, text) = told.unwrap();
    assert!(variant == NOT_PROPOSED && text.contains("clusters.promote"), "{text}");

    // The node does not reload the old files, because the others would refuse it.
    put(&old);
    let log = || fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
    wait_until(SOON, "the warning", || {
        log().contains("was issued before the certificate in use")
    })
    .unwrap();
    put(&new);
    forwards(mesh, node);
}

/// Builds a log entry that promotes a cluster, as if an admin had requested it.
fn in_the_name_of_an_admin() -> Vec<u8> {
    let promote = PromoteCluster {
        id: ClusterId::new("dev-1").unwrap(),
    };
    let origin = Origin {
        actor: "dev-admin".to_owned(),
        ..Origin::default()
    };
    let request = Request {
        origin,
        conditions: Conditions::default(),
        command: promote.into(),
    };
    codec::encode(
        Format::Entry,
        &Entry::Command(Box::new(request.stamp(Stamp::default()))),
    )
}

/// Requests that a follower forwards act for their own caller, with each kind of credential.
fn forwards(mesh: &Mesh, by: u64) {
    let ops = "meshkit-node certs client --ca ca.crt --ca-key ca.key --mesh $MESH --name ops --out ops --force";
    play_rotation(mesh, &[ops.to_owned()]);
    let (cert, key) = (bytes(dev_file(mesh, "ops.crt")), bytes(dev_file(mesh, "ops.key")));
    let with_certificate = Tls::new(&fs::read(&mesh.info().ca).unwrap(), Some((&cert, &key)));
    let callers = [
        (caller(mesh, by, Wire::H2, "operate"), "dev-operator"),
        (
            Caller::new(&mesh.node(by).unwrap().api, Wire::H3, with_certificate),
            "spiffe://dev/client/ops",
        ),
    ];
    for (caller, subject) in callers {
        let id = unique("forwarded");
        let forwarded = caller.with("mesh-route", "forward");
        forwarded.call("RegisterPeer", registration(&id)).ok();
        let trail = mesh.mesh(["audit", "list", "--target", &format!("peer/{id}"), "-o", "json"]);
        let trail = trail.ok().unwrap().json().unwrap();
        assert_eq!(trail["items"][0]["actor"], subject, "{trail}");
    }
}

#[test]
fn certificates_of_strangers_and_replaced_keys_are_refused() {
    let binding = r#"[{ spiffe = "spiffe://dev/client/*", scopes = ["mesh.operate"] }]"#;
    let settings = [
        ("MESHKIT_TLS__RELOAD_INTERVAL_MS", "200"),
        ("MESHKIT_AUTH__BINDING", binding),
    ];
    let mesh = Mesh::start(stable_leader_with(&settings)).unwrap();
    strangers_are_refused(&mesh);
    replaced_keys_are_refused(&mesh);
    agreed(&mesh);
    mesh.stop().unwrap();
}
