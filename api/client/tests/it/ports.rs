//! Ports for the scripted nodes. A port that a test closes stays closed, because no other socket is given its number.
//!
//! Binding port 0 would not do: the kernel may hand out a port again as soon as it is closed.

use std::{
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::net::TcpListener;

/// Above the ephemeral range, from which clients take their own ports. The nodes of end-to-end tests stay below it.
const PORT_RANGE: Range<u64> = 61_000..65_536;
/// Maximum number of attempts to find a free port.
const ATTEMPTS: u32 = 1_000;

/// The position of the next port. It starts at random, so that concurrent test processes use different ports.
static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(RandomState::new().hash_one(()) >> 1));

/// Binds the next free port for both TCP and UDP.
pub async fn port() -> (TcpListener, UdpSocket) {
    for _ in 0..ATTEMPTS {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed) % (PORT_RANGE.end - PORT_RANGE.start);
        let number = u16::try_from(PORT_RANGE.start + offset).expect("a port number");
        let address = (Ipv4Addr::LOCALHOST, number);
        if let Ok(tcp) = TcpListener::bind(address).await
            && let Ok(udp) = UdpSocket::bind(address)
        {
            udp.set_nonblocking(true).expect("a socket");
            return (tcp, udp);
        }
    }
    panic!("no port is free for both TCP and UDP");
}

/// Listens on the next free port, for TCP only.
pub async fn listen() -> TcpListener {
    port().await.0
}
