//! Exit proofs of simulated processes. They use real files and locks, but all live in one real process.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::{Holder, file::Exited};
use crate::Client;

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

/// Reports the processes of a folder that have exited, as a sentinel does.
pub async fn report_exits(folder: PathBuf, client: Client) {
    for exited in Exited::all_in(&folder, "") {
        exited
            .report(&client, Duration::ZERO, Duration::from_secs(20))
            .await
            .ok();
    }
}
