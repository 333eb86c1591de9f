//! Requests to an owner, retried while its shard moves.

use std::{fmt::Display, time::Duration};

use tokio::time::timeout;

use super::{Route, Router};
use crate::{Error, Result, shards::Located};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

impl Router {
    /// Runs `request` against the owner of `key` until it returns `Ok`, for at most 30 s.
    ///
    /// Every `Err` is retried: after a backoff, or at once if the key's route changes. Return `Err` if the peer is unreachable
    /// or does not own the key. Return final failures inside the `Ok` value.
    ///
    /// A request may run more than once, so it must be safe to repeat. Give it a timeout, or an owner that hangs uses up
    /// the whole deadline.
    ///
    /// # Errors
    /// `deadline_exceeded`, with the last failure. `not_found` if the namespace was deleted.
    pub async fn call<T, E, F>(&self, key: impl AsRef<[u8]>, request: impl FnMut(Route) -> F) -> Result<T>
    where
        E: Display,
        F: Future<Output = std::result::Result<T, E>>,
    {
        self.call_within(CALL_TIMEOUT, key, request).await
    }

    /// Runs [`Router::call`] with another time limit. A request that still runs at the limit is dropped.
    ///
    /// # Errors
    /// `deadline_exceeded`, with the last failure. `not_found` if the namespace was deleted.
    pub async fn call_within<T, E, F>(
        &self,
        limit: Duration,
        key: impl AsRef<[u8]>,
        mut request: impl FnMut(Route) -> F,
    ) -> Result<T>
    where
        E: Display,
        F: Future<Output = std::result::Result<T, E>>,
    {
        let key = key.as_ref();
        let mut failure = None;
        let attempts = async {
            let mut backoff = BACKOFF_MIN;
            loop {
                let (tried, reason) = match self.owner(key) {
                    Ok(route) => match request(route.clone()).await {
                        Ok(response) => return Ok(response),
                        Err(error) => (Some(route.located.clone()), format!("peer {}: {error}", route.peer())),
                    },
                    Err(error) if error.retryable() => (None, error.detail().to_owned()),
                    Err(error) => return Err(error),
                };
                failure = Some(reason);
                backoff = match timeout(backoff, self.route_changed(key, tried)).await {
                    Ok(()) => BACKOFF_MIN,
                    Err(_) => BACKOFF_MAX.min(2 * backoff),
                };
            }
        };
        let result = timeout(limit, attempts).await;
        result.unwrap_or_else(|_| {
            let failure = failure.as_deref().unwrap_or("the owner did not respond");
            let detail = format!(
                "cannot call an owner in {:?} within {limit:?}: {failure}",
                self.namespace
            );
            Err(Error::deadline(detail, "check the members with `mesh peers list`"))
        })
    }

    async fn route_changed(&self, key: &[u8], tried: Option<Located>) {
        let differs = || (self.owner(key).ok().map(|route| route.located) != tried).then_some(());
        self.map.wait_for(differs).await;
    }
}
