//! Tells keepers the end of the lease, at which they kill their commands.

use std::{fs::File, io, sync::Arc, time::Duration};

use agent_keeper::Child;
use api_client::peer::Serving;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Keepers learn of a renewal once they lack this part of the remaining lease. Each renewal wakes all of them.
/// The remainder shrinks if the mesh goes away, so they still learn the lease's real end in time.
const LAG_DIVISOR: u32 = 5;

/// The commands that must not outlast the lease.
pub(super) struct LeasedChildren {
    serving: Serving,
    state: Mutex<State>,
}

struct State {
    children: Vec<Child>,
    /// The earliest end of the lease that any of them knows.
    told: Instant,
}

impl LeasedChildren {
    pub fn new(serving: Serving) -> Arc<Self> {
        let this = Arc::new(Self {
            serving,
            state: Mutex::new(State {
                children: Vec::new(),
                told: Instant::now(),
            }),
        });
        tokio::spawn(Arc::clone(&this).pass_renewals_on());
        this
    }

    /// Starts a command, which runs for as long as the lease lasts.
    pub fn run(&self, child: &Child, proof: Option<&File>) -> io::Result<()> {
        let mut state = self.state.lock();
        let until = self.serving.until().unwrap_or_else(Instant::now);
        child.run_until(Some(until), proof)?;
        state.children.push(child.clone());
        state.told = state.told.min(until);
        Ok(())
    }

    /// Returns true if a command that has just ended may have been killed at the end of the lease.
    pub fn may_have_expired(&self) -> bool {
        self.serving.until() < Some(Instant::now() + 2 * CHECK_EVERY)
    }

    async fn pass_renewals_on(self: Arc<Self>) {
        let mut until = Instant::now();
        loop {
            sleep(CHECK_EVERY).await;
            let State { children, told } = &mut *self.state.lock();
            // A peer that leaves forgets its lease, which still holds.
            until = self.serving.until().unwrap_or(until);

            let left = until.saturating_duration_since(Instant::now());
            if left > CHECK_EVERY && until > *told + CHECK_EVERY.max(left / LAG_DIVISOR) {
                *told = until;
                children.retain(|child| child.exit_code().is_none());
                for child in &*children {
                    child.run_until(Some(until), None).ok();
                }
            }
        }
    }
}
