#![allow(clippy::unwrap_used, reason = "tests")]

use std::io;

use futures::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    time::Instant,
};

use super::*;
use crate::world::clock::set_stepped_time;

const THERE: (u8, u8) = (1, 2);
const BACK: (u8, u8) = (2, 1);

type Stream = ImpairedStream<DuplexStream>;

/// Returns the ends of hosts 1 and 2.
fn connect(impairments: &Impairments<u8>) -> (Stream, Stream) {
    let (one, two) = duplex(64);
    (impairments.wrap(BACK, one), impairments.wrap(THERE, two))
}

/// Returns the bytes that can be read without waiting.
fn readable(stream: &mut Stream) -> Vec<u8> {
    std::iter::from_fn(|| stream.read_u8().now_or_never()?.ok()).collect()
}

#[tokio::test]
async fn hold_affects_one_direction_and_releases_older_messages_first() {
    let impairments = Impairments::default();
    let (mut one, mut two) = connect(&impairments);
    impairments.apply(THERE, Action::Hold(Duration::ZERO));
    for second in 1..=3 {
        set_stepped_time(Duration::from_secs(second.into()));
        one.write_u8(second).await.unwrap();
        two.write_u8(second).await.unwrap();
        assert_eq!((readable(&mut one), readable(&mut two)), (vec![second], vec![]));
    }
    drop(one);
    assert_eq!(
        impairments.effects(),
        Effects::default(),
        "nothing has arrived late yet"
    );
    impairments.apply(THERE, Action::Hold(Duration::from_secs(2)));
    assert_eq!(readable(&mut two), [1, 2]);
    let rest = tokio::spawn(async move {
        let mut rest = Vec::new();
        two.read_to_end(&mut rest).await.map(|_| rest)
    });
    tokio::task::yield_now().await;
    assert!(!rest.is_finished(), "the end of the stream is held too");
    impairments.heal_all();
    assert_eq!(rest.await.unwrap().unwrap(), [3]);
    assert_eq!(impairments.effects().late, 3);
}

#[tokio::test(start_paused = true)]
async fn lost_message_is_retransmitted_and_later_ones_wait_for_it() {
    let impairments = Impairments::default();
    let (mut one, mut two) = connect(&impairments);
    let began = Instant::now();
    impairments.apply(THERE, Action::Lose(100, 0));
    one.write_u8(1).await.unwrap();
    assert!(readable(&mut two).is_empty());
    impairments.apply(THERE, Action::Heal);
    one.write_u8(2).await.unwrap();
    assert_eq!(two.read_u16().await.unwrap(), 0x0102);
    assert_eq!(began.elapsed(), Duration::from_millis(200 + 400 + 800));
    assert_eq!(impairments.effects().lost, 1);
}

#[tokio::test]
async fn reset_drops_unread_messages_and_spares_later_connections() {
    let impairments = Impairments::default();
    let (mut one, mut two) = connect(&impairments);
    one.write_u8(1).await.unwrap();
    impairments.apply(THERE, Action::Reset);
    assert_eq!(two.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(
        two.write_u8(1).await.unwrap_err().kind(),
        io::ErrorKind::ConnectionReset
    );
    assert_eq!(impairments.effects().reset, 1);
    let (mut one, mut two) = connect(&impairments);
    one.write_u8(2).await.unwrap();
    assert_eq!(readable(&mut two), [2]);
}
