//! Supplies the tracks with the results of one pass: the shards that have an outage, and the evidence of their recovery.

use std::collections::BTreeMap;

use statemachine::{
    NamespaceId,
    presence::{Obstacle, ObstacleKind},
    record::{Cause, Health, Shard},
};

use crate::{
    judge::Judge,
    outage::{Outage, State},
    pass::{Input, Live},
    reported::FailedStarts,
    silence::{is_confirmed, lacks},
    tracks::{Evidence, Sighting},
    traffic::Meters,
};

/// A heartbeat names a trouble at the latest this long after a commit has caused it: a second for the commit to reach
/// the peer, and a second until the peer thinks the trouble worth reporting.
const REPORTED_AFTER_MS: u64 = 2_000;

/// Returns the outages that need a memory. Those of stopped shards, and of owners without heartbeats, need none.
///
/// No outage is dated before the last jump of the clock.
pub(crate) fn sight(
    input: &Input<'_>,
    live: &Live,
    mut failed_starts: FailedStarts<'_>,
) -> BTreeMap<NamespaceId, Vec<Sighting>> {
    let Input { mesh, now, .. } = *input;
    let mut judge = Judge::new(mesh, Some(live), now.wall_ms);
    let mut shards = judge.candidates(|peer| match peer.service() {
        Some(service) => !(peer.is_stopped() && mesh.is_service_stopped(service.as_str())),
        None => peer.health != Health::Unknown,
    });
    shards.retain(|shard| !failed_starts.contains_key(&shard.id));
    shards.extend(failed_starts.keys().filter_map(|id| mesh.shard(id)));
    for namespace in mesh.namespaces_after(None) {
        let mut unowned = mesh.unowned_in(&namespace.id).peekable();
        if unowned.peek().is_some() && mesh.running_since_wall_ms(namespace.service_name()).is_some() {
            shards.extend(unowned.filter_map(|id| mesh.shard(id)));
        }
    }

    let mut sightings = BTreeMap::<_, Vec<_>>::new();
    for shard in shards {
        let mut outage = judge.outage(shard);
        if let Some(note) = failed_starts.remove(&shard.id) {
            outage = Some(with_failed_start(outage, note, now.wall_ms));
        }
        let outage = outage.filter(|outage| outage.state != State::Stopped && outage.cause != Cause::NoHeartbeats);
        let Some((mut outage, range)) = outage.zip(mesh.range_of(shard)) else {
            continue;
        };

        if mesh.is_braked(&shard.id, now.mesh_time_ms) {
            outage.state = State::Unserved;
            outage.cause = Cause::CrashLoop;
        }
        outage.since_ms = outage.since_ms.max(live.jumped_ms);
        let sighting = Sighting {
            range,
            epoch: shard.epoch,
            outage,
        };
        sightings.entry(shard.id.namespace.clone()).or_default().push(sighting);
    }
    sightings
}

/// Returns a shard's outage, given that its owner reports a failed start.
fn with_failed_start(outage: Option<Outage>, note: String, now_ms: u64) -> Outage {
    match outage {
        Some(outage) if outage.cause <= Cause::StartFailed => outage,
        other => Outage {
            state: State::Unserved,
            cause: Cause::StartFailed,
            since_ms: other.map_or(now_ms, |outage| outage.since_ms),
            cause_since_ms: now_ms,
            peer: None,
            note,
            awaits_first_deploy: false,
            lease_ms: None,
        },
    }
}

/// Returns the evidence from an owner's heartbeats that it has served a shard since a time.
pub(crate) fn evidence_of(input: &Input<'_>, meters: &Meters, shard: Option<&Shard>, since_ms: u64) -> Evidence {
    let owner = shard.and_then(|shard| input.mesh.peer(shard.owner.as_ref()?));
    let Some((shard, owner)) = shard.zip(owner).filter(|(_, owner)| owner.health == Health::Alive) else {
        // The shard is stopped, or its owner sends no heartbeats. Any other owner that is not alive would be an outage.
        return Evidence {
            is_heard: true,
            has_answered: false,
        };
    };

    match input.reports.get(&owner.id) {
        Some(heartbeat)
            if is_confirmed(input, Some(heartbeat)) && !lacks(input, heartbeat, shard.meta.changed.revision) =>
        {
            Evidence {
                is_heard: input.wall_ms_of(heartbeat.last_ms) >= since_ms + REPORTED_AFTER_MS
                    && !heartbeat.report.obstacles.iter().any(|one| has_just_ended(one, shard)),
                has_answered: input.wall_ms_of(meters.answered_ms(&owner.id)) > since_ms,
            }
        }
        Some(_) | None => Evidence::default(),
    }
}

/// Returns true if a trouble of this shard ended so recently that the same heartbeat could not name the next one.
fn has_just_ended(obstacle: &Obstacle, shard: &Shard) -> bool {
    let is_of_shard = !matches!(obstacle.kind, ObstacleKind::Unreachable(_))
        && obstacle.namespace.as_ref().is_none_or(|id| *id == shard.id.namespace)
        && (obstacle.shards.is_empty() || obstacle.shards.contains(&shard.id.index));
    let ended_ago_ms = obstacle
        .lasted_ms
        .map(|lasted_ms| obstacle.age_ms.saturating_sub(lasted_ms));
    is_of_shard && ended_ago_ms.is_some_and(|ago_ms| ago_ms < REPORTED_AFTER_MS)
}
