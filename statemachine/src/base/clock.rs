//! Mesh time: the only clock that the replicated state may depend on.
//!
//! A leader advances mesh time with its monotonic clock, and slews it towards its wall clock at a bounded rate. A wall
//! clock that jumps by a year therefore cannot expire or freeze anything. Mesh time still converges to wall time once
//! the clocks are correct.
//!
//! Leases rely on one bound: since any committed stamp, mesh time has advanced by at most the real time plus the slew.
//! The bound also holds across elections. A new leader continues from the last stamp in the log, and adds only the time
//! that it has measured since it applied that stamp ([`LastStamp`]).

/// Maximum slew of mesh time towards wall time, in ms per elapsed second.
pub const SLEW_MS_PER_S: u64 = 100;

/// The mesh time of the last stamped entry that a node has applied, and the moment at which it did so.
///
/// A node that has just started knows no earlier moment than its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastStamp {
    /// The entry's mesh time, in ms.
    pub mesh_ms: u64,
    /// The node's monotonic clock, in ms.
    pub applied_ms: u64,
}

impl LastStamp {
    /// Returns the mesh time from which this node would continue as a leader. A mesh without time starts at wall time.
    ///
    /// Time counts only if both clocks agree that it has passed. A wrong wall clock can thus lose quiet time, but never
    /// add any, and a monotonic clock that runs fast for months cannot take mesh time past the wall clock.
    #[must_use]
    pub fn mesh_time_at(self, monotonic_ms: u64, wall_ms: u64) -> u64 {
        if self.mesh_ms == 0 {
            return wall_ms;
        }

        let by_monotonic_ms = monotonic_ms.saturating_sub(self.applied_ms);
        let by_wall_ms = wall_ms.saturating_sub(self.mesh_ms);
        self.mesh_ms + by_monotonic_ms.min(by_wall_ms)
    }
}

/// A leader's mesh clock. Sans-IO: the caller reads the clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeshClock {
    mesh_ms: u64,
    monotonic_ms: u64,
}

impl MeshClock {
    /// Starts from a mesh time at a reading of the monotonic clock.
    #[must_use]
    pub fn take_over(mesh_ms: u64, monotonic_ms: u64) -> Self {
        Self { mesh_ms, monotonic_ms }
    }

    /// Returns mesh time for a reading of both clocks. It never decreases.
    pub fn now(&mut self, monotonic_ms: u64, wall_ms: u64) -> u64 {
        let elapsed = monotonic_ms.saturating_sub(self.monotonic_ms);
        if elapsed == 0 {
            return self.mesh_ms;
        }
        let unslewed = self.mesh_ms.saturating_add(elapsed);
        let bound = slew_bound(elapsed, self.monotonic_ms, monotonic_ms);
        let slewed = if wall_ms > unslewed {
            unslewed.saturating_add(bound.min(wall_ms - unslewed))
        } else {
            unslewed.saturating_sub(bound.min(unslewed - wall_ms))
        };
        self.mesh_ms = slewed.max(self.mesh_ms);
        self.monotonic_ms = self.monotonic_ms.max(monotonic_ms);
        self.mesh_ms
    }
}

/// Counts the whole slew steps between two readings, so that the total slew does not depend on how often the clock is
/// read.
fn slew_bound(elapsed: u64, from_ms: u64, to_ms: u64) -> u64 {
    const STEP_MS: u64 = 1000 / SLEW_MS_PER_S;
    let steps = to_ms / STEP_MS - from_ms / STEP_MS;
    steps.min(elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 86_400_000;

    #[test]
    fn wall_clock_jump_moves_mesh_time_only_by_the_slew() {
        let start = 50 * YEAR_MS;
        for wall in [start - YEAR_MS, start + YEAR_MS] {
            let mut clock = MeshClock::take_over(start, 0);
            let mut last = start;
            for tick in 1..=600 {
                let now = clock.now(tick * 100, wall);
                assert!(now >= last, "stepped back");
                last = now;
            }
            let moved = last - start;
            assert!((54_000..=66_000).contains(&moved), "60 s became {moved} ms");
        }
    }

    #[test]
    fn quiet_time_counts_only_as_far_as_both_clocks_agree() {
        let start = 50 * YEAR_MS;
        let last = LastStamp {
            mesh_ms: start,
            applied_ms: 7_000,
        };

        assert_eq!(last.mesh_time_at(67_000, start + 60_000), start + 60_000);
        assert_eq!(last.mesh_time_at(67_000, start + YEAR_MS), start + 60_000);
        assert_eq!(last.mesh_time_at(67_000, start + 59_000), start + 59_000);
        assert_eq!(last.mesh_time_at(67_000, start - YEAR_MS), start);
    }

    #[test]
    fn mesh_time_converges_to_wall_time() {
        let start = 50 * YEAR_MS;
        let mut clock = MeshClock::take_over(start, 0);
        for tick in 1..=200 {
            clock.now(tick * 100, start + 1000 + tick * 100);
        }
        assert_eq!(clock.now(20_001, start + 21_001), start + 21_001);
    }

    #[test]
    fn slew_is_independent_of_reading_frequency() {
        let start = 50 * YEAR_MS;
        let mut often = MeshClock::take_over(start, 0);
        (1..=10_000).for_each(|ms| {
            often.now(ms, start + YEAR_MS);
        });
        let mut once = MeshClock::take_over(start, 0);
        assert_eq!(often.now(10_001, start + YEAR_MS), once.now(10_001, start + YEAR_MS));
    }
}
