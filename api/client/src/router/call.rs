//! Requests to an owner, retried while its shard moves.

use std::{fmt::Display, time::Duration};

use tokio::time::timeout;

use super::{Route, Router};
use crate::{Error, Result};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The time for which a request goes on after its key has got another owner. In a planned move, its response is on its way.
const REPLACED_GRACE: Duration = Duration::from_millis(100);

impl Router {
    /// Runs `request` against the owner of `key` until it returns `Ok`, for at most 30 s.
    ///
    /// Every `Err` is retried: after a backoff, or at once if the key's route changes. Return `Err` if the peer is unreachable
    /// or does not own the key. Return final failures inside the `Ok` value.
    ///
    /// A request may run more than once, so it must be safe to repeat. It is dropped if the key gets another owner.
    /// Give it a timeout, or a live owner that does not respond uses up the whole deadline.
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
                    Ok(route) => {
                        let reason = tokio::select! {
                            biased;
                            result = request(route.clone()) => match result {
                                Ok(response) => return Ok(response),
                                Err(error) => error.to_string(),
                            },
                            () = self.owner_replaced(key, &route) => "it lost the key before it responded".to_owned(),
                        };
                        let reason = format!("peer {}: {reason}", route.peer());
                        (Some(route), reason)
                    }
                    Err(error) if error.retryable() => (None, error.detail().to_owned()),
                    Err(error) => return Err(error),
                };
                failure = Some(reason);
                backoff = match timeout(backoff, self.route_changed(key, tried.as_ref())).await {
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

    async fn owner_replaced(&self, key: &[u8], tried: &Route) {
        let is_other = |route: &Route| (route.peer(), route.endpoints()) != (tried.peer(), tried.endpoints());
        self.map.wait_for(|| self.owner(key).ok().filter(is_other)).await;
        tokio::time::sleep(REPLACED_GRACE).await;
    }

    /// Waits until the route of a key differs from `known`, for retries of your own. `None` stands for a key without an owner.
    pub async fn route_changed(&self, key: &[u8], known: Option<&Route>) {
        let known = known.map(|route| &route.located);
        let differs = || (self.owner(key).ok().map(|route| route.located).as_ref() != known).then_some(());
        self.map.wait_for(differs).await;
    }
}
