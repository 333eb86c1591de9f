//! The report of a process that was killed before it had saved its changes.

use std::{cmp::Reverse, time::Duration};

use proto::v1::{self, ReportUnsavedRequest};
use statemachine_rules::{UNSAVED_RANGES_MAX, range::format_hash};

use super::{Member, registrar::with_timeout};
use crate::{Error, Result, methods, shards::HashRange};

const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl Member {
    /// Reports that changes of the keys in `ranges` may be lost, because a process was killed before it had saved them.
    /// `mesh status` and `mesh why` then show `detail`, which must contain no key. Without ranges, nothing is reported.
    ///
    /// Call it before [`Member::stop`] or [`Member::abort`] has ended the peer. It takes at most 3 s.
    ///
    /// # Errors
    /// The peer has ended, or the mesh does not respond in time.
    pub async fn report_unsaved(&self, namespace: &str, ranges: &[HashRange], detail: &str) -> Result<()> {
        if ranges.is_empty() {
            return Ok(());
        }
        let Some(client) = self.client() else {
            let detail = format!("cannot report unsaved changes: peer {} has ended", self.id);
            return Err(Error::invalid(detail, "report them before the peer stops"));
        };

        let ranges = cover(ranges, UNSAVED_RANGES_MAX)
            .into_iter()
            .map(|range| v1::HashRange {
                first: format_hash(range.first),
                last: format_hash(range.last),
            });
        let request = ReportUnsavedRequest {
            id: self.id().to_owned(),
            namespace: namespace.to_owned(),
            ranges: ranges.collect(),
            detail: detail.to_owned(),
            ..ReportUnsavedRequest::default()
        };
        let report = client.call::<methods::ReportUnsaved>(request, with_timeout(REPORT_TIMEOUT));
        report.await.map(drop)
    }
}

/// Returns at most `count_max` ranges that contain all given ones, and as few other hashes as possible.
fn cover(ranges: &[HashRange], count_max: usize) -> Vec<HashRange> {
    let mut sorted = ranges.to_vec();
    sorted.sort_by_key(|range| range.first);

    // Each gap is the last covered hash before it, and the first one after it.
    let mut gaps = Vec::new();
    let mut whole = sorted[0];
    for range in &sorted[1..] {
        if range.first.saturating_sub(whole.last) > 1 {
            gaps.push((whole.last, range.first));
        }
        whole.last = whole.last.max(range.last);
    }

    gaps.sort_by_key(|(before, after)| Reverse(after - before));
    gaps.truncate(count_max - 1);
    gaps.sort_unstable();

    let mut covering = Vec::new();
    for (before, after) in gaps {
        covering.push(HashRange { last: before, ..whole });
        whole.first = after;
    }
    covering.push(whole);
    covering
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_joined_across_their_narrowest_gaps() {
        let ranges =
            |bounds: &[(u64, u64)]| Vec::from_iter(bounds.iter().map(|&(first, last)| HashRange { first, last }));
        let given = ranges(&[(50, u64::MAX), (0, 9), (10, 12), (2, 3), (20, 21), (60, 70)]);

        assert_eq!(cover(&given, 9), ranges(&[(0, 12), (20, 21), (50, u64::MAX)]));
        assert_eq!(cover(&given, 2), ranges(&[(0, 21), (50, u64::MAX)]));
        assert_eq!(cover(&given, 1), ranges(&[(0, u64::MAX)]));
    }
}
