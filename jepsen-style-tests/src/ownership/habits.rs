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

/// Returns the services of a seed. At least one of them is sure to lose updates under the agent of 0.3.0.
pub(super) fn draw(seed: u64) -> Vec<Mode> {
    let is_demanding = |mode: &Mode| {
        let habits = mode.habits.unwrap_or_default();
        (mode.cache == "token" && habits.key_locks) || (mode.cache == "restart" && habits.saves == Saves::AtStop)
    };
    let mut rng = StdRng::seed_from_u64(seed);
    loop {
        let modes = deal(&mut rng);
        if modes.iter().any(is_demanding) {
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

/// Removes the service and the habits whose flags the agent of 0.3.0 would refuse.
pub(super) fn limit_to_0_3_0(modes: &mut Vec<Mode>) {
    modes.retain(|mode| mode.cache != PER_SHARD);
    for habits in modes.iter_mut().filter_map(|mode| mode.habits.as_mut()) {
        habits.long_polls = false;
        if habits.saves == Saves::AfterDelay {
            habits.saves = Saves::AtOnce;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_decides_the_habits_and_those_for_0_3_0_need_no_flag() {
        for seed in 0..20 {
            let mut modes = draw(seed);
            assert!(modes == draw(seed) && modes != draw(seed + 1));
            limit_to_0_3_0(&mut modes);
            let habits = || modes.iter().filter_map(|mode| mode.habits);
            assert_eq!(habits().flat_map(Habits::flags).count(), 0);
            assert!(habits().filter(|habits| habits.early_headers).count() >= 2);
        }
    }
}
