//! A way to a node on which UDP is blocked.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream, UdpSocket},
};

use api_client::context::{Environment, Flags};
use harness::{Mesh, api::clients::address};

/// A relay to a node that passes TCP, and drops UDP on the same port.
pub struct TcpOnly {
    pub at: String,
    udp: UdpSocket,
}

impl TcpOnly {
    pub fn to(mesh: &Mesh, node: u64) -> Self {
        let to = address(mesh, node);
        let (front, udp) = (0..100)
            .find_map(|_| {
                let front = TcpListener::bind("127.0.0.1:0").unwrap();
                let udp = UdpSocket::bind(front.local_addr().unwrap()).ok()?;
                Some((front, udp))
            })
            .expect("a port for both");
        udp.set_nonblocking(true).unwrap();
        let at = format!("https://{}", front.local_addr().unwrap());
        // Lives as long as the test process.
        std::thread::spawn(move || {
            while let Ok((client, _)) = front.accept() {
                let node = TcpStream::connect(to).unwrap();
                for (mut from, mut into) in [(client.try_clone().unwrap(), node.try_clone().unwrap()), (node, client)] {
                    std::thread::spawn(move || {
                        let mut buffer = [0; 16_384];
                        while let Ok(length @ 1..) = from.read(&mut buffer) {
                            if into.write_all(&buffer[..length]).is_err() {
                                break;
                            }
                        }
                        let _ = into.shutdown(Shutdown::Write);
                    });
                }
            }
        });
        Self { at, udp }
    }

    /// Returns the number of source ports that have sent UDP so far.
    pub fn tries(&self) -> usize {
        let mut seen = std::collections::BTreeSet::new();
        let mut buffer = [0; 2_048];
        while let Ok((_, from)) = self.udp.recv_from(&mut buffer) {
            seen.insert(from);
        }
        seen.len()
    }

    /// Returns an SDK client for admin that uses this relay.
    pub fn client(&self, mesh: &Mesh) -> api_client::Client {
        let flags = Flags {
            context: Some(mesh.context("admin")),
            endpoints: Some(self.at.clone()),
            ..Flags::default()
        };
        let context = api_client::Context::load(&flags, &Environment::default()).unwrap();
        api_client::Client::new(&context).unwrap()
    }
}
