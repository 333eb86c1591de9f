//! Exit proofs of simulated processes. They use real files and locks, but all live in one real process.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::{Holder, file::Exited};
use crate::{Client, Endpoint, Result};

/// The exit proof of a simulated process.
#[derive(Clone)]
pub struct SimulatedProof(pub(crate) Arc<Holder>);

impl SimulatedProof {
    /// Frees the lock and keeps the file, as the kernel does when a process exits.
    pub fn exit(&self) {
        if let Some(held) = self.0.held.lock().take() {
            held.unlock();
        }
    }

    /// Closes the file's descriptor, as a daemon does with all that it has. Returns false if there is none.
    #[must_use]
    pub fn close_descriptor(&self) -> bool {
        let mut held = self.0.held.lock();
        held.as_mut().and_then(|held| held.lock.0.take()).is_some()
    }
}

/// Reports the processes of a folder that have exited, as a sentinel does. `connect` gets the endpoints in each file.
pub async fn report_exits(folder: PathBuf, connect: impl Fn(Vec<Endpoint>) -> Result<Client>) {
    for exited in Exited::all_in(&folder, "") {
        let endpoints = exited.identity.endpoints.iter().filter_map(|text| text.parse().ok());
        if let Ok(client) = connect(endpoints.collect()) {
            let report = exited.report(&client, Duration::ZERO, Duration::from_secs(20));
            report.await.ok();
        }
    }
}
