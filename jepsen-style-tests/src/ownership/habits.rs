//! The habits of real servers, which the seed gives to the services of the habits workload.

use rand::{
    SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use super::fleet::{Mode, mode};

/// Stands for `--per-shard` in place of a value of `--cache`.
pub(super) const PER_SHARD: &str = "per-shard";

const SERVICES: [Mode; 5] = [
    mode("habits-none", "none", "never"),
    mode("habits-token", "token", "per-token"),
    mode("habits-hooks", "hooks", "always"),
    mode("habits-restart", "restart", "always"),
    mode("habits-per-shard", PER_SHARD, "always"),
];

/// A service that saves only at `SIGTERM`, which the manual forbids under `--cache none`. The next owner of a shard reads
/// old values, so this service must lose updates. If it loses none, the run could not have seen a loss.
pub(super) const CONTROL: Mode = Mode {
    habits: Some(Habits {
        early_headers: false,
        key_locks: false,
        saves: Saves::AtStop,
        long_polls: false,
        wrapper: &[],
    }),
    ..mode("habits-control", "none", "never")
};

/// The shell passes no signal on, and `timeout` starts a process group of its own.
const WRAPPERS: [&[&str]; 2] = [&["sh", "-c", "\"$@\"; exit $?", "sh"], &["timeout", "2d"]];

/// The behaviour of one service. `counter_service.py` describes each habit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Habits {
    early_headers: bool,
    key_locks: bool,
    pub(super) saves: Saves,
    pub(super) long_polls: bool,
    /// The words before the service's command.
    pub(super) wrapper: &'static [&'static str],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Saves {
    #[default]
    AtOnce,
    AfterDelay,
    AtStop,
}

impl Habits {
    /// Returns the arguments for `counter_service.py`.
    pub(super) fn arguments(self) -> impl Iterator<Item = &'static str> {
        chosen([
            (self.early_headers, "early-headers"),
            (self.key_locks, "key-locks"),
            (self.saves == Saves::AfterDelay, "saves-after-delay"),
            (self.saves == Saves::AtStop, "saves-at-stop"),
            (self.long_polls, "long-polls"),
        ])
    }

    /// Returns the flags that the agent's manual requires for these habits.
    pub(super) fn flags(self) -> impl Iterator<Item = &'static str> {
        chosen([
            (self.saves == Saves::AfterDelay, "--settle=2s"),
            (self.long_polls, "--streams=GET:/poll"),
        ])
    }
}

fn chosen<const N: usize>(words: [(bool, &'static str); N]) -> impl Iterator<Item = &'static str> {
    words
        .into_iter()
        .filter_map(|(is_chosen, word)| is_chosen.then_some(word))
}

/// Returns the services of a seed, and [`CONTROL`]. At least one service has a habit that loses updates whenever its
/// agent gives a shard up too early.
pub(super) fn draw(seed: u64) -> Vec<Mode> {
    let is_demanding = |mode: &Mode| {
        let habits = mode.habits.unwrap_or_default();
        (mode.cache == "token" && habits.key_locks) || (mode.cache == "restart" && habits.saves == Saves::AtStop)
    };
    let mut rng = StdRng::seed_from_u64(seed);
    loop {
        let mut modes = deal(&mut rng);
        if modes.iter().any(is_demanding) {
            modes.push(CONTROL);
            return modes;
        }
    }
}

/// Gives each habit to three of the five services.
fn deal(rng: &mut StdRng) -> Vec<Mode> {
    let [early_headers, key_locks, saves_later, long_polls, is_wrapped] = std::array::from_fn(|_| {
        let mut has_habit = [true, true, true, false, false];
        has_habit.shuffle(rng);
        has_habit
    });
    let with_habits = |(index, mode): (usize, Mode)| {
        let wrapper = WRAPPERS.choose(rng).filter(|_| is_wrapped[index]);
        let habits = Some(Habits {
            early_headers: early_headers[index],
            key_locks: key_locks[index],
            saves: match (saves_later[index], mode.cache) {
                (false, _) => Saves::AtOnce,
                // These services are not told of a move.
                (true, "none" | "token") => Saves::AfterDelay,
                (true, _) => Saves::AtStop,
            },
            long_polls: long_polls[index],
            wrapper: wrapper.copied().unwrap_or_default(),
        });
        Mode { habits, ..mode }
    };
    SERVICES.into_iter().enumerate().map(with_habits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_decides_the_habits_and_only_the_control_is_misconfigured() {
        for seed in 0..20 {
            let modes = draw(seed);
            assert!(modes == draw(seed) && modes != draw(seed + 1));
            let habits = modes.iter().filter_map(|mode| mode.habits);
            assert_eq!(habits.filter(|habits| habits.early_headers).count(), 3);

            let misconfigured = Vec::from_iter(modes.into_iter().filter(saves_after_its_shards_have_left));
            assert_eq!(misconfigured, [CONTROL]);
        }
    }

    fn saves_after_its_shards_have_left(mode: &Mode) -> bool {
        mode.cache == "none" && mode.habits.unwrap().saves == Saves::AtStop
    }
}
