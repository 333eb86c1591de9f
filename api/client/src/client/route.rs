//! Picks a call's next endpoint and backoff, and decides when to give up. Does no I/O.

use std::time::Duration;

use statemachine_rules::backoff::Backoff;
use tonic::Code;

use crate::{
    Endpoint, Entropy, Error,
    connect::{ConnectError, Stage},
    error::Attempt,
    rng::jitter,
};

/// Maximum number of rounds over all endpoints while none is reachable.
pub(super) const ROUNDS_MAX: u32 = 3;
/// Number of redirects followed without delay. Later ones back off, because an election is probably running.
const IMMEDIATE_REDIRECTS: u32 = 2;
/// The backoff during an election. A higher limit delays the first write after a failover.
const BACKOFF: Backoff = Backoff::from_millis(50, 250);
/// The backoff if the client is throttled.
const BACKOFF_THROTTLED: Backoff = Backoff::from_millis(50, 1_000);
/// Maximum number of attempts that fail with an unexpected status, which suggests a defect and not an outage.
const UNEXPECTED_MAX: u32 = 4;

/// A call's next step after a failure.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Retry at `endpoint` after `delay`.
    Retry { endpoint: Endpoint, delay: Duration },
    /// Give up: no endpoint is reachable.
    Unreachable,
    /// Give up: the error is final.
    Stop,
}

/// The retry state of one call across the endpoints.
pub(super) struct Route {
    endpoints: Vec<Endpoint>,
    /// Failed connects since the last response.
    unreachable: Vec<(Endpoint, ConnectError)>,
    /// Failed connects of the previous round.
    last_round: Vec<(Endpoint, ConnectError)>,
    rounds: u32,
    rounds_max: u32,
    redirects: u32,
    backoffs: u32,
    unexpected: u32,
}

impl Route {
    pub(super) fn new(endpoints: &[Endpoint], rounds_max: u32) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            unreachable: Vec::new(),
            last_round: Vec::new(),
            rounds: 0,
            rounds_max,
            redirects: 0,
            backoffs: 0,
            unexpected: 0,
        }
    }

    pub(super) fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    pub(super) fn set_endpoints(&mut self, endpoints: Vec<Endpoint>) {
        self.endpoints = endpoints;
    }

    /// Forgets the rounds in which no endpoint could be reached, so that the call keeps trying.
    pub(super) fn reset_rounds(&mut self) {
        self.rounds = 0;
    }

    /// Returns the next step after `endpoint` could not be connected.
    pub(super) fn on_connect_error(
        &mut self,
        endpoint: &Endpoint,
        error: ConnectError,
        entropy: &dyn Entropy,
    ) -> NextStep {
        self.unreachable.retain(|(known, _)| known != endpoint);
        self.unreachable.push((endpoint.clone(), error));
        let untried = self
            .endpoints_after(endpoint)
            .find(|next| !self.unreachable.iter().any(|(tried, _)| tried == *next))
            .cloned();
        if let Some(next) = untried {
            return NextStep::Retry {
                endpoint: next,
                delay: Duration::ZERO,
            };
        }
        self.rounds += 1;
        let all_failed_tls = self.unreachable.iter().all(|(_, error)| error.stage == Stage::Tls);
        if self.rounds >= self.rounds_max || all_failed_tls {
            return NextStep::Unreachable;
        }
        let Some(next) = self.endpoints.first().cloned() else {
            return NextStep::Unreachable;
        };
        self.last_round = std::mem::take(&mut self.unreachable);
        NextStep::Retry {
            endpoint: next,
            delay: self.backoff(entropy),
        }
    }

    /// Returns the next step after `endpoint` returned `error` or gave no usable response.
    pub(super) fn on_request_error(
        &mut self,
        endpoint: &Endpoint,
        error: &Error,
        no_response: bool,
        entropy: &dyn Entropy,
    ) -> NextStep {
        self.rounds = 0;
        self.unreachable.clear();
        if error.code() == "not_leader" {
            return self.on_redirect(endpoint, error, entropy);
        }
        if no_response {
            if !matches!(
                error.status(),
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled
            ) {
                self.unexpected += 1;
                if self.unexpected >= UNEXPECTED_MAX {
                    return NextStep::Stop;
                }
            }
            return NextStep::Retry {
                endpoint: self.next_endpoint(endpoint),
                delay: self.backoff(entropy),
            };
        }
        if !error.retryable() {
            return NextStep::Stop;
        }
        let retry_after = Duration::from_millis(u64::from(error.problem().retry_after_ms));
        let (endpoint, delay) = match error.code() {
            // The caller's own quota is used up, and another node would apply the same limit.
            _ if error.is_throttled() => (endpoint.clone(), self.next_delay(BACKOFF_THROTTLED, entropy)),
            // Only the leader refuses with these, and it is the first to know when they end. A follower's redirect would
            // hide the cause from a call that gives up.
            "handing_over" | "no_space" => (endpoint.clone(), self.backoff(entropy)),
            // Ignore `retry_after_ms`: it is meant for clients that cannot search for the active cluster.
            "not_active" => {
                return NextStep::Retry {
                    endpoint: self.next_endpoint(endpoint),
                    delay: self.backoff(entropy),
                };
            }
            _ => (self.next_endpoint(endpoint), self.backoff(entropy)),
        };
        NextStep::Retry {
            endpoint,
            delay: delay.max(retry_after),
        }
    }

    fn on_redirect(&mut self, endpoint: &Endpoint, error: &Error, entropy: &dyn Entropy) -> NextStep {
        self.redirects += 1;
        // Follow a plaintext redirect only from a plaintext loopback endpoint. A redirect must not move the token out
        // of TLS, regardless of the context's other endpoints.
        let plain = endpoint.is_plain_loopback();
        let leader = error.leader().and_then(|api| api.parse::<Endpoint>().ok());
        let leader = leader.filter(|leader| leader.is_tls() || plain);
        match leader {
            Some(leader) if leader != *endpoint => {
                let delay = if self.redirects <= IMMEDIATE_REDIRECTS {
                    Duration::ZERO
                } else {
                    self.backoff(entropy)
                };
                NextStep::Retry {
                    endpoint: leader,
                    delay,
                }
            }
            _ => NextStep::Retry {
                endpoint: self.next_endpoint(endpoint),
                delay: self.backoff(entropy),
            },
        }
    }

    /// Returns the failed connects, for the error.
    pub(super) fn attempts(&self) -> Vec<Attempt> {
        let text = |(endpoint, error): &(Endpoint, ConnectError)| Attempt {
            endpoint: endpoint.to_string(),
            why: error.to_string(),
        };
        let failed = if self.unreachable.is_empty() {
            &self.last_round
        } else {
            &self.unreachable
        };
        failed.iter().map(text).collect()
    }

    /// Returns the endpoint after `endpoint`, or the first one if `endpoint` is not configured.
    pub(super) fn next_endpoint(&self, endpoint: &Endpoint) -> Endpoint {
        self.endpoints_after(endpoint).next().unwrap_or(endpoint).clone()
    }

    /// Returns all configured endpoints, starting after `endpoint`.
    fn endpoints_after(&self, endpoint: &Endpoint) -> impl Iterator<Item = &Endpoint> {
        let start = self
            .endpoints
            .iter()
            .position(|known| known == endpoint)
            .map_or(0, |index| index + 1);
        let (before, following) = self.endpoints.split_at(start.min(self.endpoints.len()));
        following.iter().chain(before)
    }

    fn backoff(&mut self, entropy: &dyn Entropy) -> Duration {
        self.next_delay(BACKOFF, entropy)
    }

    /// Returns the next delay of `backoff`, with jitter.
    fn next_delay(&mut self, backoff: Backoff, entropy: &dyn Entropy) -> Duration {
        let full = backoff.delay(self.backoffs);
        self.backoffs += 1;
        jitter(entropy, full)
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::{Problem, problem};

    use super::*;

    struct Fixed;

    impl Entropy for Fixed {
        fn random(&self) -> u64 {
            0
        }
        fn wall_ms(&self) -> u64 {
            0
        }
    }

    fn endpoint(port: u16) -> Endpoint {
        Endpoint::parse_any(&format!("https://127.0.0.1:{port}")).unwrap_or_else(|error| panic!("{error}"))
    }

    fn refused() -> ConnectError {
        ConnectError {
            stage: Stage::Network,
            detail: "connection refused".into(),
        }
    }

    fn not_leader(api: &str) -> Error {
        let leader = (!api.is_empty()).then(|| problem::Leader { id: 2, api: api.into() });
        retryable("not_leader", leader)
    }

    fn retryable(code: &str, leader: Option<problem::Leader>) -> Error {
        let problem = Problem {
            code: code.into(),
            retryable: true,
            leader,
            ..Problem::default()
        };
        let any = prost_types::Any {
            type_url: "type.googleapis.com/meshkit.v1.Problem".into(),
            value: prost::Message::encode_to_vec(&problem),
        };
        let status = tonic_types::pb::Status {
            code: 14,
            message: String::new(),
            details: vec![any],
        };
        let bytes = prost::Message::encode_to_vec(&status);
        Error::from_status(&tonic::Status::with_details(Code::Unavailable, "", bytes.into()))
    }

    fn asked(next: NextStep) -> Endpoint {
        match next {
            NextStep::Retry { endpoint, .. } => endpoint,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn endpoints_are_tried_in_order_and_rounds_end() {
        let mut route = Route::new(&[endpoint(1), endpoint(2)], ROUNDS_MAX);
        for _ in 0..2 {
            assert_eq!(
                asked(route.on_connect_error(&endpoint(1), refused(), &Fixed)),
                endpoint(2)
            );
            assert_eq!(
                asked(route.on_connect_error(&endpoint(2), refused(), &Fixed)),
                endpoint(1)
            );
        }
        assert_eq!(
            asked(route.on_connect_error(&endpoint(1), refused(), &Fixed)),
            endpoint(2)
        );
        assert_eq!(
            route.on_connect_error(&endpoint(2), refused(), &Fixed),
            NextStep::Unreachable
        );
        assert_eq!(route.attempts().len(), 2);
    }

    #[test]
    fn a_certificate_that_is_not_trusted_is_not_tried_again() {
        let mut route = Route::new(&[endpoint(1)], ROUNDS_MAX);
        let error = ConnectError {
            stage: Stage::Tls,
            detail: "unknown issuer".into(),
        };
        assert_eq!(
            route.on_connect_error(&endpoint(1), error, &Fixed),
            NextStep::Unreachable
        );
    }

    #[test]
    fn a_refusal_that_only_the_leader_gives_is_retried_there() {
        let mut route = Route::new(&[endpoint(1), endpoint(2)], ROUNDS_MAX);
        for (code, next) in [("no_space", 1), ("handing_over", 1), ("unavailable", 2)] {
            let step = route.on_request_error(&endpoint(1), &retryable(code, None), false, &Fixed);
            assert_eq!(asked(step), endpoint(next), "{code}");
        }
    }

    #[test]
    fn the_leader_is_followed_but_not_out_of_tls() {
        let mut route = Route::new(&[endpoint(1), endpoint(2)], ROUNDS_MAX);
        let next = route.on_request_error(&endpoint(1), &not_leader("https://127.0.0.1:9"), false, &Fixed);
        assert_eq!(
            next,
            NextStep::Retry {
                endpoint: endpoint(9),
                delay: Duration::ZERO
            }
        );
        let next = route.on_request_error(&endpoint(1), &not_leader("http://127.0.0.1:9"), false, &Fixed);
        assert_eq!(asked(next), endpoint(2));
        let next = route.on_request_error(&endpoint(2), &not_leader(""), false, &Fixed);
        std::assert_matches!(next, NextStep::Retry { endpoint: e, delay } if e == endpoint(1) && delay > Duration::ZERO);
    }

    #[test]
    fn a_plain_leader_is_followed_only_from_plain_loopback() {
        let at = |text: &str| Endpoint::parse_any(text).unwrap_or_else(|error| panic!("{error}"));
        let (tls, plain, far) = (
            at("https://127.0.0.1:1"),
            at("http://127.0.0.1:2"),
            at("http://10.0.0.1:3"),
        );
        let follows = |from: &Endpoint, to: &str| {
            // A plaintext endpoint in the context does not allow plaintext redirects from the others.
            let mut route = Route::new(&[tls.clone(), plain.clone(), far.clone()], ROUNDS_MAX);
            asked(route.on_request_error(from, &not_leader(to), false, &Fixed)) == at(to)
        };
        assert!(follows(&plain, "http://127.0.0.1:9"));
        assert!(follows(&plain, "https://10.0.0.9:9"));
        assert!(follows(&tls, "https://10.0.0.9:9"));
        assert!(!follows(&tls, "http://127.0.0.1:9"));
        assert!(!follows(&far, "http://127.0.0.1:9"));
        assert!(!follows(&plain, "http://10.0.0.9:9"));
    }

    #[test]
    fn a_dead_leader_leads_back_to_the_configured_endpoints() {
        let mut route = Route::new(&[endpoint(1), endpoint(2)], ROUNDS_MAX);
        route.on_request_error(&endpoint(1), &not_leader("https://127.0.0.1:9"), false, &Fixed);
        assert_eq!(
            asked(route.on_connect_error(&endpoint(9), refused(), &Fixed)),
            endpoint(1)
        );
    }

    #[test]
    fn final_error_stops_the_call() {
        let mut route = Route::new(&[endpoint(1)], ROUNDS_MAX);
        let error = Error::local("etag_mismatch", Code::Aborted, "", "");
        assert_eq!(
            route.on_request_error(&endpoint(1), &error, false, &Fixed),
            NextStep::Stop
        );
    }
}
