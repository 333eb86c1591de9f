//! Both ends of a WebSocket that echoes text messages of one size.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::http::Connection;

const PAYLOAD: [u8; 100] = [b'x'; 100];
const SERVER_HEAD: [u8; 2] = [0x81, PAYLOAD.len() as u8];
/// The mask is zero. No proxy unmasks a message, so that saves them no work.
const CLIENT_HEAD: [u8; 6] = [0x81, 0x80 | PAYLOAD.len() as u8, 0, 0, 0, 0];
/// The handshake has the key of RFC 6455, section 1.3.
const REQUEST_HEADERS: &str = "Host: bench\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
const RESPONSE: &str = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
    Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";

/// The client's end.
pub(super) struct WebSocket {
    stream: TcpStream,
    frame: Vec<u8>,
}

impl WebSocket {
    pub fn open(port: u16, key: usize) -> io::Result<Self> {
        let mut connection = Connection::open(port)?;
        connection.write(&format!("GET /socket/room-{key} HTTP/1.1\r\n{REQUEST_HEADERS}"))?;
        match connection.read_head()?.subject.as_str() {
            "101" => Ok(Self {
                stream: connection.into_stream(),
                frame: [&CLIENT_HEAD[..], &PAYLOAD[..]].concat(),
            }),
            status => Err(io::Error::other(format!("cannot open a WebSocket: status {status}"))),
        }
    }

    /// Sends a message, and waits for its echo.
    pub fn echo(&mut self) -> io::Result<()> {
        let mut echo = [0; SERVER_HEAD.len() + PAYLOAD.len()];
        self.stream.write_all(&self.frame)?;
        self.stream.read_exact(&mut echo)?;
        let is_intact = echo.starts_with(&SERVER_HEAD) && echo.ends_with(&PAYLOAD);
        is_intact
            .then_some(())
            .ok_or_else(|| io::Error::other("an echo differs from its message"))
    }
}

/// Accepts a handshake whose request has been read, and echoes until the connection ends.
pub(super) async fn serve(mut stream: tokio::net::TcpStream) -> io::Result<()> {
    stream.write_all(RESPONSE.as_bytes()).await?;
    let mut frame = [0; CLIENT_HEAD.len() + PAYLOAD.len()];
    loop {
        stream.read_exact(&mut frame).await?;
        let echo = &mut frame[CLIENT_HEAD.len() - SERVER_HEAD.len()..];
        echo[..SERVER_HEAD.len()].copy_from_slice(&SERVER_HEAD);
        stream.write_all(echo).await?;
    }
}
