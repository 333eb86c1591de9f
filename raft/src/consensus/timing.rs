//! Consensus timeouts: the configured values, extended by the measured round trips.
//!
//! Nearby nodes use the configured values. Over long distances, acknowledgements and competing vote requests arrive
//! later. So the timeouts grow with the round trip to the nearest majority, and with the delay of its disks.
//!
//! The lease never depends on measurements. A leader that serves lease reads relies on followers that
//! may measure differently, run an older release or have just restarted. Measurements only make a follower keep its
//! promise for longer.

use std::sync::Arc;
use std::time::Duration;

use crate::consensus::contacts::Contacts;
use crate::consensus::pace::OwnPace;
use crate::types::Runtime;

/// Round trips above this do not extend time-outs any further.
pub const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// A leader without a confirmed majority steps down after this many times [`Timing::unconfirmed_after`].
const STEP_DOWN_AFTER: u32 = 5;

/// The configured time-outs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfiguredTimeouts {
    pub heartbeat_interval: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    pub request_timeout: Duration,
}

/// The time-outs in force on one node.
pub(crate) struct Timing {
    pub configured: ConfiguredTimeouts,
    pub contacts: Arc<Contacts>,
    pub pace: Arc<OwnPace>,
}

impl Timing {
    pub(crate) fn new(configured: ConfiguredTimeouts) -> Self {
        Self {
            configured,
            contacts: Arc::default(),
            pace: Arc::default(),
        }
    }

    /// Returns the round trip that timeouts allow for.
    fn round_trip(&self) -> Duration {
        if statemachine::is_planted("fixed-timeouts") {
            return Duration::ZERO;
        }
        self.contacts.synced_round_trip().min(ROUND_TRIP_MAX)
    }

    /// Returns the interval between a leader's heartbeats.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.configured.heartbeat_interval
    }

    /// Returns the leader's lease, counted from the send time of a quorum-acknowledged heartbeat.
    pub(crate) fn lease(&self) -> Duration {
        self.configured.election_timeout_max
    }

    /// Returns how long a follower denies votes after leader contact. This is longer than the lease, to allow for clock
    /// drift, and ends before the first follower campaigns, even after half its delay.
    pub(crate) fn vote_denial_period(&self) -> Duration {
        self.silence_timeout() + self.configured.election_timeout_min / 2
    }

    /// Returns how long a leader may be silent before followers start their campaign delay.
    pub(crate) fn silence_timeout(&self) -> Duration {
        self.lease() + self.round_trip()
    }

    /// Returns a follower's delay between [`Timing::silence_timeout`] and its campaign. It is random, so that the
    /// earlier candidate's request usually reaches the later one first.
    pub(crate) fn campaign_delay(&self) -> Duration {
        let ConfiguredTimeouts {
            election_timeout_min: min,
            election_timeout_max: max,
            ..
        } = self.configured;
        random(min, max + self.round_trip() * 4)
    }

    /// Returns the duration of a campaign: one round for the pre-vote and one for the vote.
    pub(crate) fn campaign_duration(&self) -> Duration {
        self.round_trip() * 2
    }

    /// Returns how long a leader counts as confirmed after sending a quorum-acknowledged heartbeat. The next
    /// acknowledgement may take two round trips, because only one heartbeat per follower is in flight.
    pub(crate) fn unconfirmed_after(&self) -> Duration {
        self.lease() + self.round_trip() * 3
    }

    /// Returns how long a leader stays unconfirmed before it steps down.
    pub(crate) fn step_down_after(&self) -> Duration {
        self.unconfirmed_after() * (STEP_DOWN_AFTER - 1)
    }

    /// Returns the usual upper bound of an election, including the dead leader's lease.
    pub(crate) fn election_duration(&self) -> Duration {
        self.lease() * 2 + self.round_trip() * 8
    }

    /// Returns the timeout of a vote, read index or append request.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.configured
            .request_timeout
            .max(request_timeout_for(self.round_trip()))
    }

    /// Returns how long a follower waits for a read index. It outlasts the leader's own timeout, so that the leader's
    /// response arrives in either case.
    pub(crate) fn read_index_timeout(&self) -> Duration {
        self.request_timeout() * 3 / 2
    }

    /// Returns the timeout of a heartbeat, including the time to connect.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        if statemachine::is_planted("fixed-timeouts") {
            return self.heartbeat_interval();
        }
        self.request_timeout() * 2
    }
}

/// Returns the maximum of [`Timing::unconfirmed_after`].
pub(crate) fn unconfirmed_after_max(lease: Duration) -> Duration {
    lease + ROUND_TRIP_MAX * 3
}

/// Returns the minimum `election_timeout_max` that tolerates a round trip without being extended, rounded up to 50 ms.
pub fn election_timeout_for(round_trip: Duration) -> Duration {
    let ms = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(ms.saturating_mul(3).div_ceil(50).saturating_mul(50))
}

/// Returns the minimum `request_timeout` that tolerates a round trip without being extended.
pub fn request_timeout_for(round_trip: Duration) -> Duration {
    round_trip * 5
}

/// Returns the minimum `connect_timeout` for a round trip: one each for TCP, TLS and the hello.
pub fn connect_timeout_for(round_trip: Duration) -> Duration {
    round_trip * 3
}

/// Returns a random duration from `min` to `max`, derived from the node's seed.
fn random(min: Duration, max: Duration) -> Duration {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let range = openraft::Config {
        election_timeout_min: ms(min),
        election_timeout_max: ms(max).max(ms(min) + 1),
        ..openraft::Config::default()
    };
    Duration::from_millis(range.new_rand_election_timeout::<Runtime>())
}
