//! The one function that decides whether a shard is served.
//!
//! Rule 2: a shard is unserved only while a record or a certain observation proves it. Without a proof, any trouble
//! makes it only uncertain.

use std::cmp::Reverse;

use statemachine::{
    is_planted,
    presence::Terms,
    record::{
        Cause, HashRange, Health, MoveStep, Namespace, NamespacePhase, Observation, Observations, Ownership, Peer,
        Settings, Shard, ShardStatus,
    },
};

use crate::outage::{NOTABLE_MS, Outage, State};

/// The records that decide about one shard.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    shard: &'a Shard,
    namespace: &'a Namespace,
    pub(crate) owner: Option<&'a Peer>,
    settings: &'a Settings,
    observed: Option<&'a Observations>,
    /// False if no peer of the mesh has ever sent a heartbeat, so that silence means nothing.
    pub(crate) uses_heartbeats: bool,
    /// The time from which the shard's service has had a process; none if it is stopped, or has never run.
    pub(crate) running_since_ms: Option<u64>,
    /// No trouble that a record proves is dated before this time. A replay knows the start better.
    pub(crate) earliest_ms: u64,
}

impl<'a> Facts<'a> {
    /// Collects the records of one revision. The observations may be later ones.
    #[must_use]
    pub fn new(
        shard: &'a Shard,
        namespace: &'a Namespace,
        owner: Option<&'a Peer>,
        settings: &'a Settings,
        observed: Option<&'a Observations>,
    ) -> Self {
        Self {
            shard,
            namespace,
            owner,
            settings,
            observed,
            uses_heartbeats: false,
            running_since_ms: Some(0),
            earliest_ms: 0,
        }
    }

    /// Returns the shard's outage at a time, or `None` if it is served.
    #[must_use]
    pub fn outage(&self, at_ms: u64) -> Option<Outage> {
        // The leader follows an outage through its owners and causes, and ends a long one only with evidence.
        let start = self.observed.and_then(|observed| observed.start_of(self.range()));
        let Some(mut outage) = self.present_trouble(at_ms) else {
            let unproven = start.filter(|start| at_ms >= start.since_ms + NOTABLE_MS)?;
            return Some(self.found(State::Uncertain, Cause::Starting, unproven.since_ms));
        };

        outage.cause_since_ms = outage.since_ms.min(at_ms);
        let since_ms = match (start, outage.state) {
            (Some(start), State::Unserved) => start.since_ms,
            (Some(start), State::Uncertain) => start.since_ms.min(outage.since_ms),
            (None, _) | (_, State::Stopped) => outage.since_ms,
        };
        outage.since_ms = since_ms.min(at_ms);
        Some(outage)
    }

    /// Returns, in order, the times at which the result may change although the records do not.
    #[must_use]
    pub fn turning_points(&self) -> Vec<u64> {
        let ends = self.entries().flat_map(|entry| [Some(entry.since_ms), entry.until_ms]);
        let mut times = Vec::from_iter(ends.flatten());
        times.sort_unstable();
        times.dedup();
        times
    }

    /// Returns the trouble that applies at a time, dated from its own start.
    fn present_trouble(&self, at_ms: u64) -> Option<Outage> {
        if self.namespace.phase == NamespacePhase::Deleting {
            return Some(self.found(State::Stopped, Cause::Disabled, self.namespace.meta.changed_wall_ms));
        }
        if self.shard.status == ShardStatus::Disabled {
            return Some(self.found(State::Stopped, Cause::Disabled, self.shard.meta.changed_wall_ms));
        }
        let Some(owner) = self.owner else {
            return Some(self.of_unowned());
        };

        let mut recorded = self.of_owner(owner, at_ms).or_else(|| self.of_move(at_ms));
        if let Some(recorded) = &mut recorded {
            recorded.since_ms = recorded.since_ms.max(self.earliest_ms);
        }
        let observed = self.running(at_ms).filter_map(|entry| self.of_entry(entry, owner));
        let troubles = Vec::from_iter(recorded.clone().into_iter().chain(observed));
        let worst = worst_of(&troubles)?;

        // The silence of an owner explains its lost lease, and the failed connections of other peers.
        match recorded {
            Some(silence) if silence.cause == Cause::OwnerSilent && worst.cause >= Cause::OwnerSilent => Some(Outage {
                state: worst.state,
                ..silence
            }),
            Some(_) | None => Some(worst),
        }
    }

    /// A shard lacks an owner only until its first one. No client can miss it before its service runs.
    fn of_unowned(&self) -> Outage {
        let since_ms = self.shard.meta.created_wall_ms.max(self.running_since_ms.unwrap_or(0));
        Outage {
            awaits_first_deploy: self.running_since_ms.is_none(),
            ..self.found(State::Unserved, Cause::NoOwner, since_ms)
        }
    }

    fn of_owner(&self, owner: &Peer, at_ms: u64) -> Option<Outage> {
        let changed_ms = owner.meta.changed_wall_ms;
        let recovery = owner.recovery();
        // Three processes in a row have ended early, or two have and the third does not serve yet.
        let loop_cause = (recovery.early_deaths >= 2).then_some(Cause::CrashLoop);

        Some(match (owner.health, &owner.joined) {
            (Health::Alive, _) => return None,
            (Health::Unknown, None) if !self.uses_heartbeats => return None,
            (Health::Unknown, None) => {
                self.found(State::Uncertain, Cause::NoHeartbeats, self.shard.meta.changed_wall_ms)
            }
            (Health::Unknown, Some(joined)) => self.found(
                State::Unserved,
                loop_cause.unwrap_or(Cause::Starting),
                joined.at.wall_ms,
            ),
            _ if owner.is_stopped() => self.of_leave(changed_ms, at_ms),
            _ if is_planted("hidden-crash") => return None,
            _ if recovery.has_crashed => {
                self.found(State::Unserved, loop_cause.unwrap_or(Cause::OwnerCrashed), changed_ms)
            }
            (Health::Dead, _) if self.namespace.ownership == Ownership::Exclusive => {
                self.found(State::Unserved, Cause::OwnerSilent, self.last_heard_ms(owner))
            }
            // It may still have a lease, or need none.
            (Health::Suspect | Health::Dead, _) => {
                self.found(State::Uncertain, Cause::OwnerSilent, self.last_heard_ms(owner))
            }
        })
    }

    /// The time in which the whole service was stopped is no part of the outage that may follow its restart.
    fn of_leave(&self, left_ms: u64, at_ms: u64) -> Outage {
        // A replay does not read the other peers of the service, so it relies on the observation.
        let is_observed_as_stopped = self.running(at_ms).any(|entry| entry.cause == Cause::ServiceStopped);
        match self.running_since_ms {
            Some(running_ms) if !is_observed_as_stopped => {
                let since_ms = left_ms.max(running_ms).max(self.ended_ms(Cause::ServiceStopped, at_ms));
                self.found(State::Unserved, Cause::OwnerLeft, since_ms)
            }
            _ if is_planted("alarming-stop") => self.found(State::Unserved, Cause::OwnerLeft, left_ms),
            _ => self.found(State::Stopped, Cause::ServiceStopped, left_ms),
        }
    }

    /// Only the owner knows if it still takes requests while a move waits for it.
    fn of_move(&self, at_ms: u64) -> Option<Outage> {
        if !is_stopping(self.shard) || self.running(at_ms).any(|entry| entry.cause == Cause::Draining) {
            return None;
        }

        let since_ms = self
            .ended_ms(Cause::Draining, at_ms)
            .max(self.shard.meta.changed_wall_ms);
        Some(self.found(State::Uncertain, Cause::Moving, since_ms))
    }

    fn of_entry(&self, entry: &Observation, owner: &Peer) -> Option<Outage> {
        let is_certain = match entry.cause {
            // An owner that sends no heartbeats has no lease to lose.
            _ if owner.joined.is_none() && owner.health == Health::Unknown => return None,
            Cause::Draining | Cause::ServiceStopped => return None,
            // An owner under affinity needs no lease, and a silent owner may have one from the lost history.
            Cause::RolledBack | Cause::LeasesPaused => {
                entry.is_certain && self.namespace.ownership == Ownership::Exclusive && owner.health != Health::Suspect
            }
            _ => entry.is_certain,
        };
        let state = if is_certain { State::Unserved } else { State::Uncertain };

        // A peer may have got the shard after its trouble began.
        let owned_ms = entry.owner.as_ref().map_or(0, |_| self.shard.meta.changed_wall_ms);
        Some(Outage {
            note: entry.note.clone(),
            ..self.found(state, entry.cause, entry.since_ms.max(owned_ms))
        })
    }

    /// Estimates a silent owner's last heartbeat. Its record has only the time of the verdict.
    fn last_heard_ms(&self, owner: &Peer) -> u64 {
        let limit_ms = self.namespace.lease_ms().unwrap_or(self.settings.presence_lease_ms);
        let terms = Terms::of(self.settings).for_peer(limit_ms, owner.recovery().lease_ms);
        let waited_ms = match owner.health {
            Health::Dead => terms.expiry_ms(terms.lease_ms),
            Health::Unknown | Health::Alive | Health::Suspect => terms.suspect_after_ms,
        };
        owner.meta.changed_wall_ms.saturating_sub(waited_ms)
    }

    fn range(&self) -> HashRange {
        let fixed = || HashRange::of_fixed(self.shard.id.index, self.namespace.spec.shards);
        self.shard.range.or_else(fixed).unwrap_or(HashRange::ALL)
    }

    /// Returns the observations of the shard's keys under its owner, of any time.
    fn entries(&self) -> impl Iterator<Item = &'a Observation> {
        self.observed.zip(self.owner).into_iter().flat_map(|(observed, owner)| {
            let range = self.range();
            let entries = observed.of_owner(None).iter().chain(observed.of_owner(Some(&owner.id)));
            entries.filter(move |entry| entry.touches(range.first, range.last))
        })
    }

    fn running(&self, at_ms: u64) -> impl Iterator<Item = &'a Observation> {
        self.entries()
            .filter(move |entry| (entry.since_ms..entry.until_ms.unwrap_or(u64::MAX)).contains(&at_ms))
    }

    /// Returns the last end of a cause up to a time, or 0.
    fn ended_ms(&self, cause: Cause, at_ms: u64) -> u64 {
        let ends = self
            .entries()
            .filter(|entry| entry.cause == cause)
            .filter_map(|entry| entry.until_ms);
        ends.filter(|until_ms| *until_ms <= at_ms).max().unwrap_or(0)
    }

    fn found(&self, state: State, cause: Cause, since_ms: u64) -> Outage {
        Outage {
            state,
            cause,
            since_ms,
            cause_since_ms: since_ms,
            peer: self.shard.owner.clone().filter(|_| state != State::Stopped),
            note: String::new(),
            awaits_first_deploy: false,
            lease_ms: self.namespace.lease_ms(),
        }
    }
}

/// Returns true if a shard's move waits for its owner to stop.
pub(crate) fn is_stopping(shard: &Shard) -> bool {
    shard.moving.as_ref().is_some_and(|one| one.step == MoveStep::Stopping)
}

/// Returns the first cause among the troubles with the worst state, dated from the earliest of them.
///
/// So a trouble that leaves the shard uncertain neither names nor ages a proven outage.
fn worst_of(troubles: &[Outage]) -> Option<Outage> {
    let worst = troubles.iter().min_by_key(|one| (Reverse(one.state), one.cause))?;
    let equals = troubles.iter().filter(|one| one.state == worst.state);
    Some(Outage {
        since_ms: equals.map(|one| one.since_ms).min()?,
        ..worst.clone()
    })
}
