//! Reports problems that only the node itself can detect: low disk space, a corrupt state, or a wall clock jump away
//! from mesh time. The leader also measures clocks. But a node whose clock is past the other certificates' expiry
//! refuses their connections, and cannot be measured.

use std::time::Duration;

use api_input::duration::humanize_ms;
use raft::Error;
use statemachine::cluster::AlarmKind;

use crate::{
    checkup::{clear_alarm, raise_alarm},
    controller::{Controller, Node, PassOutcome},
};

/// A larger wall clock jump is not a routine correction. No alarm limit is this wide.
const JUMP_MS: i64 = 600_000;

/// Raises and clears this node's own alarms.
#[derive(Default)]
pub(crate) struct LocalAlarms {
    /// The last offset of the wall clock from the monotonic clock, in ms.
    ahead_ms: Option<i64>,
}

impl LocalAlarms {
    /// Raises `CLOCK` if the wall clock has jumped away from mesh time. The leader clears it once it measures a correct
    /// clock.
    async fn check_clock(&mut self, node: &Node) -> Result<(), Error> {
        let (wall_ms, own) = (node.clock.wall_ms(), node.handle.node());
        let monotonic_ms = u64::try_from(node.clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        let ahead_ms = wall_ms.cast_signed().saturating_sub(monotonic_ms.cast_signed());
        let jump_ms = ahead_ms.saturating_sub(*self.ahead_ms.get_or_insert(ahead_ms));
        let view = node.handle.view();
        if jumped_away(jump_ms, wall_ms, view.state().mesh.stamp().mesh_time_ms) {
            let direction = if jump_ms < 0 { "back" } else { "ahead" };
            let detail = format!(
                "its clock has jumped {} {direction}, by its own monotonic clock",
                humanize_ms(jump_ms.unsigned_abs())
            );
            // On failure the offset is not updated, so the next pass retries.
            raise_alarm(node, own, AlarmKind::Clock, detail).await?;
        }
        self.ahead_ms = Some(ahead_ms);
        Ok(())
    }
}

/// Returns true if a large jump to `wall_ms` moved the wall clock further from mesh time.
fn jumped_away(jump_ms: i64, wall_ms: u64, mesh_ms: u64) -> bool {
    let before_ms = wall_ms.saturating_add_signed(jump_ms.saturating_neg());
    jump_ms.saturating_abs() > JUMP_MS && wall_ms.abs_diff(mesh_ms) > before_ms.abs_diff(mesh_ms)
}

impl Controller for LocalAlarms {
    fn name(&self) -> &'static str {
        "standing"
    }

    fn period(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn runs_while_frozen(&self) -> bool {
        true
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        let own = node.handle.node();
        if node.handle.view().state().cluster.is_removed(own) {
            return Ok(PassOutcome::Idle);
        }
        self.check_clock(node).await?;
        let health = node.handle.health();
        if let Some(detail) = health.corruption() {
            raise_alarm(node, own, AlarmKind::Corrupt, detail).await?;
        }
        if let Some(disk) = health.disk() {
            let (free, mark) = (disk.free_bytes, disk.min_free_bytes);
            if disk.is_low {
                let detail = format!("{free} bytes are free on its disk, the threshold is {mark}");
                raise_alarm(node, own, AlarmKind::NoSpace, detail).await?;
            } else {
                let reason = format!("{free} bytes are free again, the threshold is {mark}");
                clear_alarm(node, own, AlarmKind::NoSpace, reason).await?;
            }
        }
        Ok(PassOutcome::Idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESH_MS: u64 = 50 * 365 * 86_400_000;
    const YEAR_MS: i64 = 365 * 86_400_000;

    #[test]
    fn clock_jump_away_is_distinguished_from_correction() {
        let jumps = |jump_ms, to_ms: i64| jumped_away(jump_ms, MESH_MS.saturating_add_signed(to_ms), MESH_MS);
        assert!(jumps(YEAR_MS, YEAR_MS) && jumps(-YEAR_MS, -YEAR_MS));
        assert!(!jumps(-YEAR_MS, 0) && !jumps(YEAR_MS, 0));
        assert!(!jumps(0, 0) && !jumps(0, YEAR_MS));
        // If the clock was already wrong, only a jump further away counts.
        assert!(jumps(2 * YEAR_MS, YEAR_MS + 1) && !jumps(2 * YEAR_MS, YEAR_MS - 1));
        // Smaller jumps come from corrections or machine pauses.
        assert!(!jumps(JUMP_MS, JUMP_MS) && jumps(JUMP_MS + 1, JUMP_MS + 1));
    }
}
