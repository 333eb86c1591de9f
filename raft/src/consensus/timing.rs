//! Time-outs of consensus: the configured ones, extended by the measured round trips.
//!
//! Between near nodes the configured values hold. Between distant ones a leader hears later that it is confirmed, and two
//! candidates hear later of each other, so the time-outs grow with the round trip to the nearest majority.
//!
//! One value never changes with measurements: the [lease](Timing::lease). A leader that answers reads by its lease relies on
//! followers that may measure something else, run an older release or have just restarted. Measurements only make a follower
//! keep its promise for longer than that.

use std::sync::Arc;
use std::time::Duration;

use crate::consensus::contacts::Contacts;
use crate::runtime::safeguards::{Safeguard, Safeguards};
use crate::types::Runtime;

/// Round trips above this do not extend time-outs any further.
pub const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// A leader without a confirmed majority steps down after this many times [`Timing::unconfirmed_after`].
const STEP_DOWN_AFTER: u32 = 5;

/// The configured time-outs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Configured {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    pub request_timeout: Duration,
}

/// The time-outs in force on one node.
pub(crate) struct Timing {
    pub configured: Configured,
    pub contacts: Arc<Contacts>,
    pub safeguards: Arc<Safeguards>,
}

impl Timing {
    pub(crate) fn new(configured: Configured, safeguards: Arc<Safeguards>) -> Self {
        Self {
            configured,
            contacts: Arc::default(),
            safeguards,
        }
    }

    /// The round trip that time-outs allow for.
    fn round_trip(&self) -> Duration {
        if !self.safeguards.has(Safeguard::LatencyTolerance) {
            return Duration::ZERO;
        }
        self.contacts.round_trip().min(ROUND_TRIP_MAX)
    }

    /// Between two heartbeats of a leader.
    pub(crate) fn heartbeat(&self) -> Duration {
        self.configured.heartbeat_interval
    }

    /// For how long a leader may rely on a heartbeat that a majority answered, counted from when it was sent.
    pub(crate) fn lease(&self) -> Duration {
        self.configured.election_timeout_max
    }

    /// For how long a follower that heard from a leader votes for no other. Longer than the lease, since clocks differ, and
    /// over before the first follower campaigns.
    pub(crate) fn loyalty(&self) -> Duration {
        self.silence() + self.configured.election_timeout_min / 2
    }

    /// For how long a leader may be silent before followers think of campaigning.
    pub(crate) fn silence(&self) -> Duration {
        self.lease() + self.round_trip()
    }

    /// For how long a follower waits after [`Timing::silence`] before it campaigns. Random, so that two rarely do at once:
    /// the later one has to hear of the earlier one first.
    pub(crate) fn campaign_delay(&self) -> Duration {
        let Configured {
            election_timeout_min: min,
            election_timeout_max: max,
            ..
        } = self.configured;
        random(min, max + self.round_trip() * 4)
    }

    /// How long a campaign takes: one round to ask whether it would succeed, and one for the votes.
    pub(crate) fn campaign(&self) -> Duration {
        self.round_trip() * 2
    }

    /// A leader counts as confirmed for this long after it sent a heartbeat that a majority answered. The next answer may
    /// take two round trips: one heartbeat is under way to a follower at a time.
    pub(crate) fn unconfirmed_after(&self) -> Duration {
        self.lease() + self.round_trip() * 3
    }

    /// A leader steps down if it has been unconfirmed for this long.
    pub(crate) fn step_down_after(&self) -> Duration {
        self.unconfirmed_after() * (STEP_DOWN_AFTER - 1)
    }

    /// How long an election usually takes at the most, the dead leader's lease included.
    pub(crate) fn election(&self) -> Duration {
        self.lease() * 2 + self.round_trip() * 8
    }

    /// For an answer to a vote, a read index or an append.
    pub(crate) fn answer(&self) -> Duration {
        self.configured
            .request_timeout
            .max(request_timeout_for(self.round_trip()))
    }

    /// For a connection and the answer to a heartbeat.
    pub(crate) fn heartbeat_answer(&self) -> Duration {
        match self.safeguards.has(Safeguard::LatencyTolerance) {
            true => self.answer() * 2,
            false => self.heartbeat(),
        }
    }
}

/// The largest value that [`Timing::unconfirmed_after`] can take.
pub(crate) fn unconfirmed_after_max(lease: Duration) -> Duration {
    lease + ROUND_TRIP_MAX * 3
}

/// The least `election_timeout_max` that carries a round trip without being extended, rounded up to 50 ms.
pub fn election_timeout_for(round_trip: Duration) -> Duration {
    let ms = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(ms.saturating_mul(3).div_ceil(50).saturating_mul(50))
}

/// The least `request_timeout` that carries a round trip without being extended.
pub fn request_timeout_for(round_trip: Duration) -> Duration {
    round_trip * 5
}

/// The least `connect_timeout` that carries a round trip: one each for TCP, TLS and the hello.
pub fn connect_timeout_for(round_trip: Duration) -> Duration {
    round_trip * 3
}

/// A duration from `min` to `max`, drawn from the node's seed.
fn random(min: Duration, max: Duration) -> Duration {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let range = openraft::Config {
        election_timeout_min: ms(min),
        election_timeout_max: ms(max).max(ms(min) + 1),
        ..openraft::Config::default()
    };
    Duration::from_millis(range.new_rand_election_timeout::<Runtime>())
}
