//! An SDK client that keeps registering peers, and records what was acknowledged.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use api_client::Client;
use harness::{
    SOON,
    api::{records::unique, wire::runtime},
    wait_until,
};
use proto::v1::RegisterPeerRequest;
use tokio::task::JoinSet;

const WRITES_MAX: usize = 5_000;
const PACE: Duration = Duration::from_millis(100);

/// An acknowledged registration.
#[derive(Clone, Debug)]
pub struct Write {
    pub peer: String,
    pub sent: Instant,
}

#[derive(Default)]
struct Log {
    acknowledged: Vec<Write>,
    errors: Vec<String>,
}

/// Writes until it is dropped.
pub struct Writer {
    log: Arc<Mutex<Log>>,
    _task: JoinSet<()>,
}

impl Writer {
    pub fn start(client: Client) -> Self {
        let log = Arc::<Mutex<Log>>::default();
        let mut task = JoinSet::new();
        task.spawn_on(write(client, log.clone()), runtime().handle());
        let writer = Self { log, _task: task };
        writer.wait_for_writes();
        writer
    }

    /// Waits until three more writes are acknowledged.
    #[track_caller]
    pub fn wait_for_writes(&self) {
        let wanted = self.acknowledged().len() + 3;
        let written = wait_until(2 * SOON, "more writes", || self.acknowledged().len() >= wanted);
        assert!(written.is_ok(), "no write is acknowledged: {:?}", self.errors());
    }

    pub fn acknowledged(&self) -> Vec<Write> {
        self.log.lock().unwrap().acknowledged.clone()
    }

    pub fn errors(&self) -> Vec<String> {
        self.log.lock().unwrap().errors.clone()
    }
}

async fn write(client: Client, log: Arc<Mutex<Log>>) {
    for _ in 0..WRITES_MAX {
        let (peer, sent) = (unique("written"), Instant::now());
        let request = RegisterPeerRequest {
            id: peer.clone(),
            endpoints: vec!["127.0.0.1:1".to_owned()],
            ..RegisterPeerRequest::default()
        };
        match client.register_peer(request).await {
            Ok(_) => log.lock().unwrap().acknowledged.push(Write { peer, sent }),
            Err(error) => log.lock().unwrap().errors.push(error.to_string()),
        }
        tokio::time::sleep(PACE).await;
    }
}
