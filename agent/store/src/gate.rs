//! Lets the service's output pass once the changes before it are stored. It is rule 5 of a [run](crate::run).
//!
//! Syncs are numbered. Output gets a *ticket* for the first sync that begins after its arrival, so one sync serves all
//! output that has waited for it. Output needs no sync if the folder has not changed since the last one.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use statemachine_rules::is_planted;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use crate::{Error, ErrorKind, Result, capture::Folder, run::Claim};

/// The barrier between one run of a key's process and its clients.
#[derive(Clone)]
pub struct Gate(Arc<Shared>);

struct Shared {
    claim: Claim,
    /// A connection may outlive the run, and must not keep the folder from the next one.
    folder: Weak<RwLock<Folder>>,
    /// The longest time for which output waits while its sync makes no progress.
    patience: Duration,
    syncs_begun: Mutex<u64>,
    is_sync_wanted: Notify,
    has_had_output: AtomicBool,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The number of the last sync that has succeeded.
    stored_sync: u64,
    /// The last time at which a sync has finished a part of its work.
    advanced_at: Option<Instant>,
    /// The last sync's failure.
    failure: Option<Error>,
    is_closed: bool,
}

/// The sync that some output waits for.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    pub sync: u64,
    arrived_at: Instant,
}

impl Gate {
    pub(crate) fn new(claim: Claim, folder: &Arc<RwLock<Folder>>, patience: Duration) -> Self {
        Self(Arc::new(Shared {
            claim,
            folder: Arc::downgrade(folder),
            patience,
            syncs_begun: Mutex::new(0),
            is_sync_wanted: Notify::new(),
            has_had_output: AtomicBool::new(false),
            progress: watch::Sender::default(),
        }))
    }

    /// Asks for the sync that output needs. Call it after that output has arrived.
    pub(crate) fn ticket(&self) -> Ticket {
        let arrived_at = Instant::now();
        self.0.has_had_output.store(true, Ordering::Relaxed);
        let folder = self.0.folder.upgrade();
        if folder.is_some_and(|folder| folder.try_read().is_some_and(|folder| folder.is_stored())) {
            return Ticket { sync: 0, arrived_at };
        }

        let sync = *self.0.syncs_begun.lock() + 1;
        self.0.is_sync_wanted.notify_one();
        Ticket { sync, arrived_at }
    }

    /// Waits until the output with this ticket may reach its client.
    pub(crate) async fn pass(self, ticket: Ticket) -> Result<()> {
        let had_claim = is_planted("check-before-upload") && (self.0.claim)();
        if !is_planted("answer-before-upload") {
            self.wait_for_sync(ticket).await?;
        }

        // After the run's end, a claim may be that of a later ownership.
        let has_claim = (self.0.claim)() && !self.0.progress.borrow().is_closed;
        let skips_check = match ticket.sync {
            0 => is_planted("show-without-check"),
            _ => is_planted("answer-without-check"),
        };
        if has_claim || had_claim || skips_check {
            Ok(())
        } else {
            Err(Error::claim_ended())
        }
    }

    async fn wait_for_sync(&self, ticket: Ticket) -> Result<()> {
        let mut updates = self.0.progress.subscribe();
        loop {
            let deadline = {
                let progress = updates.borrow_and_update();
                if progress.stored_sync >= ticket.sync {
                    return Ok(());
                }

                let advanced_at = progress.advanced_at.unwrap_or(ticket.arrived_at);
                let deadline = advanced_at.max(ticket.arrived_at) + self.0.patience;
                if progress.is_closed || Instant::now() >= deadline {
                    return Err(self.explain_refusal(&progress));
                }
                deadline
            };
            // The next turn finds out if a sync has ended, or the deadline has passed.
            timeout_at(deadline, updates.changed()).await.ok();
        }
    }

    fn explain_refusal(&self, progress: &Progress) -> Error {
        let why = match &progress.failure {
            Some(failure) if failure.hint().is_empty() => failure.detail().to_owned(),
            Some(failure) => format!("{failure}; {}", failure.hint()),
            None if progress.is_closed => "the key's process has stopped".to_owned(),
            None => format!("the store has not confirmed them within {:?}", self.0.patience),
        };
        Error::new(
            ErrorKind::Store,
            format!("cannot store the key's last changes: {why}"),
            "",
        )
    }

    /// Waits until some output needs a sync.
    pub(crate) async fn until_sync_is_wanted(&self) {
        self.0.is_sync_wanted.notified().await;
    }

    /// Returns true if output has arrived since the last call.
    pub(crate) fn take_had_output(&self) -> bool {
        self.0.has_had_output.swap(false, Ordering::Relaxed)
    }

    /// Notes that a sync begins, and returns its number.
    pub(crate) fn begin_sync(&self) -> u64 {
        let mut begun = self.0.syncs_begun.lock();
        *begun += 1;
        *begun
    }

    /// Extends the deadline of the waiting output, so that a large upload can be acknowledged.
    pub(crate) fn note_progress(&self) {
        self.0.progress.send_if_modified(|progress| {
            progress.advanced_at = Some(Instant::now());
            false
        });
    }

    pub(crate) fn end_sync(&self, number: u64, failure: Option<&Error>) {
        self.0.progress.send_modify(|progress| {
            progress.failure = failure.cloned();
            if failure.is_none() {
                progress.stored_sync = number;
            }
        });
    }

    /// Refuses all further output.
    pub(crate) fn close(&self) {
        self.0.progress.send_modify(|progress| progress.is_closed = true);
    }
}
