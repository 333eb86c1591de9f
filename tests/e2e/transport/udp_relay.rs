//! A network path on which only HTTP/3 works.

use std::{
    collections::HashMap,
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use harness::{api::wire::runtime, free_addresses};
use tokio::{net::UdpSocket, task::JoinHandle};

/// A relay to a node that passes UDP, but not TCP.
pub struct UdpOnly {
    pub address: SocketAddr,
    /// If set, the relay drops the node's datagrams.
    pub deaf: Arc<AtomicBool>,
    passing: JoinHandle<()>,
}

impl UdpOnly {
    pub fn to(node: SocketAddr) -> Self {
        let deaf = Arc::new(AtomicBool::new(false));
        let (address, passing) = runtime().block_on(async {
            // An ephemeral UDP port could have the number of another test's TCP listener.
            let [reserved, _] = free_addresses().unwrap();
            let front = Arc::new(UdpSocket::bind(reserved).await.unwrap());
            let address = front.local_addr().unwrap();
            (address, tokio::spawn(pass(front, node, deaf.clone())))
        });
        assert!(TcpStream::connect(address).is_err(), "TCP goes there too");
        Self { address, deaf, passing }
    }
}

impl Drop for UdpOnly {
    fn drop(&mut self) {
        self.passing.abort();
    }
}

async fn pass(front: Arc<UdpSocket>, node: SocketAddr, deaf: Arc<AtomicBool>) {
    let mut ways: HashMap<SocketAddr, (Arc<UdpSocket>, tokio_util::task::AbortOnDropHandle<()>)> = HashMap::new();
    let mut buffer = vec![0; 65_536];
    while let Ok((length, client)) = front.recv_from(&mut buffer).await {
        let known = ways.get(&client).map(|(back, _)| Arc::clone(back));
        let back = if let Some(back) = known {
            back
        } else {
            let back = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
            back.connect(node).await.unwrap();
            let answers = tokio::spawn(pass_back(back.clone(), front.clone(), client, deaf.clone()));
            let answers = tokio_util::task::AbortOnDropHandle::new(answers);
            ways.insert(client, (Arc::clone(&back), answers));
            back
        };
        let _ = back.send(&buffer[..length]).await;
    }
}

async fn pass_back(back: Arc<UdpSocket>, front: Arc<UdpSocket>, client: SocketAddr, deaf: Arc<AtomicBool>) {
    let mut buffer = vec![0; 65_536];
    while let Ok(length) = back.recv(&mut buffer).await {
        if !deaf.load(Ordering::Relaxed) {
            let _ = front.send_to(&buffer[..length], client).await;
        }
    }
}
