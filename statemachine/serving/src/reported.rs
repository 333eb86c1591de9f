//! Turns peers' reports into observations. A peer speaks only for its own shards, and about peers of its own service.

use std::collections::BTreeMap;

use statemachine::{
    is_planted,
    presence::{Condition, HeartbeatState, Obstacle, ObstacleKind, ShardCall},
    record::{Cause, Namespace, Observation, Peer, Shard, ShardId},
};

use crate::{
    complaints::Complaints,
    entries::{Entries, quote},
    facts::is_stopping,
    leases::needs_lease,
    merge::{TOLERANCE_MS, join_ranges},
    pass::Input,
    period::Period,
    silence::lacks,
};

/// The shards whose start has failed on their owners, with the errors.
pub(crate) type FailedStarts<'a> = BTreeMap<&'a ShardId, String>;

/// Reads the fresh heartbeats of one pass.
pub(crate) struct Reader<'a> {
    input: Input<'a>,
    period: &'a Period,
    pub complaints: Complaints<'a>,
}

impl<'a> Reader<'a> {
    pub fn new(input: Input<'a>, period: &'a Period) -> Self {
        Self {
            input,
            period,
            complaints: Complaints::default(),
        }
    }

    pub fn read(&mut self, peer: &'a Peer, heartbeat: &HeartbeatState, entries: &mut Entries) {
        if is_planted("ignored-obstacles") {
            return;
        }
        let mesh = self.input.mesh;
        let report = &heartbeat.report;

        // A leaving peer serves nothing. If a failure is the reason, its obstacle tells more than the leave.
        let has_failed = report.obstacles.iter().any(|one| is_fatal(heartbeat, one));
        if report.condition == Condition::Leaving && !has_failed {
            let entry = Observation {
                note: "its process is still stopping".to_owned(),
                ..Observation::new(Cause::OwnerLeft, self.input.wall_ms_of(heartbeat.last_ms))
            };
            entries.add_for_owner(mesh, &peer.id, &entry);
        }

        for obstacle in &report.obstacles {
            let entry = self.observation(peer, heartbeat, obstacle);
            if let ObstacleKind::Unreachable(target) = &obstacle.kind {
                if let Some(target) = mesh.peer(target) {
                    self.complaints.add(peer, target, entry);
                }
                continue;
            }

            let namespaces = match &obstacle.namespace {
                Some(id) => Vec::from_iter(mesh.namespace(id).filter(|one| one.allows_service_of(peer))),
                None => Vec::from_iter(mesh.owned_namespaces(&peer.id)),
            };
            for namespace in namespaces {
                if obstacle.kind == ObstacleKind::NoLease && !needs_lease(namespace) {
                    continue;
                }
                for part in self.with_keys(namespace, heartbeat, &obstacle.shards, &entry) {
                    entries.add(namespace, part);
                }
            }
        }
    }

    /// Converts an obstacle, without its shards.
    fn observation(&self, peer: &Peer, heartbeat: &HeartbeatState, obstacle: &Obstacle) -> Observation {
        let heard_ms = self.input.wall_ms_of(heartbeat.last_ms);
        let began_ms = heard_ms.saturating_sub(obstacle.age_ms);
        let since_ms = began_ms.max(named_ms(peer, heard_ms));
        let cause = match obstacle.kind {
            ObstacleKind::NoLease if self.period.explains_expiry(began_ms) => Cause::ControlPlaneDown,
            ObstacleKind::NoLease => Cause::LeaseExpired,
            ObstacleKind::Starting if self.input.leases.of(peer.service()).is_paused() => Cause::LeasesPaused,
            ObstacleKind::Starting => Cause::Starting,
            ObstacleKind::Failing | ObstacleKind::KeyFailing => Cause::RequestsFail,
            ObstacleKind::Unreachable(_) => Cause::OwnerUnreachable,
            ObstacleKind::Draining => Cause::Draining,
            ObstacleKind::Holding => Cause::Moving,
            ObstacleKind::Stalled => Cause::ServiceStalled,
        };

        // A stalled peer may only be busy, and a shard with a failing key may serve its other keys.
        let may_be_served = matches!(obstacle.kind, ObstacleKind::Stalled | ObstacleKind::KeyFailing);
        Observation {
            owner: Some(peer.id.clone()),
            until_ms: obstacle
                .lasted_ms
                .map(|lasted_ms| began_ms.saturating_add(lasted_ms).clamp(since_ms, heard_ms)),
            is_certain: !may_be_served || is_fatal(heartbeat, obstacle),
            note: obstacle.detail.clone(),
            ..Observation::new(cause, since_ms)
        }
    }

    /// Limits an observation to the keys of some shards. No number stands for all shards.
    ///
    /// A split or a merge may have given a number to other keys since, so there can be several results.
    fn with_keys(
        &self,
        namespace: &Namespace,
        heartbeat: &HeartbeatState,
        numbers: &[u32],
        entry: &Observation,
    ) -> Vec<Observation> {
        if numbers.is_empty() {
            return vec![entry.clone()];
        }

        let mesh = self.input.mesh;
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for shard in numbers
            .iter()
            .filter_map(|number| mesh.numbered(&namespace.id, *number))
        {
            if let Some((since_ms, range)) = start_for(shard, entry).zip(mesh.range_of(shard)) {
                // A peer that has not seen the split or the merge still speaks of the earlier keys.
                let is_certain = entry.is_certain && !lacks(&self.input, heartbeat, shard.meta.created.revision);
                let keys = parts.entry((since_ms, is_certain)).or_default();
                keys.push((range.first, range.last));
            }
        }

        let parts = parts.into_iter().map(|((since_ms, is_certain), mut keys)| {
            join_ranges(&mut keys);
            Observation {
                since_ms,
                is_certain,
                keys,
                ..entry.clone()
            }
        });
        parts.collect()
    }
}

/// Adds the shards that a peer owns, and has failed to start.
pub(crate) fn read_failed_starts<'a>(
    input: &Input<'_>,
    peer: &Peer,
    heartbeat: &'a HeartbeatState,
    failed: &mut FailedStarts<'a>,
) {
    for failure in &heartbeat.report.failures {
        let owner = input.mesh.shard(&failure.id).and_then(|shard| shard.owner.as_ref());
        if failure.call == ShardCall::Start && owner == Some(&peer.id) {
            failed.insert(&failure.id, quote(&peer.id, &failure.error));
        }
    }
}

/// Returns the time from which a process has had its name. Before that, another process may have served its shards.
fn named_ms(peer: &Peer, heard_ms: u64) -> u64 {
    let joined_ms = peer.joined.as_ref().map(|joined| joined.at.wall_ms);
    // A later time is from another clock.
    joined_ms.filter(|joined_ms| *joined_ms <= heard_ms).unwrap_or(0)
}

/// Returns true for the failure after which a peer leaves. The peer reports that failure as a stall.
fn is_fatal(heartbeat: &HeartbeatState, obstacle: &Obstacle) -> bool {
    heartbeat.report.condition == Condition::Leaving
        && obstacle.kind == ObstacleKind::Stalled
        && obstacle.lasted_ms.is_none()
}

/// Returns the time from which a report applies to the shard that now has its number, or `None` if it does not apply.
fn start_for(shard: &Shard, entry: &Observation) -> Option<u64> {
    let is_younger = shard.meta.created_wall_ms > entry.since_ms + TOLERANCE_MS;
    let since_ms = if is_younger {
        shard.meta.created_wall_ms
    } else {
        entry.since_ms
    };

    let needs_move = entry.cause == Cause::Draining || (is_younger && entry.cause == Cause::Moving);
    let applies = match entry.until_ms {
        Some(until_ms) => until_ms > since_ms,
        None => shard.owner == entry.owner,
    };
    (applies && (is_stopping(shard) || !needs_move)).then_some(since_ms)
}
