//! Passes a WebSocket's frames on, and closes it between two of them.

use std::{future::poll_fn, pin::pin, sync::OnceLock, task::Poll, time::Duration};

use futures::future::try_join;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncWriteExt as _, copy, sink, split},
    time::{sleep, timeout},
};

use super::frames::Frames;

/// The first byte of a close frame (RFC 6455, section 5.5.1).
const CLOSE: u8 = 0x88;
/// The bit of that byte which marks a close, a ping or a pong.
const CONTROL: u8 = 0x08;
/// A close frame with the code 1012, "service restart".
const CLOSE_FOR_CLIENT: [u8; 4] = [CLOSE, 2, 0x03, 0xf4];
/// A close frame with a mask of zero and the code 1001, "going away". Some servers refuse 1012 from a client.
const CLOSE_FOR_SERVER: [u8; 8] = [CLOSE, 0x82, 0, 0, 0, 0, 0x03, 0xe9];
/// The close code 1011.
const INTERNAL_ERROR: [u8; 2] = [0x03, 0xf3];
/// The time that a client has to finish a frame, to read the last ones, and to close.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Connects two upgraded connections until the server has closed its side.
///
/// Once the client leaves, the server has `grace` for its last replies. Once `cut` resolves, it has the time that this returns.
/// `on_message` is told whether the client has sent the message. Returns true if the server has closed with an error.
pub(crate) async fn tunnel(
    client: OnUpgrade,
    server: OnUpgrade,
    on_message: impl Fn(bool),
    cut: impl Future<Output = Duration>,
    grace: Duration,
) -> bool {
    let mut cut = pin!(cut);
    let upgraded = tokio::select! {
        upgraded = try_join(client, server) => upgraded,
        _ = &mut cut => return false,
    };
    let Ok((client, server)) = upgraded else { return false };
    let [(mut from_client, mut to_client), (mut from_server, mut to_server)] =
        [client, server].map(TokioIo::new).map(split);
    // All that reads it is polled after the branch that sets it.
    let grace_of_cut = OnceLock::new();
    let is_cut = || grace_of_cut.get().is_some();
    let (mut up, mut down, mut has_closed) = (Frames::default(), Frames::default(), false);
    let mut has_failed = false;
    let count = |first: u8, is_from_client| {
        if first & CONTROL == 0 {
            on_message(is_from_client);
        }
    };
    let upward = async {
        let pass = async {
            let passes = |start: &[u8]| {
                count(start[0], true);
                !is_cut()
            };
            poll_fn(|cx| match up.poll_copy(cx, &mut from_client, &mut to_server, passes) {
                Poll::Pending if is_cut() && up.is_between_frames() => Poll::Ready(Ok(())),
                copied => copied,
            })
            .await?;
            to_server.write_all(&CLOSE_FOR_SERVER).await
        };
        tokio::select! {
            biased;
            () = async { grace_of_cut.set(cut.await).ok(); sleep(CLOSE_WITHIN).await } => {}
            _ = pass => {}
        }
        timeout(CLOSE_WITHIN, to_server.shutdown()).await.ok();
        sleep(*grace_of_cut.get().unwrap_or(&grace)).await;
    };
    let downward = async {
        let mut stall = None;
        poll_fn(|cx| {
            let copied = down.poll_copy(cx, &mut from_server, &mut to_client, |start| {
                let first = start[0];
                count(first, false);
                has_failed |= first == CLOSE && start.get(2..4) == Some(&INTERNAL_ERROR);
                has_closed |= first == CLOSE && !is_cut();
                first != CLOSE || !is_cut()
            });
            // The whole shard waits for a cut stream, so a client that reads too little is left behind.
            if copied.is_pending() && is_cut() && down.is_blocked() {
                return stall
                    .get_or_insert_with(|| Box::pin(sleep(CLOSE_WITHIN)))
                    .as_mut()
                    .poll(cx);
            }
            stall = None;
            copied.map(drop)
        })
        .await;
        copy(&mut from_server, &mut sink()).await
    };
    tokio::select! {
        biased;
        () = upward => {}
        _ = downward => {}
    }
    let sends_close = is_cut() && down.is_between_frames() && !has_closed;
    tokio::spawn(timeout(CLOSE_WITHIN, async move {
        if sends_close {
            to_client.write_all(&CLOSE_FOR_CLIENT).await?;
        }
        to_client.shutdown().await?;
        // Unread data would reset the connection, and the client could miss the last frames.
        copy(&mut from_client, &mut sink()).await
    }));
    has_failed
}
