//! Passes a WebSocket's frames on, and closes it between two of them.

use std::{io, pin::pin, time::Duration};

use futures::future::try_join;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{
        AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, copy_buf,
        sink,
    },
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// The first byte of a close frame (RFC 6455, section 5.5.1).
const CLOSE: u8 = 0x88;
/// The bit of that byte which marks a close, a ping or a pong.
const CONTROL: u8 = 0x08;
/// A close frame with the code 1012, "service restart".
const CLOSE_FOR_CLIENT: [u8; 4] = [CLOSE, 2, 0x03, 0xf4];
/// A close frame with a mask of zero and the code 1001, "going away". Some servers refuse 1012 from a client.
const CLOSE_FOR_SERVER: [u8; 8] = [CLOSE, 0x82, 0, 0, 0, 0, 0x03, 0xe9];
/// The time that a client has to finish a frame, and to close.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Connects two upgraded connections until the server has closed its side.
///
/// Once `cut` resolves or the client leaves, the server gets no more messages, and has `grace` for its last replies.
pub(crate) async fn tunnel(
    client: OnUpgrade,
    server: OnUpgrade,
    on_message: impl Fn(),
    cut: impl Future<Output = ()>,
    grace: Duration,
) {
    let mut cut = pin!(cut);
    let upgraded = tokio::select! {
        upgraded = try_join(client, server) => upgraded,
        () = &mut cut => return,
    };
    let Ok((client, server)) = upgraded else { return };
    let [(mut from_client, mut to_client), (mut from_server, mut to_server)] = [client, server].map(|connection| {
        let (from, to) = tokio::io::split(TokioIo::new(connection));
        (BufReader::new(from), to)
    });
    let (closing, mut may_close) = (CancellationToken::new(), true);
    let upward = async {
        let pass = async {
            while let Some(next) = closing.run_until_cancelled(peek(&mut from_client)).await {
                if next? & CONTROL == 0 {
                    on_message();
                }
                pass_frame(&mut from_client, &mut to_server).await?;
            }
            to_server.write_all(&CLOSE_FOR_SERVER).await
        };
        tokio::select! {
            _ = pass => {}
            () = async { cut.await; closing.cancel(); sleep(CLOSE_WITHIN).await } => {}
        }
        timeout(CLOSE_WITHIN, to_server.shutdown()).await.ok();
        sleep(grace).await;
    };
    let downward = async {
        while let Ok(first) = peek(&mut from_server).await
            && !(first == CLOSE && closing.is_cancelled())
        {
            may_close = false;
            if pass_frame(&mut from_server, &mut to_client).await.is_err() {
                break;
            }
            may_close = first != CLOSE;
        }
        copy_buf(&mut from_server, &mut sink()).await
    };
    tokio::select! {
        () = upward => {}
        _ = downward => {}
    }
    tokio::spawn(timeout(CLOSE_WITHIN, async move {
        if may_close && closing.is_cancelled() {
            to_client.write_all(&CLOSE_FOR_CLIENT).await?;
        }
        to_client.shutdown().await?;
        // Unread data would reset the connection, and the client could miss the last frames.
        copy_buf(&mut from_client, &mut sink()).await
    }));
}

/// Waits for the first byte of the next frame, without taking it.
async fn peek(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<u8> {
    let first = from.fill_buf().await?.first().copied();
    first.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

async fn pass_frame(from: &mut (impl AsyncBufRead + Unpin), to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut start = vec![from.read_u8().await?, from.read_u8().await?];
    let mut length = u64::from(start[1] & 0x7f);
    if length >= 126 {
        start.resize(if length == 126 { 4 } else { 10 }, 0);
        from.read_exact(&mut start[2..]).await?;
        length = start[2..].iter().fold(0, |length, byte| length << 8 | u64::from(*byte));
    }
    let mask_bytes = if start[1] & 0x80 == 0 { 0 } else { 4 };
    let mut rest = from.take(length.saturating_add(mask_bytes));
    // A short frame takes one write.
    let buffered = rest.fill_buf().await?;
    let taken = buffered.len();
    start.extend_from_slice(buffered);
    rest.consume(taken);
    to.write_all(&start).await?;
    copy_buf(&mut rest, to).await?;
    (rest.limit() == 0)
        .then_some(())
        .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
