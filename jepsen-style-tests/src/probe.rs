//! A register that a nemesis uses at chosen moments and nodes.
//!
//! During a fault, the workload's clients mostly wait for the old leader. A probe writes at the new leader, and then
//! reads at the old one. Its operations are part of the history, so the same checkers judge them.

use std::time::Duration;

use api_client::{
    CallOptions, Client,
    methods::{GetPeer, PatchPeer},
};
use proto::v1::GetPeerRequest;
use tokio::task::JoinHandle;

use crate::{
    Error, Result,
    history::{Call, End},
    keys,
    workload::Setup,
};

/// The number of a probe in the history. It is above those of the clients.
const PROCESS: u32 = 100;

/// Timeout of one operation. A read must outlast the end of the fault.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// One register, with open connections to all nodes.
pub struct Probe {
    setup: Setup,
    client: Client,
    key: String,
}

impl Probe {
    /// Creates the register, and reads it at every node.
    ///
    /// # Errors
    /// The register cannot be created within `within`.
    pub fn create(setup: &Setup, within: Duration) -> Result<Self> {
        let key = format!("{}probe-{}", keys::PREFIX, setup.recorder.next_value());
        let client = setup.runtime.block_on(async {
            let client = setup.cluster.client_at(1)?;
            let created = tokio::time::timeout(within, keys::create(&client, &key)).await;
            created.map_err(|_| Error::timeout("a new register", within))?;
            Ok::<_, Error>(client)
        })?;
        let probe = Self {
            setup: setup.clone(),
            client,
            key,
        };
        for (node, _) in setup.cluster.nodes() {
            probe.wait(probe.start_read(*node));
        }
        Ok(probe)
    }

    /// Writes at one node. Returns the revision if the write is acknowledged.
    pub fn write(&self, node: u64) -> Option<u64> {
        match self.wait(self.start_write(node))? {
            End::Ok { changed, .. } => Some(changed),
            End::Fail { .. } | End::Info { .. } => None,
        }
    }

    /// Starts a write at one node. Pass the result to [`Probe::wait`].
    pub fn start_write(&self, node: u64) -> JoinHandle<End> {
        let to = self.setup.recorder.next_value();
        self.start(node, Call::Write { to })
    }

    /// Starts a read at one node. Pass the result to [`Probe::wait`].
    pub fn start_read(&self, node: u64) -> JoinHandle<End> {
        self.start(node, Call::Read)
    }

    fn start(&self, node: u64, call: Call) -> JoinHandle<End> {
        let (recorder, client) = (self.setup.recorder.clone(), self.client.clone());
        let (id, options) = (self.key.clone(), self.options(node));
        let op = recorder.invoke(PROCESS, node, &id, call);
        self.setup.runtime.spawn(async move {
            let end = keys::outcome(&match call.written_value() {
                Some(to) => {
                    client
                        .call::<PatchPeer>(keys::patch(&id, to, String::new()), options)
                        .await
                }
                None => client.call::<GetPeer>(GetPeerRequest { id }, options).await,
            });
            recorder.end(op, end.clone());
            end
        })
    }

    /// Waits until an operation has ended. Returns `None` if it panicked, and so stays open in the history.
    pub fn wait(&self, operation: JoinHandle<End>) -> Option<End> {
        self.setup.runtime.block_on(operation).ok()
    }

    fn options(&self, node: u64) -> CallOptions {
        CallOptions {
            timeout: Some(CALL_TIMEOUT),
            only: self.setup.cluster.endpoint(node).cloned(),
            once: true,
            ..CallOptions::default()
        }
    }
}
