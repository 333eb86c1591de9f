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
        let recorder = &self.setup.recorder;
        let to = recorder.next_value();
        let op = recorder.invoke(PROCESS, node, &self.key, Call::Write { to });
        let request = keys::patch(&self.key, to, String::new());
        let call = self.client.call::<PatchPeer>(request, self.options(node));
        let end = keys::outcome(&self.setup.runtime.block_on(call));
        recorder.end(op, end.clone());
        match end {
            End::Ok { changed, .. } => Some(changed),
            End::Fail { .. } | End::Info { .. } => None,
        }
    }

    /// Starts a read at one node. Pass the result to [`Probe::wait`].
    pub fn start_read(&self, node: u64) -> JoinHandle<()> {
        let (recorder, client) = (self.setup.recorder.clone(), self.client.clone());
        let (request, options) = (GetPeerRequest { id: self.key.clone() }, self.options(node));
        let op = recorder.invoke(PROCESS, node, &self.key, Call::Read);
        self.setup.runtime.spawn(async move {
            let response = client.call::<GetPeer>(request, options).await;
            recorder.end(op, keys::outcome(&response));
        })
    }

    /// Waits until a read has ended.
    pub fn wait(&self, read: JoinHandle<()>) {
        // After a panic, the operation stays open in the history.
        let _ = self.setup.runtime.block_on(read);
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
