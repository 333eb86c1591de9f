//! Exponential smoothing that starts as a running mean, and starts again after a large, lasting step.

use std::cmp::Ordering;

/// The gain with which a sample replaces the estimate.
pub(super) const GAIN_FULL: u64 = 1 << 16;
/// An estimate moves by 1/16 of its distance from the samples per 10 s.
pub(super) const TIME_CONSTANT_MS: u64 = 160_000;
/// The samples in a row that confirm a step.
const STEP_SAMPLES: u32 = 3;
/// Steps are forgotten after this time without one.
const CALM_MS: u64 = 600_000;
/// The number of samples that an estimate from a shard's previous owner is worth.
const INHERITED_SAMPLES: u64 = 8;

/// Selects one value of an [`Estimate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Horizon {
    Recent,
    Smoothed,
}

/// The latest sample of a figure, and its smoothed value.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Estimate {
    pub recent: u64,
    pub smoothed: u64,
}

impl Estimate {
    pub const fn of(value: u64) -> Self {
        Self {
            recent: value,
            smoothed: value,
        }
    }

    pub fn get(self, horizon: Horizon) -> u64 {
        match horizon {
            Horizon::Recent => self.recent,
            Horizon::Smoothed => self.smoothed,
        }
    }

    /// Moves the smoothed value towards the latest sample. Rounds up, so that it reaches a constant one.
    pub fn smooth(&mut self, gain: u64) {
        let distance = u128::from(self.recent.abs_diff(self.smoothed));
        let step = (distance * u128::from(gain)).div_ceil(GAIN_FULL.into()) as u64;
        match self.recent > self.smoothed {
            true => self.smoothed += step,
            false => self.smoothed -= step,
        }
    }

    /// Returns the direction of the latest sample, if it is above 150 % or below 60 % of the smoothed value.
    pub fn step(self) -> Option<Ordering> {
        let (recent, smoothed) = (u128::from(self.recent), u128::from(self.smoothed));
        (recent * 2 > smoothed * 3 || recent * 5 < smoothed * 3).then(|| recent.cmp(&smoothed))
    }
}

/// Chooses the gain for each sample of one figure of one peer.
#[derive(Debug, Default, Clone)]
pub(super) struct Smoother {
    /// The samples since the mean started.
    samples: u64,
    sampled_ms: u64,
    /// The direction of the latest samples, and their number.
    direction: Option<Ordering>,
    streak: u32,
    /// The steps that were followed lately, and the time of the last one, followed or not.
    steps: u32,
    stepped_ms: u64,
}

impl Smoother {
    /// Returns a smoother for a peer whose shards will arrive with estimates.
    pub fn inheriting(now_ms: u64) -> Self {
        Self {
            samples: INHERITED_SAMPLES,
            sampled_ms: now_ms,
            ..Self::default()
        }
    }

    /// Returns true if there is no history that a sample could be averaged with.
    pub fn is_empty(&self) -> bool {
        self.samples == 0
    }

    /// Counts the sample `estimate.recent`, and returns its gain, up to [`GAIN_FULL`].
    pub fn gain(&mut self, estimate: Estimate, now_ms: u64) -> u64 {
        let direction = estimate.step().filter(|_| self.samples > 0);
        self.streak = if direction == self.direction {
            self.streak.saturating_add(1)
        } else {
            1
        };
        self.direction = direction;
        if now_ms.saturating_sub(self.stepped_ms) >= CALM_MS {
            self.steps = 0;
        }
        if direction.is_some() && self.streak >= STEP_SAMPLES {
            self.stepped_ms = now_ms;
        }
        // A figure that keeps jumping needs ever more samples, and so is averaged instead of followed.
        if direction.is_some() && self.streak >= STEP_SAMPLES << self.steps.saturating_sub(2).min(4) {
            (self.samples, self.streak) = (0, 0);
            self.steps = self.steps.saturating_add(1);
        }
        // One sample after a long gap is as noisy as any other.
        let elapsed_ms = now_ms.saturating_sub(self.sampled_ms).min(TIME_CONSTANT_MS / 4);
        (self.samples, self.sampled_ms) = (self.samples + 1, now_ms);
        (GAIN_FULL / self.samples).max(GAIN_FULL * elapsed_ms / TIME_CONSTANT_MS)
    }
}

/// A figure that belongs to a peer rather than to its shards, such as capacity.
#[derive(Debug, Default, Clone)]
pub(super) struct Gauge {
    estimate: Option<Estimate>,
    smoother: Smoother,
}

impl Gauge {
    pub fn sample(&mut self, value: u64, now_ms: u64) {
        let estimate = self.estimate.get_or_insert_default();
        estimate.recent = value;
        estimate.smooth(self.smoother.gain(*estimate, now_ms));
    }

    pub fn get(&self, horizon: Horizon) -> Option<u64> {
        self.estimate.map(|estimate| estimate.get(horizon))
    }
}
