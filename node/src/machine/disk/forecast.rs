//! Forecasts when the history fills a disk. The growth rate comes from the history itself, so it survives restarts.

use std::sync::Arc;
use std::time::Duration;

use controllers::MemberMeasurement;
use parking_lot::Mutex;
use raft::env::Clock;
use raft::{DiskForecast, Handle, View};
use statemachine::record::Settings;

const DAY_MS: u64 = 86_400_000;
/// The growth rate is the average of this period, which includes a weekend.
const WINDOW_MS: u64 = 7 * DAY_MS;
/// If history outlives `retention.history_archived` by more than this, no job archives it, and that limit has no effect.
const ARCHIVE_DELAY_MS_MAX: u64 = 8 * DAY_MS;

/// The size and growth of a node's history.
#[derive(Clone, Copy, Debug)]
struct Growth {
    bytes: u64,
    revisions: u64,
    bytes_per_day: u64,
    /// The age of the oldest revision.
    age_ms: u64,
}

impl Growth {
    /// Reads a few dozen history rows. Blocks.
    fn measure(view: &View, wall_ms: u64) -> Option<Self> {
        let (now_ms, oldest) = (view.state().mesh.stamp().mesh_time_at(wall_ms), view.oldest());
        let age_ms = now_ms.saturating_sub(view.unit(oldest).ok()??.unit.stamp.mesh_time_ms);
        let recent = view.history_bytes(view.first_since(now_ms.saturating_sub(WINDOW_MS)).ok()?);
        Some(Self {
            bytes: view.history_bytes(oldest),
            revisions: view.position().revision.next().0.saturating_sub(oldest.0),
            // A young history counts as a day old, so that its first burst is not taken for a rate.
            bytes_per_day: scale(recent, DAY_MS, age_ms.clamp(DAY_MS, WINDOW_MS)),
            age_ms,
        })
    }

    /// Returns the time until the history has grown by `room` bytes, or `None` if the retention stops it before.
    fn time_to_fill(self, room: u64, settings: &Settings) -> Option<Duration> {
        let by_age = |kept_ms| (kept_ms > 0).then(|| scale(self.bytes_per_day, kept_ms, DAY_MS));
        let is_archived = self.age_ms <= settings.history_archived_ms + ARCHIVE_DELAY_MS_MAX;
        let by_archive = by_age(settings.history_archived_ms).filter(|_| is_archived);
        let kept = settings.history_revisions;
        let by_count = (kept > 0).then(|| scale(self.bytes, kept, self.revisions));
        let mut limits = [by_age(settings.history_ms), by_archive, by_count]
            .into_iter()
            .flatten();
        let fits = limits.any(|bytes| bytes <= self.bytes.saturating_add(room));
        (self.bytes_per_day > 0 && !fits).then(|| Duration::from_millis(scale(room, DAY_MS, self.bytes_per_day)))
    }
}

/// Returns `value * times / per`.
fn scale(value: u64, times: u64, per: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(times) / u128::from(per.max(1))).unwrap_or(u64::MAX)
}

/// Forecasts for this node, or on the leader for the member with the least free space. Blocks.
fn forecast(handle: &Handle, members: &[MemberMeasurement], wall_ms: u64) -> Option<DiskForecast> {
    let (view, disk) = (handle.view(), handle.health().disk()?);
    let growth = Growth::measure(&view, wall_ms)?;
    let others = members.iter().filter(|member| member.node != handle.node());
    let others = others.filter_map(|member| Some((member.free_bytes?, member.node)));
    let (free_bytes, node) = others.fold((disk.free_bytes, handle.node()), Ord::min);
    let room = free_bytes.saturating_sub(disk.min_free_bytes);
    Some(DiskForecast {
        history_bytes: growth.bytes,
        bytes_per_day: growth.bytes_per_day,
        node,
        full_in: growth.time_to_fill(room, view.state().mesh.settings()),
    })
}

/// Updates the forecast periodically until the task is aborted.
pub async fn run(
    handle: Handle,
    members: Arc<Mutex<Vec<MemberMeasurement>>>,
    clock: Arc<dyn Clock>,
    interval: Duration,
) {
    loop {
        let (node, members, wall_ms) = (handle.clone(), members.lock().clone(), clock.wall_ms());
        match tokio::task::spawn_blocking(move || forecast(&node, &members, wall_ms)).await {
            Ok(Some(forecast)) => handle.health().set_forecast(forecast),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot forecast the disk space"),
        }
        tokio::time::sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_fills_unless_the_retention_stops_the_growth_first() {
        let growth = Growth {
            bytes: 1_000,
            revisions: 100,
            bytes_per_day: 50,
            age_ms: 20 * DAY_MS,
        };
        let days = |growth: Growth, history_days: u64, history_revisions| {
            let settings = Settings {
                history_ms: history_days * DAY_MS,
                history_revisions,
                ..Settings::default()
            };
            growth.time_to_fill(500, &settings).map(|time| time.as_secs() / 86_400)
        };
        assert_eq!(days(growth, 0, 0), Some(10));
        assert_eq!((days(growth, 30, 0), days(growth, 31, 0)), (None, Some(10)));
        assert_eq!((days(growth, 0, 150), days(growth, 0, 151)), (None, Some(10)));
        assert_eq!(days(growth, 31, 150), None, "the stricter limit applies");
        let idle = Growth {
            bytes_per_day: 0,
            ..growth
        };
        assert_eq!(days(idle, 0, 0), None);
    }

    #[test]
    fn limit_of_archived_history_counts_only_while_it_takes_effect() {
        let settings = Settings {
            history_archived_ms: 10 * DAY_MS,
            ..Settings::default()
        };
        let fills = |age_days: u64| {
            let growth = Growth {
                bytes: 1_000,
                revisions: 100,
                bytes_per_day: 50,
                age_ms: age_days * DAY_MS,
            };
            growth.time_to_fill(500, &settings).is_some()
        };
        assert!(!fills(11));
        assert!(fills(20));
    }
}
