//! Tests the choice of a protocol version, and the messages of a future release.

use bytes::{BufMut, BytesMut};
use statemachine::codec::{self, Format};
use tokio::io::AsyncWriteExt;

use super::{Line, World, soon};
use crate::RefusalCode;
use crate::env::{BoxStream, Purpose, Target};
use crate::net::frame::{self, Frame, HELLO_BYTES_MAX};
use crate::net::incarnation::IncarnationReport;
use crate::net::message::{Lane, Message};
use crate::testing::{Network, config, endpoint, identity};

/// The number of a message that this release does not know.
const LATER: u32 = 200;

fn uri(node: u64) -> String {
    let own = identity(node);
    own.uri_of(own.node)
}

fn hello(protocol: u32) -> Message {
    Message::Hello {
        protocol,
        mesh: "m1".into(),
        cluster: "c1".into(),
        from: 2,
        to: 1,
        lane: Lane::Control,
    }
}

async fn write_later(to: &mut BoxStream, id: u64) {
    let message = codec::encode(Format::Wire, &(LATER, "a field", 7_u64));
    let mut frame = BytesMut::new();
    frame.put_u32(12 + message.len() as u32);
    frame.put_u64(id);
    frame.put_u32(message.len() as u32);
    frame.put_slice(&message);
    to.write_all(&frame).await.unwrap();
    to.flush().await.unwrap();
}

async fn exchange(stream: &mut BoxStream, frame: Frame) -> Frame {
    frame::write(stream, &frame).await.unwrap();
    stream.flush().await.unwrap();
    frame::read(stream, HELLO_BYTES_MAX).await.unwrap().unwrap()
}

/// Greets node 1 with a range of versions. Returns the connection and the response.
async fn greet(world: &World, lowest: u32, highest: u64) -> (BoxStream, Frame) {
    let target = Target {
        node: None,
        address: endpoint(1).raft,
        purpose: Purpose::Raft,
    };
    let (mut stream, _) = world.network.dialer(Some(&uri(2))).dial(&target).await.unwrap();
    let hello = Frame {
        parts: IncarnationReport::default().to_parts(),
        ..Frame::new(highest, hello(lowest))
    };
    let response = exchange(&mut stream, hello).await;
    (stream, response)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_common_version_is_refused() {
    let world = World::start(1, config()).await;
    for (lowest, highest) in [(1, 0), (1, 2), (4, 9)] {
        let (_, response) = greet(&world, lowest, highest).await;
        let Message::Refused { code, detail } = response.message else {
            panic!("{response:?}");
        };
        assert_eq!(code, RefusalCode::Protocol);
        assert!(detail.contains("this node supports version 3"), "{detail}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn common_version_is_accepted_and_unknown_messages_get_an_error() {
    let world = World::start(1, config()).await;
    // The ranges of release 0.5.0, of this one, and of a future one.
    for (lowest, highest) in [(1, 3), (3, 3), (3, 9)] {
        let (mut stream, welcome) = greet(&world, lowest, highest).await;
        assert_eq!(welcome.message, Message::Welcome { protocol: 3 }, "{highest}");
        assert_eq!(welcome.id, highest, "sent back as it came");
        assert!(IncarnationReport::from_parts(&welcome.parts[..1]).is_ok());
        write_later(&mut stream, 41).await;
        let answer = frame::read(&mut stream, HELLO_BYTES_MAX).await.unwrap().unwrap();
        assert_eq!(answer.id, 41);
        assert_eq!(answer.message, Message::Unsupported { message: LATER });
        // The connection stays open.
        let answer = exchange(&mut stream, Frame::new(42, Message::ReadIndex)).await;
        assert_eq!(answer.id, 42);
        std::assert_matches!(answer.message, Message::Failed { .. }, "{answer:?}");
    }
}

/// Listens as node 2 of a future release, whose first response is unknown to this one.
fn serve(network: &Network) -> tokio::task::JoinHandle<()> {
    let mut listen = network.listen(&endpoint(2).raft, &uri(2));
    tokio::spawn(async move {
        let (mut stream, _) = listen.accept().await.unwrap();
        let hello = frame::read(&mut stream, HELLO_BYTES_MAX).await.unwrap().unwrap();
        let Message::Hello { protocol, .. } = hello.message else {
            panic!("{hello:?}");
        };
        assert_eq!((protocol, hello.id, hello.parts.len()), (3, 3, 1));
        let welcome = Frame {
            id: hello.id,
            message: Message::Welcome { protocol },
            parts: IncarnationReport::default().to_parts(),
        };
        frame::write(&mut stream, &welcome).await.unwrap();
        stream.flush().await.unwrap();
        while let Ok(Some(request)) = frame::read(&mut stream, HELLO_BYTES_MAX).await {
            if request.id == 1 {
                write_later(&mut stream, request.id).await;
                continue;
            }
            let answer = Frame::new(request.id, Message::ReadIndexIs { index: 7 });
            frame::write(&mut stream, &answer).await.unwrap();
            stream.flush().await.unwrap();
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_node_is_dialled() {
    let network = Network::default();
    let _serving = serve(&network);
    let line = Line::new(&network, 1, 2, &endpoint(2), Lane::Control);
    let answer = line.ask(Message::ReadIndex, Vec::new()).await.unwrap();
    assert_eq!(answer, Message::Unsupported { message: LATER });

    let conn = line.0.conn(soon()).await.unwrap();
    let answer = conn.request(Message::ReadIndex, Vec::new(), soon()).await.unwrap();
    assert_eq!(answer, Message::ReadIndexIs { index: 7 });
}
