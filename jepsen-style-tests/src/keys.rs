//! The registers. Each is the label `v` of a peer that is registered on demand.
//!
//! Each register takes a bounded number of operations and is then replaced. This keeps the linearizability search
//! feasible, however long the run.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use api_client::Client;
use parking_lot::Mutex;
use proto::v1::RegisterPeerRequest;
use tokio::sync::{Mutex as AsyncMutex, mpsc};

use crate::{history::INITIAL, register};

/// Number of operations per register. It is below the search's limit.
const OPERATIONS_PER_KEY: u32 = 150;
const _: () = assert!((OPERATIONS_PER_KEY as usize) < register::OPERATIONS_MAX);

/// Number of registers created in advance.
const SPARE_KEYS: usize = 8;

/// Timeout for a new register. It allows for the cluster's recovery from a fault.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The label that holds a register's value.
pub const LABEL: &str = "v";

/// One register.
#[derive(Debug)]
pub struct Key {
    /// The peer's id.
    pub id: String,
    remaining: AtomicU32,
}

impl Key {
    fn take(&self) -> bool {
        self.remaining
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
            .is_ok()
    }
}

/// The registers in use.
#[derive(Debug)]
pub struct Keys {
    active: Mutex<Vec<Arc<Key>>>,
    fresh: AsyncMutex<mpsc::Receiver<Arc<Key>>>,
    values: AtomicU64,
}

impl Keys {
    /// Creates `width` registers for concurrent use, and replaces them as clients use them up, until this is dropped.
    ///
    /// Returns `None` if the first registers cannot be created in time.
    pub async fn start(client: Client, width: usize) -> Option<Self> {
        let (send, mut fresh) = mpsc::channel(SPARE_KEYS);
        tokio::spawn(create_registers(client, send));
        let mut active = Vec::new();
        for _ in 0..width {
            active.push(tokio::time::timeout(CREATE_TIMEOUT, fresh.recv()).await.ok()??);
        }
        Some(Self {
            active: Mutex::new(active),
            fresh: AsyncMutex::new(fresh),
            values: AtomicU64::new(INITIAL + 1),
        })
    }

    /// Returns a register for one operation; `choice` selects among those in use. Returns `None` if no replacement
    /// arrives in time.
    pub async fn take(&self, choice: usize) -> Option<Arc<Key>> {
        loop {
            let (slot, key) = {
                let active = self.active.lock();
                let slot = choice % active.len();
                (slot, Arc::clone(&active[slot]))
            };
            if key.take() {
                return Some(key);
            }
            let mut fresh = self.fresh.lock().await;
            // Another client may have replaced it meanwhile.
            if Arc::ptr_eq(&self.active.lock()[slot], &key) {
                let key = tokio::time::timeout(CREATE_TIMEOUT, fresh.recv()).await.ok()??;
                self.active.lock()[slot] = key;
            }
        }
    }

    /// Returns a value that has never been written.
    pub fn next_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }
}

/// Registers peers until the receiver is dropped.
async fn create_registers(client: Client, send: mpsc::Sender<Arc<Key>>) {
    for number in 0_u64.. {
        let id = format!("r-{number}");
        let request = RegisterPeerRequest {
            id: id.clone(),
            endpoints: vec!["127.0.0.1:1".to_owned()],
            labels: [(LABEL.to_owned(), INITIAL.to_string())].into(),
            reason: "a register".to_owned(),
            ..Default::default()
        };
        while let Err(error) = client.register_peer(request.clone()).await {
            if error.code() == "already_exists" {
                break;
            }
            if send.is_closed() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if send
            .send(Arc::new(Key {
                id,
                remaining: AtomicU32::new(OPERATIONS_PER_KEY),
            }))
            .await
            .is_err()
        {
            return;
        }
    }
}
