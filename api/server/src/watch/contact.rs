//! Ends the watches of a cluster that is cut off, so that their clients look for the active cluster.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use statemachine::{Inactivity, Role};
use tokio::time::Instant;

use crate::{Error, core::Core};

/// A passive cluster serves watches until its data is this old.
const STALENESS_MAX: Duration = Duration::from_secs(10);
/// The interval between checks while there are watches.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The deadline for asking the leader about its lease.
const CHECK_WITHIN: Duration = Duration::from_secs(2);

/// Periodic [`check`], shared by all watches of a node.
#[derive(Default)]
pub(super) struct ContactMonitor {
    last_check: Mutex<Option<Instant>>,
    /// The time of the first of the consecutive checks that found no quorum.
    quorum_lost: Mutex<Option<Instant>>,
    /// The last failed check, with the time at which it began.
    failure: Mutex<Option<(Instant, Error)>>,
}

impl ContactMonitor {
    /// Starts a check if one is due. A mesh of one cluster needs none.
    pub(super) fn tick(self: &Arc<Self>, core: &Arc<Core>) {
        let (now, mut last) = (Instant::now(), self.last_check.lock());
        if !core.has_topology() || last.is_some_and(|last| now < last + CHECK_EVERY) {
            return;
        }
        *last = Some(now);
        let (monitor, core) = (Arc::clone(self), Arc::clone(core));
        tokio::spawn(async move {
            let failure = check(&core).await.and_then(|()| monitor.check_quorum(&core)).err();
            *monitor.failure.lock() = failure.map(|error| (now, error));
        });
    }

    /// Fails if this cluster has had no quorum for [`STALENESS_MAX`]. Without a leader, it cannot learn of a takeover.
    fn check_quorum(&self, core: &Core) -> Result<(), Error> {
        let mut lost = self.quorum_lost.lock();
        *lost = (!core.handle.status().quorum.ok).then(|| lost.unwrap_or_else(Instant::now));
        if lost.is_none_or(|since| since.elapsed() < STALENESS_MAX) {
            return Ok(());
        }
        core.check_not_standby()?;
        Err(core.handle.view().state().not_active(Inactivity::NoLease).into())
    }

    /// Returns the error that ends a watch, if a check has failed since the watch began.
    pub(super) fn check_not_lost_since(&self, opened_at: Instant) -> Result<(), Error> {
        match &*self.failure.lock() {
            Some((at, error)) if *at >= opened_at => Err(error.clone()),
            Some(_) | None => Ok(()),
        }
    }
}

/// Refuses with `not_active` if this cluster is fenced, is not seeded, is out of contact, or has lost its lease.
pub(super) async fn check(core: &Core) -> Result<(), Error> {
    let role = || core.handle.view().state().role();
    match role() {
        Role::Active if !core.has_topology() => Ok(()),
        Role::Active => match core.handle.read_active(Instant::now() + CHECK_WITHIN).await {
            Ok(Err(rejection)) if !core.handle.view().state().mesh.is_frozen() && role() != Role::Passive => {
                Err(rejection.into())
            }
            // Watches outlast elections and hand-overs.
            Ok(_) | Err(_) => Ok(()),
        },
        Role::Passive if core.staleness() <= STALENESS_MAX => Ok(()),
        Role::Empty | Role::Passive | Role::Fenced => core.check_not_standby(),
    }
}
