//! `shards.pause`, `shards.resume`, `shards.disable`, `shards.enable`

use crate::{
    Effects, Event, Handler, HoldAction, HoldShard, Record, Rejection, Rule, View, check,
    handlers::require_shard,
    record::{Kind, Shard, ShardStatus},
};

impl Handler for HoldShard {
    fn action(&self) -> &'static str {
        match self.hold {
            HoldAction::Pause => "shards.pause",
            HoldAction::Resume => "shards.resume",
            HoldAction::Disable => "shards.disable",
            HoldAction::Enable => "shards.enable",
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Shard, self.id.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::SHARD_EXISTS, check::SHARD_STEP_ALLOWED]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_shard(view, &self.id)?;
        let from = before.status;
        let to = match (self.hold, from) {
            (HoldAction::Pause, ShardStatus::Active | ShardStatus::Paused) => Some(ShardStatus::Paused),
            (HoldAction::Resume, ShardStatus::Active | ShardStatus::Paused) => Some(ShardStatus::Active),
            (HoldAction::Disable, ShardStatus::Active | ShardStatus::Paused | ShardStatus::Disabled) => {
                Some(ShardStatus::Disabled)
            }
            (HoldAction::Enable, ShardStatus::Active | ShardStatus::Disabled) => Some(ShardStatus::Active),
            (_, ShardStatus::Moving)
            | (HoldAction::Pause | HoldAction::Resume, ShardStatus::Disabled)
            | (HoldAction::Enable, ShardStatus::Paused) => None,
        };
        let refused = || Rejection::ShardTransition {
            shard: self.id.clone(),
            status: from,
            action: self.action().to_owned(),
        };
        let allowed_from = match self.hold {
            HoldAction::Pause | HoldAction::Resume => "active or paused",
            HoldAction::Disable => "active, paused or disabled",
            HoldAction::Enable => "active or disabled",
        };
        view.check(
            check::SHARD_STEP_ALLOWED,
            from.as_str(),
            allowed_from,
            to.is_some(),
            refused,
        )?;
        let Some(to) = to.filter(|to| *to != from) else {
            return Ok(Effects::unchanged());
        };
        let fences = to == ShardStatus::Disabled || from == ShardStatus::Disabled;
        let after = Shard {
            status: to,
            readers: if fences { Vec::new() } else { before.readers.clone() },
            epoch: before.epoch.saturating_add(u64::from(fences)),
            ticket: view.origin.ticket.clone(),
            ..before.clone()
        };
        Ok(Effects::default()
            .put(Record::Shard(after.into()))
            .event(Event::ShardHeld {
                shard: self.id.clone(),
                status: to,
            }))
    }
}
