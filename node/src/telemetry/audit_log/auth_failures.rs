//! Buffers the lines for failed authentications, and summarises floods.
//!
//! Any client can cause these lines. Their rate is bounded, so that they cannot quickly rotate records out of the files.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use api_server::ports::AuthFailure;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::line::{self, FailureSummary};

/// The period of the limits below. It starts with a failure and ends with the summaries.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of failures of one source that get a line each.
const LINES_PER_SOURCE_MAX: u32 = 5;
/// Maximum number of sources that are tracked separately. All others share one summary.
const SOURCES_MAX: usize = 16;

/// Failed authentications that are not written yet. Only [`Self::drain`] ends a window, so a stalled disk cannot grow this.
#[derive(Debug, Default)]
pub(super) struct AuthFailures {
    window: Mutex<Window>,
    has_lines: Notify,
}

#[derive(Debug, Default)]
struct Window {
    end: Option<Instant>,
    lines_by_source: BTreeMap<IpAddr, u32>,
    pending: Vec<AuthFailure>,
    summaries: BTreeMap<Option<IpAddr>, FailureSummary>,
}

impl AuthFailures {
    pub(super) fn record(&self, failure: &AuthFailure) {
        let mut window = self.window.lock();
        window.end.get_or_insert_with(|| Instant::now() + WINDOW);
        let sources = &mut window.lines_by_source;
        let is_tracked = sources.len() < SOURCES_MAX || sources.contains_key(&failure.source);
        if is_tracked {
            let lines = sources.entry(failure.source).or_default();
            if *lines < LINES_PER_SOURCE_MAX {
                *lines += 1;
                window.pending.push(failure.clone());
                self.has_lines.notify_one();
                return;
            }
        }
        let source = is_tracked.then_some(failure.source);
        let summary = window.summaries.entry(source).or_insert(FailureSummary {
            node: failure.node,
            first_wall_ms: failure.wall_ms,
            last_wall_ms: failure.wall_ms,
            codes: BTreeMap::new(),
        });
        summary.last_wall_ms = failure.wall_ms;
        *summary.codes.entry(failure.code).or_default() += 1;
    }

    /// Waits until a line is pending or the window ends.
    pub(super) async fn wait_for_lines(&self) {
        let end = self.window.lock().end;
        match end {
            Some(end) => timeout_at(end, self.has_lines.notified()).await.unwrap_or_default(),
            None => self.has_lines.notified().await,
        }
    }

    /// Appends the pending lines, and the summaries if the window has ended. Returns the number of failures that they cover.
    pub(super) fn drain(&self, out: &mut Vec<u8>) -> u64 {
        let mut window = self.window.lock();
        let mut failures = window.pending.len() as u64;
        for failure in window.pending.drain(..) {
            line::write_auth_failure(&failure, out);
        }
        if window.end.is_some_and(|end| end <= Instant::now()) {
            for (source, summary) in std::mem::take(&mut *window).summaries {
                failures += summary.failures();
                line::write_failure_summary(source, &summary, out);
            }
        }
        failures
    }
}

#[cfg(test)]
mod tests {
    use statemachine::NodeId;

    use super::*;

    fn failure(host: u8, wall_ms: u64) -> AuthFailure {
        let source = IpAddr::from([127, 0, 0, host]);
        AuthFailure {
            wall_ms,
            node: NodeId(1),
            address: (source, 5000).into(),
            source,
            action: "peers.list",
            code: "unauthenticated",
            detail: "two\nlines".to_owned(),
            request_id: "r1".to_owned(),
            transport: "h2",
        }
    }

    async fn next_lines(failures: &AuthFailures) -> (Vec<String>, u64) {
        tokio::time::timeout(2 * WINDOW, failures.wait_for_lines())
            .await
            .unwrap();
        let mut out = Vec::new();
        let count = failures.drain(&mut out);
        let text = String::from_utf8(out).unwrap();
        (text.lines().map(str::to_owned).collect(), count)
    }

    #[tokio::test(start_paused = true)]
    async fn flood_is_counted_exactly_in_a_bounded_number_of_lines() {
        let (failures, start) = (AuthFailures::default(), Instant::now());
        for host in 1..=200 {
            (0..50).for_each(|second| failures.record(&failure(host, second * 1_000)));
        }
        let (lines, count) = next_lines(&failures).await;
        assert_eq!((lines.len(), count, start.elapsed()), (80, 80, Duration::ZERO));
        assert_eq!(
            lines[0],
            concat!(
                r#"{"kind":"authFailure","at":"1970-01-01T00:00:00Z","address":"127.0.0.1:5000","action":"peers.list","#,
                r#""code":"unauthenticated","detail":"two\nlines","requestId":"r1","transport":"h2","node":"1"}"#
            )
        );
        let (lines, count) = next_lines(&failures).await;
        assert_eq!((lines.len(), count, start.elapsed()), (17, 10_000 - 80, WINDOW));
        assert!(lines[0].contains(r#""source":"other","failures":9200"#), "{lines:?}");
        assert_eq!(
            lines[1],
            concat!(
                r#"{"kind":"authFailureSummary","at":"1970-01-01T00:00:49Z","since":"1970-01-01T00:00:05Z","#,
                r#""source":"127.0.0.1","failures":45,"codes":{"unauthenticated":45},"node":"1"}"#
            )
        );
        failures.record(&failure(200, 0));
        assert!(next_lines(&failures).await.0[0].contains("127.0.0.200:5000"));
    }
}
