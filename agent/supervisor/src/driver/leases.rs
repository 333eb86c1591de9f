//! Tells keepers the end of the lease, at which they kill their commands even if the agent is frozen.

use std::{fs::File, io, time::Duration};

use agent_keeper::Child;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Keepers learn of a renewal once they lack this part of the remaining lease. Each renewal wakes all of them.
/// The remainder shrinks if the mesh goes away, so they still learn the lease's real end in time.
const LAG_DIVISOR: u32 = 5;

/// The commands that must not outlast the lease.
#[derive(Default)]
pub(super) struct LeasedChildren(Mutex<State>);

#[derive(Default)]
struct State {
    children: Vec<Child>,
    /// The last known end of the lease.
    until: Option<Instant>,
    /// The earliest end of the lease that any keeper knows.
    told: Option<Instant>,
}

impl LeasedChildren {
    /// Starts a command, which runs for as long as the lease lasts.
    pub fn run(&self, child: &Child, proof: Option<&File>) -> io::Result<()> {
        let until = self.0.lock().until.unwrap_or_else(Instant::now);
        // The proof is a file, so the lock that renewals need is not held meanwhile.
        child.run_until(Some(until), proof)?;

        let mut state = self.0.lock();
        state.children.push(child.clone());
        state.told = Some(state.told.map_or(until, |told| told.min(until)));
        Ok(())
    }

    /// Returns true if the lease will still hold a moment from now.
    pub fn is_lease_valid(&self) -> bool {
        self.0.lock().until >= Some(Instant::now() + 2 * CHECK_EVERY)
    }

    /// Notes the end of the lease, if that is known, and tells the keepers if they lag behind it.
    pub fn pass_on(&self, until: Option<Instant>) {
        let mut state = self.0.lock();
        state.until = until.or(state.until);
        let Some((until, told)) = state.until.zip(state.told) else {
            return;
        };

        let left = until.saturating_duration_since(Instant::now());
        if left > CHECK_EVERY && until > told + CHECK_EVERY.max(left / LAG_DIVISOR) {
            state.told = Some(until);
            state.children.retain(|child| child.exit_code().is_none());
            for child in &state.children {
                // A keeper that misses a renewal kills its command too early, which is safe.
                child.run_until(Some(until), None).ok();
            }
        }
    }
}
