//! The report of a process that fails before it can join.

use std::time::Duration;

use super::{Join, Registrar};
use crate::{Result, context::Environment, peer::member::registrar::crash_reason};

const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

impl Join {
    /// Records a peer that has crashed, instead of joining. It sends no heartbeat, so it gets no shard.
    ///
    /// Without this, a service whose new processes cannot start looks stopped on purpose.
    ///
    /// # Errors
    /// The mesh does not respond, or refuses the join.
    pub async fn report_failed_start(self) -> Result<()> {
        self.report_failed_start_because("it could not start").await
    }

    /// Like [`Join::report_failed_start`], with a reason for the status and the audit trail. It must hold no secret.
    ///
    /// # Errors
    /// The mesh does not respond, or refuses the join.
    pub async fn report_failed_start_because(mut self, reason: &str) -> Result<()> {
        let (_, client) = self.target()?;
        self.read_name(&Environment::from_process())?;
        if !self.restart_wait.is_zero() {
            // A join under its own name would end the wait of its predecessor's shards.
            self.request.id = format!("{:.40}-failed-start", self.request.service);
        }
        let admission = Registrar::join(&client, self.request, JOIN_TIMEOUT).await?;
        (admission.leave)(Some(crash_reason(reason))).await
    }
}
