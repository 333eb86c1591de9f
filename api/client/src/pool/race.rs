//! Races HTTP/3 against HTTP/2, like "happy eyeballs" (RFC 8305). HTTP/3 gets a head start, because it connects in one
//! round trip and TCP with TLS needs two.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, sleep_until};

use crate::{
    Downgrade,
    connect::{ConnectError, QuicError},
};

/// The timeouts of one race.
#[derive(Debug, Clone, Copy)]
pub(super) struct RaceTimeouts {
    /// TCP starts after this delay, or as soon as HTTP/3 fails.
    pub(super) head_start: Duration,
    /// After this time a ready HTTP/2 connection wins. This is the cost of blocked UDP.
    pub(super) h3: Duration,
}

impl RaceTimeouts {
    /// The timeouts for a node of which nothing is known.
    pub(super) const DEFAULT: Self = Self {
        head_start: Duration::from_millis(100),
        h3: Duration::from_millis(240),
    };
    /// The timeouts if UDP to another node was just found blocked, as it then probably is here too. Five nodes cost at
    /// most 300 ms in total.
    pub(super) const UDP_BLOCKED: Self = Self {
        head_start: Duration::ZERO,
        h3: Duration::from_millis(15),
    };
}

/// The timeout of HTTP/3 if TCP has failed.
const H3_ONLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection that won the race.
#[derive(Debug)]
pub(super) enum Winner<A, B> {
    H3(A),
    H2(B, Downgrade),
}

/// Runs the race. At worst it takes as long as the slower side, so the caller must set a timeout.
///
/// # Errors
/// Both sides failed. Returns the HTTP/2 error, which says more about the node.
pub(super) async fn race<A, B>(
    h3: impl Future<Output = Result<A, QuicError>>,
    h2: impl Future<Output = Result<B, ConnectError>>,
    timeouts: RaceTimeouts,
) -> Result<Winner<A, B>, ConnectError> {
    let started = Instant::now();
    let (mut h3, mut h2) = (pin!(h3), pin!(h2));
    let mut h2_begins = started + timeouts.head_start;
    let mut h3_until = started + timeouts.h3;
    let mut h3_failed: Option<Downgrade> = None;
    let mut h2_ready: Option<Result<B, ConnectError>> = None;
    loop {
        // Decide as early as possible.
        let downgrade = h3_failed.or_else(|| (Instant::now() >= h3_until).then_some(Downgrade::Timeout));
        if let Some(why) = downgrade
            && let Some(result) = h2_ready.take()
        {
            return result.map(|h2| Winner::H2(h2, why));
        }
        let waiting = h2_ready.is_some();
        tokio::select! {
            biased;
            result = &mut h3, if h3_failed.is_none() => match result {
                Ok(h3) => return Ok(Winner::H3(h3)),
                Err(error) => {
                    tracing::debug!(%error, "HTTP/3 connect failed");
                    h3_failed = Some(error.why);
                    h2_begins = started;
                }
            },
            result = async {
                sleep_until(h2_begins).await;
                (&mut h2).await
            }, if !waiting => {
                if result.is_err() {
                    h3_until = h3_until.max(started + H3_ONLY_TIMEOUT);
                }
                h2_ready = Some(result);
            }
            // HTTP/2 is ready, and HTTP/3 has timed out.
            () = sleep_until(h3_until), if waiting => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::connect::Stage;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn failed() -> ConnectError {
        ConnectError {
            stage: Stage::Network,
            detail: "connection refused".into(),
        }
    }

    async fn h3(after: u64, why: Option<Downgrade>) -> Result<&'static str, QuicError> {
        sleep(MS(after)).await;
        match why {
            None => Ok("h3"),
            Some(why) => Err(QuicError { why, error: failed() }),
        }
    }

    async fn h2(after: u64, works: bool) -> Result<&'static str, ConnectError> {
        sleep(MS(after)).await;
        works.then_some("h2").ok_or_else(failed)
    }

    async fn outcome(
        h3: impl Future<Output = Result<&'static str, QuicError>>,
        h2: impl Future<Output = Result<&'static str, ConnectError>>,
        timeouts: RaceTimeouts,
    ) -> (String, u128) {
        let begun = Instant::now();
        let won = race(h3, h2, timeouts).await;
        let won = match won {
            Ok(Winner::H3(_)) => "h3".to_owned(),
            Ok(Winner::H2(_, why)) => format!("h2 {why}"),
            Err(error) => error.to_string(),
        };
        (won, begun.elapsed().as_millis())
    }

    const BLOCKED: u64 = 1_000_000;

    #[tokio::test(start_paused = true)]
    async fn http3_wins_if_it_connects_in_time() {
        let first = RaceTimeouts::DEFAULT;
        assert_eq!(outcome(h3(5, None), h2(1, true), first).await, ("h3".into(), 5));
        // With a round trip of 120 ms, TCP and TLS need two round trips.
        assert_eq!(outcome(h3(120, None), h2(240, true), first).await, ("h3".into(), 120));
        // On a busy node TCP is faster, but waits for HTTP/3.
        assert_eq!(outcome(h3(230, None), h2(5, true), first).await, ("h3".into(), 230));
        // On a slow path neither side is ready at the timeout.
        assert_eq!(outcome(h3(320, None), h2(600, true), first).await, ("h3".into(), 320));
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_udp_costs_only_the_http3_timeout() {
        let (first, again) = (RaceTimeouts::DEFAULT, RaceTimeouts::UDP_BLOCKED);
        let timeout = "h2 timeout".to_owned();
        assert_eq!(
            outcome(h3(BLOCKED, None), h2(5, true), first).await,
            (timeout.clone(), 240)
        );
        assert_eq!(
            outcome(h3(BLOCKED, None), h2(5, true), again).await,
            (timeout.clone(), 15)
        );
        assert_eq!(outcome(h3(BLOCKED, None), h2(200, true), first).await, (timeout, 300));
        assert!(first.h3 + again.h3 * 4 <= MS(300));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_ends_the_head_start() {
        let first = RaceTimeouts::DEFAULT;
        let refused = h3(1, Some(Downgrade::Refused));
        assert_eq!(outcome(refused, h2(3, true), first).await, ("h2 refused".into(), 4));
        // A failure also ends the race if TCP is already ready.
        let late = h3(150, Some(Downgrade::Handshake));
        assert_eq!(outcome(late, h2(3, true), first).await, ("h2 handshake".into(), 150));
    }

    #[tokio::test(start_paused = true)]
    async fn tcp_failure_extends_the_http3_timeout() {
        let first = RaceTimeouts::DEFAULT;
        assert_eq!(outcome(h3(400, None), h2(1, false), first).await, ("h3".into(), 400));
        let both = ("connection refused".to_owned(), 1_000);
        assert_eq!(outcome(h3(BLOCKED, None), h2(1, false), first).await, both);
        // A node that is down is detected at once.
        let refused = h3(1, Some(Downgrade::Refused));
        assert_eq!(
            outcome(refused, h2(1, false), first).await,
            ("connection refused".into(), 2)
        );
    }
}
