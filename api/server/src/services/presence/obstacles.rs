//! The obstacles that a heartbeat names.

use proto::v1::{self, obstacle::Kind};
use statemachine::presence::{Obstacle, ObstacleKind};

use super::failures::printable;
use crate::wire::convert;

const OBSTACLES_MAX: usize = 16;
const SHARDS_MAX: usize = 1_024;

/// Drops invalid and surplus entries instead of refusing them: an obstacle must not cost the peer its lease.
pub(super) fn parse(obstacles: &[v1::Obstacle]) -> Vec<Obstacle> {
    obstacles.iter().filter_map(parse_one).take(OBSTACLES_MAX).collect()
}

fn parse_one(obstacle: &v1::Obstacle) -> Option<Obstacle> {
    let to_ms = |given| u64::try_from(convert::checked_duration(given)?.as_millis()).ok();
    Some(Obstacle {
        kind: match obstacle.kind() {
            Kind::Unspecified => return None,
            Kind::NoLease => ObstacleKind::NoLease,
            Kind::Starting => ObstacleKind::Starting,
            Kind::Failing => ObstacleKind::Failing,
            Kind::Unreachable => ObstacleKind::Unreachable(obstacle.peer.parse().ok()?),
            Kind::Draining => ObstacleKind::Draining,
            Kind::Holding => ObstacleKind::Holding,
            Kind::Stalled => ObstacleKind::Stalled,
            Kind::KeyFailing => ObstacleKind::KeyFailing,
        },
        namespace: match obstacle.namespace.as_str() {
            "" if obstacle.shards.is_empty() => None,
            id => Some(id.parse().ok()?),
        },
        shards: obstacle.shards.iter().copied().take(SHARDS_MAX).collect(),
        age_ms: to_ms(obstacle.age?)?,
        lasted_ms: match obstacle.lasted {
            Some(lasted) => Some(to_ms(lasted)?),
            None => None,
        },
        detail: printable(&obstacle.detail),
    })
}
