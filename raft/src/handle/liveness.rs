//! Liveness probe of the consensus tasks.

use super::Handle;
use crate::error::Error;

impl Handle {
    /// Resolves once the consensus core and then the apply task have processed everything queued before the call. Never
    /// resolves if either is stuck. The caller sets the deadline.
    ///
    /// # Errors
    /// This node has stopped, or is stopping.
    pub async fn probe_progress(&self) -> Result<(), Error> {
        self.check_running()?;
        let probe = self.node.raft.with_state_machine(|_| Box::pin(async {}));
        probe.await.map_err(|error| self.stopped_error(error.to_string()))
    }
}
