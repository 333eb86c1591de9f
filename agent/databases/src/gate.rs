//! Lets the service's output pass once the commits before it are stored. It is rule 6 of a [run](crate::run).
//!
//! Syncs are numbered. Output gets a *ticket* for the first sync that begins after its arrival, so one sync serves all
//! output that has waited for it. Output needs no sync if the databases have not changed since the last one began.

use std::{sync::Arc, time::Duration};

use api_client::Result;
use parking_lot::Mutex;
use statemachine_rules::is_planted;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use crate::{
    errors::{claim_ended, unavailable},
    run::Claim,
};

/// Changes with each commit to any of a key's databases.
pub(crate) type Stamp = Vec<u8>;
/// Reads the present stamp. Returns `None` if there is no telling.
pub(crate) type ReadStamp = Arc<dyn Fn() -> Option<Stamp> + Send + Sync>;

/// The barrier between one run of a key's process and its clients.
#[derive(Clone)]
pub struct Gate(Arc<Shared>);

struct Shared {
    claim: Claim,
    read_stamp: ReadStamp,
    /// The longest time for which output waits.
    patience: Duration,
    syncs_begun: Mutex<u64>,
    is_sync_wanted: Notify,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The number of the last sync that has succeeded, and the stamp at its beginning.
    stored_sync: u64,
    stored_stamp: Option<Stamp>,
    /// The cause of the last sync's failure.
    failure: Option<String>,
    is_closed: bool,
}

/// The sync that some output waits for.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    pub sync: u64,
    deadline: Instant,
}

/// A sync that has begun.
pub(crate) struct Attempt {
    number: u64,
    stamp: Option<Stamp>,
    /// True if an earlier sync has stored every commit.
    pub is_needless: bool,
}

impl Gate {
    pub(crate) fn new(claim: Claim, read_stamp: ReadStamp, patience: Duration) -> Self {
        Self(Arc::new(Shared {
            claim,
            read_stamp,
            patience,
            syncs_begun: Mutex::new(0),
            is_sync_wanted: Notify::new(),
            progress: watch::Sender::default(),
        }))
    }

    fn is_stored(&self, stamp: Option<&Stamp>) -> bool {
        stamp.is_some() && self.0.progress.borrow().stored_stamp.as_ref() == stamp
    }

    /// Asks for the sync that output needs. Call it after that output has arrived.
    pub(crate) fn ticket(&self) -> Ticket {
        let deadline = Instant::now() + self.0.patience;
        if self.is_stored((self.0.read_stamp)().as_ref()) {
            return Ticket { sync: 0, deadline };
        }

        let sync = *self.0.syncs_begun.lock() + 1;
        self.0.is_sync_wanted.notify_one();
        Ticket { sync, deadline }
    }

    /// Waits until the output with this ticket may reach its client.
    pub(crate) async fn pass(self, ticket: Ticket) -> Result<()> {
        let had_claim = is_planted("check-before-upload") && (self.0.claim)();
        if !is_planted("answer-before-upload") {
            self.wait_for_sync(ticket).await?;
        }

        // After the run's end, a claim may be that of a later ownership.
        let has_claim = (self.0.claim)() && !self.0.progress.borrow().is_closed;
        if has_claim || had_claim || is_planted("answer-without-check") {
            Ok(())
        } else {
            Err(claim_ended())
        }
    }

    async fn wait_for_sync(&self, ticket: Ticket) -> Result<()> {
        let mut updates = self.0.progress.subscribe();
        let is_decided = |progress: &Progress| progress.stored_sync >= ticket.sync || progress.is_closed;
        timeout_at(ticket.deadline, updates.wait_for(is_decided)).await.ok();

        let progress = self.0.progress.borrow();
        let why = match &progress.failure {
            _ if progress.stored_sync >= ticket.sync => return Ok(()),
            Some(failure) => failure.clone(),
            None if progress.is_closed => "the key's process has stopped".to_owned(),
            None => format!("the store has not confirmed them within {:?}", self.0.patience),
        };
        Err(unavailable(format!("cannot store the key's last commits: {why}"), ""))
    }

    /// Waits until some output needs a sync.
    pub(crate) async fn until_sync_is_wanted(&self) {
        self.0.is_sync_wanted.notified().await;
    }

    pub(crate) fn begin_sync(&self) -> Attempt {
        let number = {
            let mut begun = self.0.syncs_begun.lock();
            *begun += 1;
            *begun
        };
        let stamp = (self.0.read_stamp)();
        Attempt {
            number,
            is_needless: self.is_stored(stamp.as_ref()),
            stamp,
        }
    }

    pub(crate) fn end_sync(&self, attempt: Attempt, result: &Result<()>) {
        self.0.progress.send_modify(|progress| match result {
            Ok(()) => {
                progress.stored_sync = attempt.number;
                progress.stored_stamp = attempt.stamp;
                progress.failure = None;
            }
            Err(error) => progress.failure = Some(error.detail().to_owned()),
        });
    }

    /// Refuses all further output.
    pub(crate) fn close(&self) {
        self.0.progress.send_modify(|progress| progress.is_closed = true);
    }
}
