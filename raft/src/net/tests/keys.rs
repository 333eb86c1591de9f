//! Tests that certificates with replaced keys are rejected.

use statemachine::cluster::{Command, MemberKey};
use statemachine::{Hash, NodeId, Stamp};

use super::senders::{NODE_2, hello, say};
use super::{World, soon};
use crate::RefusalCode;
use crate::env::PeerIdentity;
use crate::net::NetError;
use crate::net::message::{Lane, Message};
use crate::testing::config;

fn key(key: u8, issued_s: u64) -> MemberKey {
    MemberKey {
        key: Hash([key; 32]),
        issued_s,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_key_is_refused_on_new_and_open_connections() {
    let world = World::start(1, config()).await;
    let node = &world.nodes[&1];
    let shows = |key| {
        world.network.set_identity(PeerIdentity {
            key: Some(key),
            ..PeerIdentity::without_certificate(NODE_2)
        });
    };
    let asks = async |line: &super::Line| line.ask(Message::ReadIndex, Vec::new()).await;
    let is_let_in = |answer| matches!(answer, Err(NetError::Remote(_)));
    shows(key(1, 100));
    let open = world.speak(2, 1, Lane::Control);
    assert!(is_let_in(asks(&open).await), "no member, but let in");

    let record = Command::RecordKey {
        stamp: Stamp::default(),
        node: NodeId(2),
        key: key(2, 200),
    };
    node.propose_cluster(record, soon()).await.unwrap();
    std::assert_matches!(asks(&open).await, Err(NetError::Lost(_)), "cut");
    match asks(&world.speak(2, 1, Lane::Control)).await {
        Err(NetError::Refused { code, .. }) => assert_eq!(code, RefusalCode::OldKey),
        other => panic!("{other:?}"),
    }
    match say(&world.network, Some(NODE_2), hello("m1", "c1", 2, 1)).await {
        Some(Message::Refused { code, detail }) => {
            assert!(
                code == RefusalCode::OldKey && detail.contains("was replaced"),
                "{detail}"
            );
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(node.refusals().get(RefusalCode::OldKey), 2);
    for good in [key(2, 150), key(3, 201)] {
        shows(good);
        assert!(is_let_in(asks(&world.speak(2, 1, Lane::Control)).await), "{good:?}");
    }
}
