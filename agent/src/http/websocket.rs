//! Passes a WebSocket's frames on, and closes it between two of them.

use std::{io, pin::pin, time::Duration};

use futures::{FutureExt as _, future::try_join};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    time::timeout,
};

/// A close frame with the code 1012, "service restart" (RFC 6455, section 5.5.1).
const CLOSE: [u8; 4] = [0x88, 2, 0x03, 0xf4];
/// The time for the frame in progress and the close frame.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Connects two upgraded connections until the server ends, or `cut` resolves.
pub(crate) async fn tunnel(client: OnUpgrade, server: OnUpgrade, cut: impl Future<Output = ()>) {
    let mut cut = pin!(cut);
    let upgraded = tokio::select! {
        upgraded = try_join(client, server) => upgraded,
        () = &mut cut => return,
    };
    let Ok((client, server)) = upgraded else { return };
    let (mut from_client, mut to_client) = tokio::io::split(TokioIo::new(client));
    let (from_server, mut to_server) = tokio::io::split(TokioIo::new(server));
    let (close, is_closing) = tokio::sync::oneshot::channel::<()>();
    let mut downward = pin!(pass_frames(from_server, &mut to_client, is_closing.map(drop)));
    tokio::select! {
        _ = &mut downward => return,
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
        () = cut => {}
    }
    drop(close);
    timeout(CLOSE_WITHIN, downward).await.ok();
}

async fn pass_frames(
    from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
    close: impl Future<Output = ()>,
) -> io::Result<()> {
    let (mut from, mut close) = (BufReader::new(from), pin!(close));
    loop {
        tokio::select! {
            biased;
            () = &mut close => break,
            filled = from.fill_buf() => if filled?.is_empty() { return to.shutdown().await },
        }
        let mut header = vec![from.read_u8().await?, from.read_u8().await?];
        let mut length = u64::from(header[1] & 0x7f);
        let length_bytes = match length {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        if length_bytes > 0 {
            header.resize(2 + length_bytes, 0);
            from.read_exact(&mut header[2..]).await?;
            length = header[2..]
                .iter()
                .fold(0, |length, byte| length << 8 | u64::from(*byte));
        }
        // A server's frames have no mask.
        tokio::io::copy(&mut header.as_slice().chain((&mut from).take(length)), to).await?;
    }
    to.write_all(&CLOSE).await?;
    to.shutdown().await
}
