//! Requests to an owner or a reader, retried while its shard moves, splits or merges.

use std::{fmt::Display, time::Duration};

use statemachine_rules::backoff::Backoff;
use tokio::time::timeout;

use super::{Route, Router};
use crate::{Error, Result};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::from_millis(10, 500);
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
        request: impl FnMut(Route) -> F,
    ) -> Result<T>
    where
        E: Display,
        F: Future<Output = std::result::Result<T, E>>,
    {
        self.retry(limit, key.as_ref(), false, request).await
    }

    /// Runs a read as [`Router::call`] does, against a peer that [`Router::reader`] chooses.
    ///
    /// If a reader fails or stops being one, the owner is tried at once. The response may be stale, even after the caller's own write.
    ///
    /// # Errors
    /// `deadline_exceeded`, with the last failure. `not_found` if the namespace was deleted.
    pub async fn call_read<T, E, F>(&self, key: impl AsRef<[u8]>, request: impl FnMut(Route) -> F) -> Result<T>
    where
        E: Display,
        F: Future<Output = std::result::Result<T, E>>,
    {
        self.call_read_within(CALL_TIMEOUT, key, request).await
    }

    /// Runs [`Router::call_read`] with another time limit.
    ///
    /// # Errors
    /// `deadline_exceeded`, with the last failure. `not_found` if the namespace was deleted.
    pub async fn call_read_within<T, E, F>(
        &self,
        limit: Duration,
        key: impl AsRef<[u8]>,
        request: impl FnMut(Route) -> F,
    ) -> Result<T>
    where
        E: Display,
        F: Future<Output = std::result::Result<T, E>>,
    {
        self.retry(limit, key.as_ref(), true, request).await
    }

    async fn retry<T, E, F>(
        &self,
        limit: Duration,
        key: &[u8],
        is_read: bool,
        mut request: impl FnMut(Route) -> F,
    ) -> Result<T>
    where
        E: Display,
        F: Future<Output = std::result::Result<T, E>>,
    {
        let mut failure = None;
        let attempts = async {
            let mut backoff = BACKOFF.first;
            let mut may_use_reader = is_read;
            loop {
                let route = if may_use_reader {
                    self.reader(key)
                } else {
                    self.owner(key)
                };
                let (tried, reason) = match route {
                    Ok(route) => {
                        let reason = tokio::select! {
                            biased;
                            result = request(route.clone()) => match result {
                                Ok(response) => return Ok(response),
                                Err(error) => error.to_string(),
                            },
                            () = self.peer_replaced(key, &route) => "it lost the key before it responded".to_owned(),
                        };
                        let reason = format!("peer {}: {reason}", route.peer());
                        (Some(route), reason)
                    }
                    Err(error) if error.retryable() => (None, error.detail().to_owned()),
                    Err(error) => return Err(error),
                };
                failure = Some(reason);
                if tried.as_ref().is_some_and(Route::is_reader) {
                    may_use_reader = false;
                    continue;
                }
                // The readers may still serve while the owner is down.
                may_use_reader = is_read;
                backoff = match timeout(backoff, self.route_changed(key, tried.as_ref())).await {
                    Ok(()) => BACKOFF.first,
                    Err(_) => BACKOFF.after(backoff),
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

    /// Resolves once the tried peer no longer serves the key. A split or merge keeps the peer.
    async fn peer_replaced(&self, key: &[u8], tried: &Route) {
        let peer = (tried.peer(), tried.endpoints());
        let is_other = |route: &Route| {
            let mut readers = route.readers().iter().filter(|_| tried.is_reader());
            (route.peer(), route.endpoints()) != peer
                && !readers.any(|reader| (reader.id(), reader.endpoints()) == peer)
        };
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
