//! Ends the watches of a node that cannot confirm that it is current, so that their clients look for another.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use proto::codes::Code;
use raft::Consistency;
use statemachine::{Inactivity, Role, is_planted};
use tokio::time::Instant;

use super::feeds::Feeds;
use crate::{Error, core::Core};

/// A passive cluster serves watches until its data is this old.
const STALENESS_MAX: Duration = Duration::from_secs(10);
/// Watches continue for this time without a confirmation from a leader, so that they outlast an election.
/// It must be short enough for their clients to see the repair of a peer with a lease of 3 s.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(3);
/// The interval between checks while there are watches.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The deadline for getting a read index from the leader, and for applying the log up to it.
const CHECK_WITHIN: Duration = Duration::from_secs(2);

/// Periodic [`check`], shared by all watches of a node.
#[derive(Default)]
pub(super) struct ContactMonitor {
    last_check: Mutex<Option<Instant>>,
    /// The start of the last confirmed check, or of the first check after a time without watches.
    confirmed_at: Mutex<Option<Instant>>,
    /// The last failed check, with the time at which it began.
    failure: Mutex<Option<(Instant, Error)>>,
}

/// The result of asking the cluster's leader for a read index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contact {
    /// This node has applied everything that was committed before the check.
    Confirmed,
    /// No leader responded, or this node did not catch up in time.
    Unconfirmed,
}

impl ContactMonitor {
    /// Starts a check if one is due. If it fails, all watches are woken to end, whatever their progress interval.
    pub(super) fn tick(self: &Arc<Self>, core: &Arc<Core>, feeds: &Arc<Feeds>) {
        let (now, mut last) = (Instant::now(), self.last_check.lock());
        if last.is_some_and(|last| now < last + CHECK_EVERY) {
            return;
        }
        if last.replace(now).is_none_or(|last| now > last + UNCONFIRMED_MAX) {
            self.confirm(now);
        }
        let (monitor, core, feeds) = (Arc::clone(self), Arc::clone(core), Arc::clone(feeds));
        tokio::spawn(async move {
            let failure = match check(&core).await {
                Ok(Contact::Confirmed) => {
                    monitor.confirm(now);
                    None
                }
                Ok(Contact::Unconfirmed) => {
                    let confirmed_at = *monitor.confirmed_at.lock();
                    let is_overdue = confirmed_at.is_some_and(|at| at.elapsed() >= UNCONFIRMED_MAX);
                    is_overdue.then(|| unconfirmed_error(&core))
                }
                Err(error) => Some(error),
            };
            let has_failed = failure.is_some();
            *monitor.failure.lock() = failure.map(|error| (now, error));
            if has_failed {
                feeds.wake_all();
            }
        });
    }

    /// Records a confirmation. Checks overlap, so an older one may end last.
    fn confirm(&self, at: Instant) {
        let mut confirmed_at = self.confirmed_at.lock();
        *confirmed_at = (*confirmed_at).max(Some(at));
    }

    /// Returns the error that ends a watch, if a check has failed since the watch began.
    pub(super) fn check_not_lost_since(&self, opened_at: Instant) -> Result<(), Error> {
        match &*self.failure.lock() {
            Some((at, error)) if *at >= opened_at => Err(error.clone()),
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns the error for a watch on a node that is not confirmed. With several clusters, another may have taken over.
pub(super) fn unconfirmed_error(core: &Core) -> Error {
    if let Err(error) = core.check_not_standby() {
        return error;
    }
    if core.has_topology() && !core.handle.status().quorum.ok {
        return core.handle.view().state().not_active(Inactivity::NoLease).into();
    }
    Error::new(
        Code::Unavailable,
        "cannot serve the watch: no leader confirms that this node is current",
    )
    .hint("resume on another node")
}

/// Asks the leader to confirm that this node is current.
///
/// # Errors
/// `not_active` if this cluster is fenced, is not seeded, is out of contact, or has lost its lease.
pub(super) async fn check(core: &Core) -> Result<Contact, Error> {
    let role = || core.handle.view().state().role();
    let deadline = Instant::now() + CHECK_WITHIN;
    match role() {
        Role::Active => {
            return match core.handle.read_active(deadline).await {
                Ok(Err(rejection)) if !core.handle.view().state().mesh.is_frozen() && role() != Role::Passive => {
                    Err(rejection.into())
                }
                // Watches outlast hand-overs.
                Ok(_) => Ok(Contact::Confirmed),
                Err(_) if is_planted("leaderless-watch") => Ok(Contact::Confirmed),
                Err(_) if is_planted("confident-learner") && core.handle.status().role == raft::Role::Learner => {
                    Ok(Contact::Confirmed)
                }
                Err(_) => Ok(Contact::Unconfirmed),
            };
        }
        Role::Passive if core.staleness() <= STALENESS_MAX => {}
        Role::Empty | Role::Passive | Role::Fenced => core.check_not_standby()?,
    }
    let read = core.handle.read(Consistency::Linearizable, deadline).await;
    Ok(read.map_or(Contact::Unconfirmed, |_| Contact::Confirmed))
}
