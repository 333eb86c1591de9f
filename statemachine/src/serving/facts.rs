//! The one function that decides whether a shard is served.

use statemachine_rules::is_planted;

use super::outage::{GAP_MS, Outage, State};
use crate::{
    presence::Terms,
    record::{
        Cause, HashRange, Health, MoveStep, Namespace, NamespacePhase, Observation, Observations, OutageStart,
        Ownership, Peer, Settings, Shard, ShardStatus,
    },
};

/// The records that decide about one shard.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    shard: &'a Shard,
    namespace: &'a Namespace,
    pub(super) owner: Option<&'a Peer>,
    settings: &'a Settings,
    observed: Option<&'a Observations>,
    /// False if no peer of the mesh has ever sent a heartbeat, so that silence means nothing.
    pub(super) uses_heartbeats: bool,
    /// The time from which the owner's service has had a process; none if it is stopped.
    pub(super) running_since_ms: Option<u64>,
    /// The owner may have got the shard at this time, after its own trouble began. A replay knows that better.
    pub(super) owned_ms: u64,
    /// True if the lease was lowered after the observations, which then name no longer one yet.
    pub(super) is_lease_lowered: bool,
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
            owned_ms: 0,
            is_lease_lowered: false,
        }
    }

    /// Returns the shard's outage at a time, or `None` if it is served.
    #[must_use]
    pub fn outage(&self, at_ms: u64) -> Option<Outage> {
        let mut outage = match self.owner {
            _ if self.namespace.phase == NamespacePhase::Deleting => {
                self.found(State::Stopped, Cause::Disabled, self.namespace.meta.changed_wall_ms)
            }
            _ if self.shard.status == ShardStatus::Disabled => {
                self.found(State::Stopped, Cause::Disabled, self.shard.meta.changed_wall_ms)
            }
            // A shard lacks an owner only until its first one.
            None => self.found(State::Unserved, Cause::NoOwner, self.shard.meta.created_wall_ms),
            Some(owner) => self.of_owned(owner, at_ms)?,
        };
        // The leader's next pass decides whether it continues that start.
        let is_open = |start: &OutageStart| outage.may_end_doubt(start.cause) && at_ms < outage.since_ms + GAP_MS;
        let first = self
            .observed
            .and_then(|observed| observed.start_of(self.range()))
            .filter(|start| outage.state != State::Stopped && !is_open(start));
        outage.since_ms = first.map_or(outage.since_ms, |start| start.since_ms).min(at_ms);
        Some(outage)
    }

    /// Returns, in order, the times at which the result may change although the records do not.
    #[must_use]
    pub fn turning_points(&self) -> Vec<u64> {
        let observed = self.entries().flat_map(|entry| [Some(entry.since_ms), entry.until_ms]);
        let suspect = self.owner.filter(|owner| owner.health == Health::Suspect);
        let expiry_ms = suspect.map(|owner| self.silence(owner).1);
        let mut times: Vec<u64> = observed.chain([expiry_ms]).flatten().collect();
        times.sort_unstable();
        times.dedup();
        times
    }

    /// Returns the start of an obstacle that kept the owner from serving until about this time.
    pub(super) fn start_before(&self, at_ms: u64) -> Option<u64> {
        let is_adjacent = |entry: &&Observation| {
            entry.since_ms < at_ms
                && entry
                    .until_ms
                    .is_some_and(|until_ms| until_ms.abs_diff(at_ms) <= GAP_MS)
        };
        let was_unserved = |entry: &&Observation| {
            let outage = self.owner.and_then(|owner| self.of_entry(entry, owner, entry.since_ms));
            outage.is_some_and(|outage| outage.state == State::Unserved)
        };
        let own = self.entries().filter(|entry| entry.owner.is_some()).filter(is_adjacent);
        own.filter(was_unserved).map(|entry| entry.since_ms).min()
    }

    fn of_owned(&self, owner: &Peer, at_ms: u64) -> Option<Outage> {
        let recorded = self.of_owner(owner, at_ms).or_else(|| self.of_move(at_ms));
        let recorded = recorded.map(|outage| Outage {
            since_ms: outage.since_ms.max(self.owned_ms),
            ..outage
        });
        // No start could be confirmed while no leader watched, or without an owner that runs.
        let is_explained = self.running(at_ms).any(|entry| entry.cause == Cause::Unwatched)
            || recorded.as_ref().is_some_and(|one| one.state == State::Unserved);
        // The owner's view lagged, so the shards for which it waited may have had other keys.
        let is_undelivered = self.running(at_ms).any(|entry| entry.cause == Cause::Undelivered);
        let is_ambiguous = |entry: &Observation| {
            is_undelivered && self.shard.range.is_some() && matches!(entry.cause, Cause::Starting | Cause::LeasesPaused)
        };
        let observed = self
            .running(at_ms)
            .filter(|entry| !is_ambiguous(entry))
            .filter(|entry| !is_explained || entry.is_certain || entry.cause != Cause::Starting)
            .filter_map(|entry| self.of_entry(entry, owner, at_ms));
        // A doubt about an owner's silence or about single keys explains less than any other cause.
        let (doubts, observed): (Vec<_>, Vec<_>) =
            observed.partition(|one| one.cause == Cause::OwnerSilent || one.is_of_single_keys());
        let known = recorded.into_iter().chain(observed).reduce(|one, other| {
            let (first, second) = if one.cause < other.cause {
                (one, other)
            } else {
                (other, one)
            };
            match first.state {
                State::Stopped => first,
                State::Uncertain | State::Unserved => Outage {
                    state: first.state.max(second.state),
                    since_ms: first.since_ms.min(second.since_ms),
                    ..first
                },
            }
        });
        let is_silent = doubts.iter().any(|one| one.cause == Cause::OwnerSilent);
        let known = known.filter(|one| !is_silent || (one.state, one.cause) != (State::Uncertain, Cause::Starting));
        known.or(doubts.into_iter().next())
    }

    fn of_owner(&self, owner: &Peer, at_ms: u64) -> Option<Outage> {
        let (changed_ms, recovery) = (owner.meta.changed_wall_ms, owner.recovery());
        // Three processes in a row have ended early, or two have and the third does not serve yet.
        let or_loop = |cause| {
            if recovery.early_deaths >= 2 {
                Cause::CrashLoop
            } else {
                cause
            }
        };
        Some(match (owner.health, &owner.joined) {
            (Health::Alive, _) => return None,
            (Health::Unknown, None) if !self.uses_heartbeats => return None,
            (Health::Unknown, None) => {
                self.found(State::Uncertain, Cause::NoHeartbeats, self.shard.meta.changed_wall_ms)
            }
            (Health::Unknown, Some(joined)) => self.found(State::Unserved, or_loop(Cause::Starting), joined.at.wall_ms),
            _ if owner.is_stopped() => self.of_leave(changed_ms, at_ms),
            _ if is_planted("hidden-crash") => return None,
            _ if recovery.has_crashed => self.found(State::Unserved, or_loop(Cause::OwnerCrashed), changed_ms),
            (Health::Suspect | Health::Dead, _) => {
                let (heard_ms, expiry_ms) = self.silence(owner);
                // The leader knows of leases that are longer than the present setting, or are from a lost history.
                let is_doubted = self.running(at_ms).any(|entry| {
                    // This stands for the part of a pause that had no leader.
                    (entry.cause == Cause::Undelivered && entry.owner.is_none())
                        || matches!(entry.cause, Cause::OwnerSilent | Cause::LeasesPaused | Cause::Unwatched)
                });
                let has_expired =
                    owner.health == Health::Dead || (at_ms >= expiry_ms && !is_doubted && !self.is_lease_lowered);
                match has_expired && self.namespace.ownership == Ownership::Exclusive {
                    true => self.found(State::Unserved, Cause::OwnerSilent, heard_ms),
                    false => self.found(State::Uncertain, Cause::OwnerSilent, heard_ms),
                }
            }
        })
    }

    /// The time in which the whole service was stopped is no part of the outage that may follow its restart.
    fn of_leave(&self, left_ms: u64, at_ms: u64) -> Outage {
        let is_observed = self.running(at_ms).any(|entry| entry.cause == Cause::ServiceStopped);
        match self.running_since_ms.filter(|_| !is_observed) {
            None if is_planted("alarming-stop") => self.found(State::Unserved, Cause::OwnerLeft, left_ms),
            None => self.found(State::Stopped, Cause::ServiceStopped, left_ms),
            Some(running_ms) => {
                let since_ms = left_ms.max(running_ms).max(self.ended_ms(Cause::ServiceStopped, at_ms));
                self.found(State::Unserved, Cause::OwnerLeft, since_ms)
            }
        }
    }

    /// Only the owner knows if it still takes requests while a move waits for it.
    fn of_move(&self, at_ms: u64) -> Option<Outage> {
        self.shard
            .moving
            .as_ref()
            .filter(|moving| moving.step == MoveStep::Stopping)?;
        let is_served = self.running(at_ms).any(|entry| entry.cause == Cause::Draining);
        let since_ms = self
            .ended_ms(Cause::Draining, at_ms)
            .max(self.ended_ms(Cause::Unwatched, at_ms))
            .max(self.shard.meta.changed_wall_ms);
        // A peer's report has the exact start.
        let is_reported = self.running(at_ms).any(|entry| entry.cause == Cause::Moving);
        (!is_served && !is_reported).then(|| self.found(State::Uncertain, Cause::Moving, since_ms))
    }

    fn of_entry(&self, entry: &Observation, owner: &Peer, at_ms: u64) -> Option<Outage> {
        let needs_lease = match (&owner.joined, self.namespace.ownership) {
            (None, _) if owner.health == Health::Unknown => return None,
            (_, Ownership::Exclusive) => true,
            // Only its first lease is needed.
            (joined, Ownership::Affinity) => joined.as_ref().is_some_and(|one| one.at.wall_ms >= entry.since_ms),
        };
        let is_certain = match entry.cause {
            Cause::Draining | Cause::ServiceStopped => return None,
            Cause::ControlPlaneDown | Cause::LeaseExpired if !needs_lease => return None,
            // The lost history may have given the shard to another peer, and no shard starts without a lease.
            Cause::RolledBack | Cause::LeasesPaused => {
                entry.is_certain && needs_lease && owner.health != Health::Suspect
            }
            _ => entry.is_certain,
        };
        // A peer may have got the shard after its trouble began.
        let owned_ms = entry.owner.as_ref().map_or(0, |_| self.shard.meta.changed_wall_ms);
        let state = if is_certain { State::Unserved } else { State::Uncertain };
        Some(Outage {
            note: entry.note.clone(),
            ..self.found(state, self.cause_of(entry, at_ms), entry.since_ms.max(owned_ms))
        })
    }

    /// For an owner without a lease, a pause of leases lasts until its next heartbeat. The control plane works by then.
    fn cause_of(&self, entry: &Observation, at_ms: u64) -> Cause {
        let ends_with_pause = || {
            let resumed_ms = self.ended_ms(Cause::LeasesPaused, at_ms);
            entry.since_ms < resumed_ms
                && entry.until_ms.unwrap_or(at_ms) <= resumed_ms + self.settings.presence_suspect_after_ms
        };
        match entry.cause == Cause::ControlPlaneDown && entry.is_certain && ends_with_pause() {
            true => Cause::LeasesPaused,
            false => entry.cause,
        }
    }

    /// Estimates a silent owner's last heartbeat and the end of its lease. Its record has only the time of the verdict.
    fn silence(&self, owner: &Peer) -> (u64, u64) {
        let terms = Terms::of(self.settings).with_lease(owner.recovery().lease_ms);
        let waited_ms = match owner.health {
            Health::Dead => terms.expiry_ms(terms.lease_ms),
            Health::Unknown | Health::Alive | Health::Suspect => terms.suspect_after_ms,
        };
        let heard_ms = owner.meta.changed_wall_ms.saturating_sub(waited_ms);
        (heard_ms, heard_ms.saturating_add(terms.lease_ms))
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
            peer: self.shard.owner.clone().filter(|_| state != State::Stopped),
            note: String::new(),
        }
    }
}
