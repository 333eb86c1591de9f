//! Shards.

use proto::v1;
use statemachine::record::{HashRange, Move, MoveCause, MoveStep, Shard, ShardStatus, format_hash};

use crate::{hand_off, time};

/// Converts a shard. The token has the mesh epoch of the shard's last change; a caller that knows a later epoch must
/// replace it.
#[must_use]
pub fn shard(shard: &Shard) -> v1::Shard {
    let meta = &shard.meta;
    v1::Shard {
        namespace: shard.id.namespace.as_str().to_owned(),
        shard: shard.id.index,
        owner: shard
            .owner
            .as_ref()
            .map(|peer| peer.as_str().to_owned())
            .unwrap_or_default(),
        replicas: shard.replicas.iter().map(|peer| peer.as_str().to_owned()).collect(),
        status: status(shard.status).into(),
        token: Some(v1::FencingToken {
            mesh_epoch: shard.mesh_epoch.0,
            shard_epoch: shard.epoch,
        }),
        moving: shard.moving.as_ref().map(moving),
        ticket: shard.ticket.clone(),
        owner_endpoints: Vec::new(),
        ownership: v1::namespace::Ownership::Unspecified.into(),
        shard_count: 0,
        range: shard.range.map(hash_range),
        readers: shard.readers.iter().map(ToString::to_string).collect(),
        reader_endpoints: Vec::new(),
        serving: None,
        version: meta.version,
        etag: meta.etag().to_string(),
        created_revision: meta.created.revision.0,
        changed_revision: meta.changed.revision.0,
        created_at: Some(time(meta.created_wall_ms)),
        changed_at: Some(time(meta.changed_wall_ms)),
    }
}

/// Converts a range of key hashes.
#[must_use]
pub fn hash_range(range: HashRange) -> v1::HashRange {
    v1::HashRange {
        first: format_hash(range.first),
        last: format_hash(range.last),
    }
}

/// Converts a status filter. Returns `None` if it is unspecified.
#[must_use]
pub fn shard_status(status: v1::shard::Status) -> Option<ShardStatus> {
    match status {
        v1::shard::Status::Unspecified => None,
        v1::shard::Status::Active => Some(ShardStatus::Active),
        v1::shard::Status::Moving => Some(ShardStatus::Moving),
        v1::shard::Status::Paused => Some(ShardStatus::Paused),
        v1::shard::Status::Disabled => Some(ShardStatus::Disabled),
    }
}

fn status(status: ShardStatus) -> v1::shard::Status {
    match status {
        ShardStatus::Active => v1::shard::Status::Active,
        ShardStatus::Moving => v1::shard::Status::Moving,
        ShardStatus::Paused => v1::shard::Status::Paused,
        ShardStatus::Disabled => v1::shard::Status::Disabled,
    }
}

fn moving(moving: &Move) -> v1::shard::Move {
    let step = match moving.step {
        MoveStep::Preparing => v1::shard::r#move::Step::Preparing,
        MoveStep::Stopping => v1::shard::r#move::Step::Stopping,
    };
    let cause = match moving.cause {
        MoveCause::Placed => v1::shard::r#move::Cause::Placed,
        MoveCause::Asked => v1::shard::r#move::Cause::Asked,
        MoveCause::Drained => v1::shard::r#move::Cause::Drained,
        MoveCause::Died => v1::shard::r#move::Cause::Died,
        MoveCause::Balanced => v1::shard::r#move::Cause::Balanced,
    };
    v1::shard::Move {
        begun: moving.begun.0,
        to: moving.to.to_string(),
        step: step.into(),
        hand_off: hand_off(moving.hand_off).into(),
        cause: cause.into(),
        operation: moving.operation.as_ref().map(ToString::to_string).unwrap_or_default(),
        actor: moving.actor.clone(),
    }
}
