//! Describes a unit's effect on a key, and finds the request behind it.

use proto::v1::key_timeline::Change;
use statemachine::{
    Event, MeshState, Outcome, PeerId, Record, RecordedUnit, Revision,
    record::{Health, Kind, MoveCause, Peer, Shard, ShardStatus},
};

use super::{reader::Reader, records::Records};
use crate::{Error, services::attribution, wire::convert};

/// The start of a timeline.
pub(super) struct Fork {
    kind: &'static str,
    pub(super) detail: String,
    /// True if the previous timeline may have had later revisions.
    pub(super) loses_history: bool,
}

impl Fork {
    pub(super) fn of(recorded: &RecordedUnit) -> Option<Self> {
        let Outcome::Applied { events, .. } = &recorded.unit.outcome else {
            return None;
        };
        events.iter().find_map(|event| {
            let (timeline, kind, verb, loses_history) = match event {
                Event::MeshHandedOver(timeline) => (timeline, "failover", "took over as planned", false),
                Event::MeshSeized(timeline) => (timeline, "failover", "took over in an emergency", true),
                Event::EpochReclaimed(timeline) => (
                    timeline,
                    "failover",
                    "stayed active after an abandoned promotion",
                    false,
                ),
                Event::MeshRestored(timeline) => (timeline, "restored", "was restored from a backup", true),
                Event::MeshRecovered(timeline) => (timeline, "restored", "was recovered from one node", true),
                _ => return None,
            };
            let detail = format!("cluster {} {verb}", timeline.cluster);
            Some(Self {
                kind,
                detail,
                loses_history,
            })
        })
    }
}

/// One unit, with a key's records on both sides.
pub(super) struct Transition<'a> {
    pub(super) recorded: &'a RecordedUnit,
    pub(super) before: &'a Records,
    pub(super) after: &'a Records,
}

impl Transition<'_> {
    /// Returns the change, if the unit is one. Of the starts of moves, only `running` counts.
    ///
    /// A limited caller does not see the request behind a failover, which belongs to no service.
    pub(super) fn describe(
        &self,
        reader: &mut Reader<'_>,
        running: Option<Revision>,
        is_limited: bool,
    ) -> Result<Option<Change>, Error> {
        let (unit, fork) = (&self.recorded.unit, Fork::of(self.recorded));
        let is_hidden = is_limited && fork.is_some();
        let effect = fork
            .map(|fork| (fork.kind, fork.detail))
            .or_else(|| self.effect(running));
        let shard = self.after.shard.as_deref().or(self.before.shard.as_deref());
        let (Some((kind, detail)), Some(shard)) = (effect, shard) else {
            return Ok(None);
        };
        let mut change = Change {
            kind: kind.to_owned(),
            detail,
            ..ownership(
                &reader.view.state().mesh,
                shard,
                unit.position.revision,
                unit.stamp.wall_ms,
            )
        };
        if self.after.shard.is_none() {
            (change.owner, change.token) = (String::new(), None);
        }
        if !is_hidden {
            self.attribute(reader, shard, &mut change)?;
        }
        Ok(Some(change))
    }

    /// Returns the kind of the change, and its sentence.
    fn effect(&self, running: Option<Revision>) -> Option<(&'static str, String)> {
        let (before, after) = match (self.before.shard.as_deref(), self.after.shard.as_deref()) {
            (None, None) => return None,
            (None, Some(_)) => return Some(("created", "the namespace was created".to_owned())),
            (Some(_), None) => return Some(("deleted", "the namespace was deleted".to_owned())),
            (Some(before), Some(after)) => (before, after),
        };
        let (unit, owner) = (&self.recorded.unit, before.owner.as_ref().map_or("", PeerId::as_str));
        let width = |shard: &Shard| shard.range.map(|range| range.width());
        let is_disabled = |shard: &Shard| shard.status == ShardStatus::Disabled;
        Some(match (&before.moving, &after.moving) {
            _ if width(after) < width(before) => ("split", format!("split from shard {}", before.id.index)),
            _ if width(after) > width(before) => {
                ("merged", format!("shard {} merged with its neighbour", before.id.index))
            }
            _ if before.owner.is_none() && after.owner.is_some() => ("placed", "got its first owner".to_owned()),
            _ if before.owner != after.owner => ("moved", format!("moved from {owner}{}", self.motive(before))),
            _ if is_disabled(after) && !is_disabled(before) => ("disabled", "the shard was disabled".to_owned()),
            _ if is_disabled(before) && !is_disabled(after) => ("enabled", "the shard was enabled".to_owned()),
            _ if before.epoch != after.epoch => ("restarted", format!("a new process took the name {owner}")),
            (Some(moving), None) => {
                let end = match unit.action.as_str() {
                    "shards.time_out" => "timed out".to_owned(),
                    _ => format!("was cancelled by {}", unit.origin.actor),
                };
                ("move_cancelled", format!("a move to {} {end}", moving.to))
            }
            (None, Some(moving)) if Some(moving.begun) == running => (
                "move_begun",
                format!("began to move to {} from {owner}{}", moving.to, self.motive(after)),
            ),
            _ => return None,
        })
    }

    /// Returns the end of a sentence about a move, after the name of its source.
    fn motive(&self, shard: &Shard) -> &'static str {
        // A move that waits for no peer leaves no record of its cause.
        let (cause, source) = (
            shard.moving.as_ref().map(|moving| moving.cause),
            self.before.owner.as_deref(),
        );
        match cause {
            Some(MoveCause::Asked) => " on request",
            Some(MoveCause::Balanced) => " by a rebalance plan",
            Some(MoveCause::Placed) => " after a failed start or a change of the namespace",
            Some(MoveCause::Drained) | None if source.is_some_and(|peer| peer.operation.is_some()) => {
                ", which was draining"
            }
            Some(MoveCause::Drained) => ", which was handing over",
            _ if source.is_some_and(|peer| peer.recovery().has_crashed) => ", which had crashed",
            _ if source.is_some_and(Peer::is_stopped) => ", which had left",
            None if source.is_some_and(|peer| peer.health != Health::Dead) => "",
            Some(MoveCause::Died) | None => ", which was dead",
        }
    }

    /// Names the request behind a change. For the end of a move, that is the request that began it.
    fn attribute(&self, reader: &mut Reader<'_>, shard: &Shard, change: &mut Change) -> Result<(), Error> {
        let moving = self.before.shard.as_ref().and_then(|before| before.moving.as_ref());
        let begun = match moving.filter(|_| shard.moving.is_none()) {
            Some(moving) if moving.begun < reader.view.oldest() => {
                change.asked_by.clone_from(&moving.actor);
                return Ok(());
            }
            Some(moving) => Some(reader.unit(moving.begun)?),
            None => None,
        };
        let recorded = begun.as_deref().unwrap_or(self.recorded);
        let (unit, mut order) = (&recorded.unit, attribution::entry(recorded, &shard.id.to_string()));
        if let Some(approval) = unit.approval() {
            let request = &approval.origin;
            (order.actor, order.reason, order.ticket) =
                (request.actor.clone(), request.reason.clone(), request.ticket.clone());
        }
        if let Some(plan) = attribution::advanced_plan(recorded) {
            attribution::attribute_to_plan(&mut order, &plan, &shard.id, &reader.view.state().mesh);
        }
        if let Some(id) = unit.target.strip_prefix("operation/") {
            id.clone_into(&mut order.operation);
        }
        // The history still has an operation that the state has dropped.
        if !order.operation.is_empty()
            && let Some(Record::Operation(operation)) =
                reader.record_at(Kind::Operation, &order.operation, unit.position.revision)?
        {
            attribution::attribute_to_operation(&mut order, &operation);
        }
        if !order.why.is_empty() {
            change.detail = format!("{}: {}", change.detail, order.why);
        }
        change.asked_by = if order.asked_by.is_empty() {
            order.actor
        } else {
            order.asked_by
        };
        (change.reason, change.ticket) = (order.reason, order.ticket);
        (change.operation, change.plan) = (order.operation, order.plan);
        Ok(())
    }
}

/// Returns an entry that only names the key's shard, owner and token at a revision.
pub(super) fn ownership(mesh: &MeshState, shard: &Shard, revision: Revision, at_ms: u64) -> Change {
    let mut timelines = mesh.mesh().into_iter().flat_map(|mesh| &mesh.timelines);
    let timeline = timelines.rfind(|timeline| timeline.fork < revision);
    let shard = convert::shard_in_epoch(shard, timeline.map_or(shard.mesh_epoch, |timeline| timeline.epoch));
    Change {
        at: Some(convert::time(at_ms)),
        revision: revision.0,
        kind: "owned".to_owned(),
        shard: shard.shard,
        owner: shard.owner,
        token: shard.token,
        detail: "earlier changes are compacted or left out".to_owned(),
        ..Change::default()
    }
}
