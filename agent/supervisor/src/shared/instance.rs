//! The service's instance as the subject of a process. An agent has only one.

use std::{
    fs::File,
    sync::atomic::{AtomicU8, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    driver::{Checks, Job, Listening, Role},
    machine::{Failure, FailureKind, RunId},
};

/// The state of the service, across its processes.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum State {
    Starting,
    Ready,
    /// A restart has failed, for this reason.
    Failed(String),
    /// It gets no further process.
    Stopped,
}

pub(super) struct Instance {
    address: String,
    pub state: watch::Sender<State>,
    /// The exit proof for later processes. It cannot be reported while this is open.
    pub proof: Mutex<Option<File>>,
    last_exit_code: AtomicU8,
}

impl Instance {
    pub fn new(address: String) -> Self {
        Self {
            address,
            state: watch::Sender::new(State::Starting),
            proof: Mutex::default(),
            last_exit_code: AtomicU8::new(0),
        }
    }

    pub fn last_exit_code(&self) -> u8 {
        self.last_exit_code.load(Ordering::Relaxed)
    }
}

impl Role for Instance {
    type Subject = ();

    /// A sick service hands its shards over before it stops.
    const CHECKS: Checks = Checks::Never;

    async fn prepare(&self, (): &(), _: RunId) -> Result<Job, Failure> {
        if *self.state.borrow() == State::Stopped {
            return Err(Failure::new(FailureKind::Other, "the agent is stopping"));
        }

        let proof = self.proof.lock().as_ref().map(File::try_clone).transpose();
        Ok(Job {
            listening: Listening::At(self.address.clone()),
            proof: proof.map_err(|error| Failure::new(FailureKind::Other, format!("cannot start it: {error}")))?,
            ..Job::default()
        })
    }

    fn is_served(&self, (): &()) -> bool {
        true
    }

    fn on_exit(&self, (): &(), code: Option<u8>) {
        if let Some(code) = code {
            self.last_exit_code.store(code, Ordering::Relaxed);
        }
    }
}
