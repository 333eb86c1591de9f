//! One call: attempts, redirects and retries within one deadline.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    Client, Shared,
    attempt::{self, AttemptError},
    outcome::{Verdict, classify_outcome},
    renewal::Renewal,
    route::NextStep,
    target::Target,
};
use crate::{
    Answer, CallOptions, Endpoint, Error, Result, Transport,
    methods::{ErasedRequest, Rpc},
    rng,
};

/// Maximum number of timeout doublings.
const DOUBLINGS_MAX: u32 = 8;
/// The time limit of one attempt at an emergency promotion, which waits for the old lease to end.
const TAKEOVER_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of attempts per call, regardless of the deadline.
const ATTEMPTS_MAX: u32 = 1_000;

pub(super) struct Call<'a> {
    shared: &'a Shared,
    rpc: Rpc,
    request: Box<dyn ErasedRequest>,
    /// The encoded request.
    bytes: Bytes,
    options: CallOptions,
    /// The idempotency key. Empty for reads, and for changes that have none.
    key: String,
    timeout: Duration,
    deadline: Instant,
    target: Target<'a>,
    attempts: u32,
    /// The number of attempts that timed out.
    timeouts: u32,
    /// The last retryable error.
    last_error: Option<Error>,
    /// True once a mutation was sent and its outcome is not known.
    outcome_unknown: bool,
    /// True if the last failure itself, and not an earlier one, leaves the outcome unknown.
    last_may_have_applied: bool,
    renewal: Renewal,
    /// True if the caller chose the key, and so can safely repeat the change with it.
    key_given: bool,
    /// True if the key is a ULID that this call generated.
    is_key_generated: bool,
    /// True for a mutation that is not a dry run and must be applied at most once.
    is_change: bool,
}

impl<'a> Call<'a> {
    /// Creates a call with the caller's idempotency key, or a fresh ULID. `should_commit` is false for a dry run.
    pub(super) async fn new(
        shared: &'a Arc<Shared>,
        rpc: Rpc,
        mut request: Box<dyn ErasedRequest>,
        should_commit: bool,
        options: CallOptions,
    ) -> Result<Self> {
        shared.poll_token_source().await?;
        let mut timeout = options.timeout.unwrap_or(shared.timeout);
        let mut key = String::new();
        let mut is_key_generated = false;
        if rpc.mutation {
            timeout = timeout.min(Client::MUTATION_TIMEOUT_MAX);
            if let Some(field) = request.key() {
                if field.is_empty() {
                    is_key_generated = true;
                    *field = rng::ulid(shared.entropy.as_ref());
                }
                key.clone_from(field);
            } else {
                key.clone_from(&options.idempotency_key);
            }
        }
        if timeout.is_zero() {
            return Err(Error::invalid("the timeout is 0", "give at least 1ms, such as 20s"));
        }
        let key_given = !is_key_generated && !key.is_empty();
        let deadline = Instant::now() + timeout;
        let target = Target::new(shared, rpc, &options, request.cluster(), deadline).await?;
        Ok(Self {
            shared,
            rpc,
            is_change: rpc.mutation && should_commit,
            bytes: request.to_wire(),
            request,
            key,
            timeout,
            deadline,
            target,
            attempts: 0,
            timeouts: 0,
            last_error: None,
            outcome_unknown: false,
            last_may_have_applied: false,
            renewal: Renewal::default(),
            key_given,
            is_key_generated,
            options,
        })
    }

    pub(super) async fn run(mut self) -> Result<Answer<Bytes>> {
        let mut endpoint = self.target.first_endpoint()?;
        loop {
            self.attempts += 1;
            let result = self.attempt(&endpoint).await;
            let next = match result.and_then(|response| {
                self.target
                    .check_responder(&endpoint, &response.meta)
                    .map(|()| response)
            }) {
                Ok(mut response) => {
                    response.meta.attempts = self.attempts;
                    return Ok(response);
                }
                Err(failed) => self.after_failure(&endpoint, failed),
            };
            let (to, delay) = match next {
                NextStep::Retry { endpoint, delay } => (endpoint, delay),
                NextStep::Unreachable => return Err(self.unreachable_error()),
                NextStep::Stop => return Err(self.give_up("")),
            };
            let now = Instant::now();
            if now + delay >= self.deadline || self.attempts >= ATTEMPTS_MAX {
                return Err(self.timeout_error());
            }
            tracing::debug!(method = self.rpc.path, from = %endpoint, to = %to, delay_ms = delay.as_millis(), attempt = self.attempts, "retrying request");
            tokio::time::sleep(delay).await;
            endpoint = to;
        }
    }

    /// Sends the request once. The DNS lookup counts against the call's deadline, but not against the attempt's.
    async fn attempt(&mut self, endpoint: &Endpoint) -> std::result::Result<Answer<Bytes>, AttemptError> {
        let endpoints = self.target.route.endpoints();
        self.shared.resolve(endpoint, endpoints, self.deadline).await?;
        // Double the timeout after each timed-out attempt. Otherwise a slow request would never complete.
        let default_limit = if self.is_unsafe_to_retry() {
            self.timeout
        } else if self.request.cluster().is_some() {
            self.shared.attempt_timeout.max(TAKEOVER_ATTEMPT_TIMEOUT)
        } else {
            self.shared
                .attempt_timeout
                .saturating_mul(1 << self.timeouts.min(DOUBLINGS_MAX))
        };
        let limit = self.options.attempt_timeout.unwrap_or(default_limit);
        let deadline = self.deadline.min(Instant::now() + limit);
        let request = attempt::send(
            self.shared,
            &mut self.renewal,
            endpoint,
            self.target.rpc_at(endpoint),
            (&self.bytes, self.key.as_str()),
            &self.options,
            deadline,
        );
        self.target.attempt(endpoint, deadline, Box::pin(request)).await
    }

    /// Returns true for a change without an idempotency key, which a retry could apply twice.
    fn is_unsafe_to_retry(&self) -> bool {
        self.is_change && self.key.is_empty()
    }

    /// Records a failure and returns the next step.
    fn after_failure(&mut self, endpoint: &Endpoint, failed: AttemptError) -> NextStep {
        let is_renewed = self.renewal.should_retry(self.shared, endpoint, &failed);
        match failed {
            AttemptError::NotConnected(error) => self.target.on_connect_error(endpoint, error),
            AttemptError::RequestFailed { error, no_response } => {
                let outcome = classify_outcome(&error, no_response);
                self.timeouts += u32::from(error.code() == "deadline_exceeded");
                self.last_may_have_applied = outcome == Verdict::Unknown;
                self.outcome_unknown = self.is_change
                    && match outcome {
                        Verdict::Unknown => true,
                        Verdict::AttemptNotApplied => self.outcome_unknown,
                        // Without a key, the state machine did not look for an earlier attempt.
                        Verdict::NeverApplied => self.outcome_unknown && self.is_unsafe_to_retry(),
                    };
                if self.last_may_have_applied && self.is_unsafe_to_retry() {
                    self.target.forget_leader(endpoint);
                    self.last_error = Some(error);
                    return NextStep::Stop;
                }
                let redirect = error.code() == "not_leader";
                if is_renewed || self.replace_expired_key(&error) {
                    return NextStep::Retry {
                        endpoint: endpoint.clone(),
                        delay: Duration::ZERO,
                    };
                }
                let mut next = self.target.on_request_error(endpoint, &error, no_response);
                if redirect && (self.options.only.is_some() || self.options.stay) {
                    next = NextStep::Stop;
                }
                if error.code() == "unauthenticated" {
                    next = NextStep::Stop;
                }
                self.last_error = Some(add_plaintext_hint(endpoint, error));
                next
            }
        }
    }

    /// Handles a fresh key that the mesh rejects as expired, once per call. A ULID contains its creation time, so this
    /// machine's clock is behind. Nothing was applied, so the call retries with a key without a timestamp.
    fn replace_expired_key(&mut self, error: &Error) -> bool {
        if error.code() != "idempotency_key_expired" || !self.is_key_generated || self.outcome_unknown {
            return false;
        }
        self.is_key_generated = false;
        self.key = format!("sdk-{}", rng::ulid(self.shared.entropy.as_ref()));
        if let Some(field) = self.request.key() {
            field.clone_from(&self.key);
            self.bytes = self.request.to_wire();
        }
        tracing::warn!("this machine's clock is behind the mesh's by a minute or more");
        true
    }

    /// Returns the error for a call that can no longer reach any endpoint.
    fn unreachable_error(&mut self) -> Error {
        let error = self.shared.cannot_connect(self.target.route.attempts());
        // Nothing was sent this time.
        self.last_may_have_applied = false;
        self.finish_error(error)
    }

    fn timeout_error(&mut self) -> Error {
        let waited = crate::duration::format(self.timeout);
        let suffix = format!(" (gave up after {waited} and {} attempts)", self.attempts);
        match self.last_error.take() {
            Some(error) => {
                // A follower's redirect must not hide that the leader's name has no address.
                let lookups = self.target.route.attempts().into_iter().filter(super::is_failed_lookup);
                self.last_error =
                    Some(lookups.fold(error, |error, lookup| error.with_detail(&format!("; {}", lookup.why))));
                self.give_up(&suffix)
            }
            None => {
                let attempts = self.target.route.attempts();
                let error = if attempts.is_empty() {
                    let hint = match self.shared.transport {
                        Transport::Auto | Transport::H2 => "raise --request-timeout, or see `mesh status`",
                        Transport::H3 => "`transport` is h3, so nothing else was tried: use auto or h2 for TCP",
                    };
                    Error::deadline(format!("no response within {waited}"), hint)
                } else {
                    self.shared.cannot_connect(attempts).with_detail(&suffix)
                };
                self.finish_error(error)
            }
        }
    }

    fn give_up(&mut self, suffix: &str) -> Error {
        let error = self
            .last_error
            .take()
            .unwrap_or_else(|| Error::deadline("no response", ""));
        let error = if suffix.is_empty() {
            error
        } else {
            error.with_detail(suffix)
        };
        self.finish_error(error)
    }

    fn finish_error(&self, error: Error) -> Error {
        let error = error.with_outcome(
            self.outcome_unknown,
            self.last_may_have_applied,
            &self.key,
            self.key_given,
        );
        // If the outcome is unknown, that hint takes precedence over the outage hint.
        let error = if self.outcome_unknown {
            error
        } else {
            self.target.add_outage_hint(error)
        };
        match error.code() {
            "not_leader" | "unavailable" => error.or_hint("see `mesh status`: there is no leader without a quorum"),
            "deadline_exceeded" => error.or_hint("try again, with a longer --request-timeout if necessary"),
            _ => error,
        }
    }
}

/// A node that expects TLS answers a plaintext request with bytes that only look like a broken connection.
fn add_plaintext_hint(endpoint: &Endpoint, error: Error) -> Error {
    if endpoint.is_tls() || error.is_remote() || error.code() != "unavailable" {
        return error;
    }
    error.or_hint("if the node serves TLS, as it does by default, write its endpoint with https://")
}
