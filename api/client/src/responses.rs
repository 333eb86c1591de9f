//! Evidence that the mesh is there: an unbroken run of its responses. No IO.

use std::time::Duration;

use tokio::time::Instant;

/// Failures end a run once its last response is this old. Single failures and elections must not hide a stuck map.
const GAP_MAX: Duration = Duration::from_secs(5);

/// The latest run of responses to one kind of call.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Responses {
    run: Option<Run>,
    /// True if a call has failed since the last response.
    has_failed: bool,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    first: Instant,
    last: Instant,
}

impl Responses {
    /// Records a call that got a response, or one that failed.
    pub(crate) fn record(&mut self, has_response: bool) {
        if has_response {
            let last = Instant::now();
            let first = self.unbroken_run().map_or(last, |run| run.first);
            self.run = Some(Run { first, last });
        }
        self.has_failed = !has_response;
    }

    /// Returns the time for which the mesh has provably been there after `start`. It is zero while the mesh is away.
    ///
    /// The time ends at the last response, not now: the next call may fail.
    pub(crate) fn span_after(&self, start: Option<Instant>) -> Duration {
        let Some(run) = self.unbroken_run() else {
            return Duration::ZERO;
        };
        let start = start.map_or(run.first, |start| start.max(run.first));
        run.last.saturating_duration_since(start)
    }

    fn unbroken_run(&self) -> Option<Run> {
        self.run.filter(|run| !self.has_failed || run.last.elapsed() <= GAP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records one call a second: `+` for a response, `-` for a failure, and a space for no call.
    async fn span_s(calls: &str) -> u64 {
        let mut responses = Responses::default();
        for call in calls.chars() {
            if call != ' ' {
                responses.record(call == '+');
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        responses.span_after(None).as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_outlasts_single_failures_and_begins_anew_after_an_outage() {
        assert_eq!(span_s("++-++--+").await, 7);
        assert_eq!(span_s("+         +      ").await, 10);
        assert_eq!(span_s("++++------").await, 0);
        assert_eq!(span_s("++++------++").await, 1);
    }
}
