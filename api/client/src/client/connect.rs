//! Gets a connection to an endpoint: the DNS lookup, which has its own deadline, then the handshake.

use std::future::pending;

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::{Shared, attempt::AttemptError};
use crate::{Endpoint, pool::Connection};

impl Shared {
    /// Waits until `deadline` for an address of `endpoint`, unless it is connected. If one of the `alternatives` has an
    /// address, waits only as long as for a connection.
    ///
    /// The alternatives are looked up at the same time. A slow name server then delays a call only once, and their
    /// addresses are known if DNS fails later.
    pub(super) async fn resolve(
        &self,
        endpoint: &Endpoint,
        alternatives: &[Endpoint],
        deadline: Instant,
    ) -> Result<(), AttemptError> {
        if self.pool.is_connected(endpoint) {
            return Ok(());
        }
        let connector = self.pool.connector();
        let give_up = Instant::now() + self.connect_timeout;
        let others = alternatives.iter().filter(|other| *other != endpoint);
        let mut others: FuturesUnordered<_> = others.map(|other| connector.resolve(other, deadline)).collect();
        let has_alternative = async {
            while let Some(resolved) = others.next().await {
                if resolved.is_ok() {
                    return sleep_until(give_up).await;
                }
            }
            pending::<()>().await;
        };
        let resolved = tokio::select! {
            biased;
            resolved = connector.resolve(endpoint, deadline) => resolved,
            () = has_alternative => connector.resolve(endpoint, give_up).await,
        };
        resolved.map_err(AttemptError::NotConnected)
    }

    /// Returns the connection to `endpoint`. A new one is made with the current CA and certificate.
    pub(super) async fn connect(&self, endpoint: &Endpoint, deadline: Instant) -> Result<Connection, AttemptError> {
        self.credentials.check();
        let connect_by = deadline.min(Instant::now() + self.connect_timeout + self.queue_time());
        if !self.pool.is_connected(endpoint) {
            self.credentials.reload_tls();
            if self.role.is_some() {
                let patience = |timeouts| self.silence_max(timeouts);
                let connection = self.pool.get_detached(endpoint, connect_by, patience).await;
                return connection.map_err(AttemptError::NotConnected);
            }
        }
        let connection = self.pool.get(endpoint, connect_by).await;
        connection.map_err(AttemptError::NotConnected)
    }
}
