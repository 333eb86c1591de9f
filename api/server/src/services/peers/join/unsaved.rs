//! `ReportUnsaved`

use std::time::Duration;

use proto::{codes::Code, v1};
use statemachine::{PeerId, ReportUnsaved, UNSAVED_RANGES_MAX, record::HashRange};
use tokio::time::Instant;

use crate::{
    Error,
    call::Call,
    services::{Api, namespaces::namespace_id, presence::failures::printable},
};

/// The number of reports that a peer may send at once. With a process for each shard, one stop can kill many.
const REPORTS_AT_ONCE: u32 = 256;
/// The time after which a peer may send one more report.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

impl Api {
    /// Checks the caller and its rate, and converts its report.
    pub(super) fn unsaved_command(
        &self,
        call: &Call,
        message: &v1::ReportUnsavedRequest,
    ) -> Result<ReportUnsaved, Error> {
        let id = self.core.calling_peer(call, &message.id)?;
        let Some(secret_hash) = call.principal.secret_hash else {
            return Err(self.core.deny_without_secret(call, &id));
        };
        let namespace = namespace_id("namespace", &message.namespace)?;
        let ranges = parse_ranges(&message.ranges)?;

        self.count_unsaved_report(&id)?;
        Ok(ReportUnsaved {
            id,
            secret_hash,
            namespace,
            ranges,
            detail: printable(&message.detail),
        })
    }

    /// Enforces the rate. Reports that apply rejects count too, because each writes an audit record.
    fn count_unsaved_report(&self, peer: &PeerId) -> Result<(), Error> {
        let taken = self
            .unsaved_reports
            .try_take(peer.as_str(), REPORT_INTERVAL, REPORTS_AT_ONCE, Instant::now());
        taken.map_err(|wait| {
            let detail = format!("cannot record the report: peer `{peer}` has sent too many");
            Error::new(Code::RateLimited, detail)
                .hint("retry after `retryAfterMs`, and put the ranges of several processes into one report")
                .with(|problem| {
                    problem.limit = format!("{REPORTS_AT_ONCE} at once, then one in {REPORT_INTERVAL:?}");
                    problem.retry_after_ms = u32::try_from(wait.as_millis() + 1).unwrap_or(u32::MAX);
                })
        })
    }
}

fn parse_ranges(given: &[v1::HashRange]) -> Result<Vec<(u64, u64)>, Error> {
    if !(1..=UNSAVED_RANGES_MAX).contains(&given.len()) {
        return Err(Error::invalid(
            "ranges",
            format!("1 to {UNSAVED_RANGES_MAX} ranges are needed"),
        ));
    }
    let ranges = given.iter().map(|range| {
        let range = HashRange::parse(&range.first, &range.last)?;
        Some((range.first, range.last))
    });
    let invalid = || {
        Error::invalid(
            "ranges",
            "each bound has 16 hex digits, and `first` is not above `last`",
        )
    };
    ranges.collect::<Option<_>>().ok_or_else(invalid)
}
