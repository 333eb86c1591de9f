//! The crash brake's rule: it decides if the crashes of one shard's owners are that shard's fault.
//!
//! Two crashes in a row prove little. A dead peer's shards spread over all other peers, so any second kill hits some of
//! them. A shard therefore waits only if its streak of crashes has one of the signs in [`Streak::is_to_blame`].

use statemachine_rules::backoff::Backoff;

/// The first and the longest wait of a shard. Each further crash doubles it.
const WAIT: Backoff = Backoff::from_secs(15, 300);
/// A crash within this time after a takeover is blamed on the new shards at once, in ms.
const PROMPT_CRASH_MS: u64 = 5_000;
/// An owner that survives this long ends every streak, in ms. The longest wait would hardly slow rarer crashes.
pub(super) const PROBATION_MAX_MS: u64 = 300_000;
/// Two peers are often killed without a replacement, for example in a first trial of three.
const UNREPLACED_MIN: u64 = 3;
/// One in this many kills of a random peer may make an innocent shard wait.
const KILLS_PER_MISTAKE: u64 = 1_000;

/// A proven crash of a service's peer.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Crash {
    /// Its mesh time.
    pub at_ms: u64,
    /// The mesh time of the service's previous crash.
    pub previous_ms: Option<u64>,
    /// The number of shards that the peer owned.
    pub shards: u64,
    /// The number of the service's other peers that are not dead.
    pub survivors: u64,
}

/// The crashes in a row of one shard's owners. The default is the streak after a death that was no proven crash.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Streak {
    last: Crash,
    /// The mesh time at which the next owner took the shard over; none until then.
    taken_ms: Option<u64>,
    /// The longest time from a takeover to the next crash, in ms.
    longest_life_ms: Option<u64>,
    /// The number of the latest crashes that each left the service smaller than the one before.
    unreplaced: u64,
    /// The service's latest crashes have all hit this shard. This many shards were hit by the first of them.
    suspects: u64,
    /// Kills of random peers would go on to hit one in this many of those suspects every time.
    odds: u64,
    /// The number of times that the shard had to wait.
    waits: u32,
}

impl Streak {
    /// Returns the streak that begins with this crash.
    fn begin(crash: Crash) -> Self {
        Self {
            last: crash,
            unreplaced: 1,
            suspects: crash.shards,
            odds: 1,
            ..Self::default()
        }
    }

    /// Returns true if the shard has had no new owner since the last crash.
    pub fn awaits_takeover(&self) -> bool {
        self.taken_ms.is_none()
    }

    /// Returns the streak after the shard's next owner has taken it over.
    pub fn after_takeover(self, now_ms: u64) -> Self {
        Self {
            taken_ms: Some(now_ms),
            ..self
        }
    }

    /// Returns the streak after the shard's owner has crashed. That is a new streak if the owner survived its probation.
    pub fn after_crash(self, crash: Crash) -> Self {
        let life_ms = self.taken_ms.map(|taken_ms| crash.at_ms.saturating_sub(taken_ms));
        let Some(life_ms) = life_ms.filter(|life_ms| *life_ms <= self.probation_ms()) else {
            return Self::begin(crash);
        };

        let mut next = Self::begin(crash);
        next.longest_life_ms = self.longest_life_ms.max(Some(life_ms));
        if crash.survivors < self.last.survivors {
            next.unreplaced = self.unreplaced + 1;
        }
        if crash.previous_ms == Some(self.last.at_ms) {
            // Replacements do not raise the odds, because a rolling restart spares the newest peer.
            next.odds = self.odds.saturating_mul(self.last.survivors);
            next.suspects = self.suspects;
        }

        if self.waits > 0 || next.is_to_blame(life_ms) {
            next.waits = self.waits.saturating_add(1);
        }
        next
    }

    /// Returns the mesh time until which the shard must wait after its last crash, if it must.
    pub fn wait_until_ms(&self) -> Option<u64> {
        let doublings = self.waits.checked_sub(1)?;
        Some(self.last.at_ms.saturating_add(WAIT.delay_ms(doublings)))
    }

    /// Returns a key that is greater for the streak with more evidence.
    pub fn severity(&self) -> (u32, u64, u64) {
        (self.waits, self.unreplaced, self.odds)
    }

    /// Returns the time for which an owner must survive to end the streak, in ms.
    ///
    /// It follows the pace of the earlier crashes, so that a kill soon after the program's repair is not blamed on the shard.
    fn probation_ms(&self) -> u64 {
        self.longest_life_ms.map_or(PROBATION_MAX_MS, |life_ms| {
            life_ms.saturating_mul(2).clamp(PROMPT_CRASH_MS, PROBATION_MAX_MS)
        })
    }

    /// Returns true if the shard probably caused the last crash, which came `life_ms` after the takeover.
    fn is_to_blame(&self, life_ms: u64) -> bool {
        let is_prompt = life_ms <= PROMPT_CRASH_MS;
        // A shrinking service runs out of peers before the odds are high enough.
        let has_halved_service = self.unreplaced >= UNREPLACED_MIN.max(self.last.survivors);
        let is_beyond_chance = self.odds >= self.suspects.saturating_mul(KILLS_PER_MISTAKE);
        is_prompt || has_halved_service || is_beyond_chance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each owner of a shard crash `life_ms` after its takeover. Each owner has ten shards.
    /// Returns the streak after each crash.
    fn streaks(life_ms: u64, survivors: impl IntoIterator<Item = u64>) -> Vec<Streak> {
        let mut streaks: Vec<Streak> = Vec::new();
        for survivors in survivors {
            let before = streaks.last().copied().unwrap_or_default();
            let taken_ms = before.wait_until_ms().unwrap_or(before.last.at_ms);
            let crash = Crash {
                at_ms: taken_ms + life_ms,
                previous_ms: Some(before.last.at_ms),
                shards: 10,
                survivors,
            };
            if streaks.is_empty() {
                streaks.push(Streak::begin(crash));
            } else {
                streaks.push(before.after_takeover(taken_ms).after_crash(crash));
            }
        }
        streaks
    }

    fn crashes_until_wait(life_ms: u64, survivors: impl IntoIterator<Item = u64>) -> Option<usize> {
        let streaks = streaks(life_ms, survivors);
        let index = streaks.iter().position(|streak| streak.wait_until_ms().is_some())?;
        Some(index + 1)
    }

    #[test]
    fn prompt_crash_of_the_second_owner_makes_the_shard_wait() {
        assert_eq!(crashes_until_wait(5_000, [5; 9]), Some(2));
    }

    #[test]
    fn slow_crashes_end_half_of_a_service_that_is_not_replenished() {
        for life_ms in [6_000, 60_000, 300_000] {
            assert_eq!(crashes_until_wait(life_ms, (0..6).rev()), Some(3), "{life_ms}");
        }
        assert_eq!(crashes_until_wait(6_000, (0..8).rev()), Some(4));
    }

    #[test]
    fn slow_crashes_in_a_larger_service_exceed_chance_sooner() {
        let crashes = [2, 5, 19, 199].map(|survivors| crashes_until_wait(6_000, [survivors; 20]));
        assert_eq!(crashes, [Some(15), Some(7), Some(5), Some(3)]);
    }

    #[test]
    fn slow_crashes_in_a_pair_that_is_replenished_look_like_a_rolling_restart() {
        assert_eq!(crashes_until_wait(6_000, [1; 100]), None);
    }

    #[test]
    fn two_of_three_peers_may_be_killed_for_good() {
        assert_eq!(crashes_until_wait(6_000, [2, 1]), None);
    }

    #[test]
    fn crashes_over_five_minutes_apart_are_unrelated() {
        assert_eq!(crashes_until_wait(300_001, (0..20).rev()), None);
    }

    #[test]
    fn crash_elsewhere_in_the_service_resets_the_odds() {
        let sixth = streaks(6_000, [5; 6])[5];
        let seventh_after = |previous_ms| Crash {
            at_ms: sixth.last.at_ms + 6_000,
            previous_ms: Some(previous_ms),
            ..sixth.last
        };
        let taken = sixth.after_takeover(sixth.last.at_ms);
        assert_eq!(taken.after_crash(seventh_after(sixth.last.at_ms)).waits, 1);
        assert_eq!(taken.after_crash(seventh_after(sixth.last.at_ms + 1)).waits, 0);
    }

    #[test]
    fn each_further_crash_doubles_the_wait_up_to_five_minutes() {
        let streaks = streaks(6_000, [5, 4, 3, 5, 5, 5, 5, 5, 5]);
        let waits = streaks
            .iter()
            .filter_map(|streak| Some((streak.wait_until_ms()? - streak.last.at_ms) / 1_000));
        assert_eq!(Vec::from_iter(waits), [15, 30, 60, 120, 240, 300, 300]);
    }

    #[test]
    fn owner_that_survives_twice_as_long_as_its_predecessors_ends_the_streak() {
        let taken = streaks(6_000, [5, 4, 3])[2].after_takeover(100_000);
        let waits = [112_000, 112_001].map(|at_ms| taken.after_crash(Crash { at_ms, ..taken.last }).waits);
        assert_eq!(waits, [2, 0]);
    }
}
