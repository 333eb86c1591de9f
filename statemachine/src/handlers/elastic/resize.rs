//! `shards.split`, `shards.merge`
//!
//! Each replaces shards in one commit, and no hash changes its owner. New shards take the lowest numbers that were free
//! before the commit, so a number never has two ranges within one unit.

use statemachine_rules::{is_planted, range::format_hash};

use super::{ElasticShard, check_as_planned, require_elastic_shard};
use crate::{
    Effects, Event, Handler, MergeShards, PeerId, Record, Rejection, Rule, SplitShard, View, check,
    handlers::{check_shards_limit, namespaces::check_idle},
    plan::shards::why_not_resizable,
    record::{Elastic, HashRange, Kind, Meta, Shard, ShardId, ShardStatus},
    strategy::SHARDS_MAX,
};

impl Handler for SplitShard {
    fn action(&self) -> &'static str {
        "shards.split"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Shard, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::SHARD_EXISTS,
            check::NAMESPACE_EXISTS,
            check::NAMESPACE_ELASTIC,
            check::SHARDS_AS_PLANNED,
            check::FIELDS_VALID,
            check::NAMESPACE_AT_REST,
            check::SHARD_RESIZABLE,
            check::OWNER_READY,
            check::SHARDS_BELOW_LIMIT,
            check::NUMBERS_FREE,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let parent = require_elastic_shard(view, &self.id)?;
        check_as_planned(view, &self.id, parent.shard.epoch, self.epoch)?;
        view.check_result(check::FIELDS_VALID, self.check_cuts(&parent))?;
        if self.cuts.is_empty() {
            return Ok(Effects::unchanged());
        }
        check_idle(view, parent.namespace)?;
        check_active(view, parent.shard, self.action())?;
        check_owner_ready(view, parent.shard)?;
        check_shards_limit(view, self.cuts.len() as u64)?;
        let firsts = std::iter::once(parent.range.first).chain(self.cuts.iter().copied());
        let lasts = self.cuts.iter().map(|cut| cut - 1).chain([parent.range.last]);
        let ranges: Vec<HashRange> = firsts
            .zip(lasts)
            .map(|(first, last)| HashRange { first, last })
            .collect();
        let mut children = new_shards(view, &parent, &ranges)?;
        debug_assert_replaces(&[parent.shard], &children);
        for child in &mut children {
            if is_planted("child-epoch-one") {
                child.epoch = 1;
            }
            if is_planted("cut-off-by-one") {
                child.range = child.range.map(|range| HashRange {
                    last: range.last.min(u64::MAX - 1).max(range.first),
                    ..range
                });
            }
        }
        let split = Event::ShardSplit {
            shard: self.id.clone(),
            into: children.iter().map(|child| child.id.clone()).collect(),
        };
        Ok(replace(&[&self.id], children).event(split))
    }
}

impl SplitShard {
    fn check_cuts(&self, parent: &ElasticShard<'_>) -> Result<(), Rejection> {
        let (range, cut_bits) = (parent.range, parent.elastic.cut_bits);
        let is_outside = |cut: &&u64| **cut == range.first || !range.contains(**cut);
        let is_off_grid = |cut: &&u64| HashRange::bucket_of(**cut, cut_bits).first != **cut;
        let why = if self.cuts.len() > Elastic::CUTS_MAX {
            format!("{} cuts are over the limit of {}", self.cuts.len(), Elastic::CUTS_MAX)
        } else if let Some(cut) = self.cuts.iter().find(is_outside) {
            format!(
                "{} is not in the range {range}, after its first hash",
                format_hash(*cut)
            )
        } else if !self.cuts.is_sorted_by(|one, next| one < next) {
            "each cut must be higher than the one before".to_owned()
        } else if let Some(cut) = self.cuts.iter().find(is_off_grid) {
            format!("{} uses more than the top {cut_bits} bits of a hash", format_hash(*cut))
        } else {
            return Ok(());
        };
        Err(Rejection::invalid("cuts", why))
    }
}

impl Handler for MergeShards {
    fn action(&self) -> &'static str {
        "shards.merge"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Shard, self.left.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::SHARD_EXISTS,
            check::NAMESPACE_EXISTS,
            check::NAMESPACE_ELASTIC,
            check::SHARDS_AS_PLANNED,
            check::SHARDS_ADJACENT,
            check::NAMESPACE_AT_REST,
            check::SHARD_RESIZABLE,
            check::OWNER_SHARED,
            check::OWNER_READY,
            check::SHARDS_UNREAD,
            check::NUMBERS_FREE,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (left, right) = self.require_neighbours(view)?;
        check_idle(view, left.namespace)?;
        check_active(view, left.shard, self.action())?;
        check_active(view, right.shard, self.action())?;
        let is_shared = left.shard.owner == right.shard.owner || is_planted("merge-two-owners");
        let (one, other) = (owner_name(left.shard), owner_name(right.shard));
        view.check(check::OWNER_SHARED, one, other, is_shared, || Rejection::OwnersDiffer {
            left: self.left.clone(),
            right: self.right.clone(),
        })?;
        check_owner_ready(view, left.shard)?;
        let readers = left.shard.readers.len() + right.shard.readers.len();
        view.check(check::SHARDS_UNREAD, readers, 0, readers == 0, || {
            let read = if left.shard.readers.is_empty() { &right } else { &left };
            Rejection::ShardHasReaders {
                shard: read.shard.id.clone(),
            }
        })?;
        let range = HashRange {
            first: left.range.first,
            last: right.range.last,
        };
        // The wider parent's replicas already hold more of the data.
        let wider = if right.range.width() > left.range.width() {
            &right
        } else {
            &left
        };
        let mut merged = new_shards(view, wider, &[range])?;
        debug_assert_replaces(&[left.shard, right.shard], &merged);
        if is_planted("merge-keeps-epoch") {
            merged[0].epoch = left.shard.epoch;
        }
        let event = Event::ShardsMerged {
            left: left.shard.id.clone(),
            right: right.shard.id.clone(),
            into: merged[0].id.clone(),
        };
        Ok(replace(&[&left.shard.id, &right.shard.id], merged).event(event))
    }
}

impl MergeShards {
    /// Returns the two shards in order of their ranges, if they are unchanged and adjacent.
    fn require_neighbours<'a>(&self, view: &View<'a>) -> Result<(ElasticShard<'a>, ElasticShard<'a>), Rejection> {
        let (one, other) = (
            require_elastic_shard(view, &self.left)?,
            require_elastic_shard(view, &self.right)?,
        );
        check_as_planned(view, &self.left, one.shard.epoch, self.epochs.0)?;
        check_as_planned(view, &self.right, other.shard.epoch, self.epochs.1)?;
        let (left, right) = if one.range < other.range {
            (one, other)
        } else {
            (other, one)
        };
        let is_adjacent = self.left.namespace == self.right.namespace && left.range.precedes(right.range);
        let measured = format_args!("{} and {}", left.range, right.range);
        view.check(check::SHARDS_ADJACENT, measured, "adjacent", is_adjacent, || {
            Rejection::ShardsNotAdjacent {
                left: self.left.clone(),
                right: self.right.clone(),
            }
        })?;
        Ok((left, right))
    }
}

fn owner_name(shard: &Shard) -> &str {
    shard.owner.as_ref().map_or("no owner", PeerId::as_str)
}

fn check_active(view: &View<'_>, shard: &Shard, action: &str) -> Result<(), Rejection> {
    let (status, is_active) = (shard.status, shard.status == ShardStatus::Active);
    view.check(check::SHARD_RESIZABLE, status.as_str(), "active", is_active, || {
        Rejection::ShardTransition {
            shard: shard.id.clone(),
            status,
            action: action.to_owned(),
        }
    })
}

fn check_owner_ready(view: &View<'_>, shard: &Shard) -> Result<(), Rejection> {
    let Some(owner) = &shard.owner else {
        view.record_passed_check(check::OWNER_READY, owner_name(shard), "alive");
        return Ok(());
    };
    let why = why_not_resizable(view.mesh, shard);
    let measured = why.unwrap_or("alive");
    view.check(check::OWNER_READY, measured, "alive", why.is_none(), || {
        Rejection::OwnerNotReady {
            shard: shard.id.clone(),
            peer: owner.clone(),
            why: measured.to_owned(),
        }
    })
}

/// Returns one shard for each range, with the holders of `parent`.
///
/// Their epoch is the revision of the commit. It exceeds every earlier epoch, because each increment takes a revision.
/// The parents' numbers become free, so a merge always finds a number.
fn new_shards(view: &View<'_>, parent: &ElasticShard<'_>, ranges: &[HashRange]) -> Result<Vec<Shard>, Rejection> {
    let measured = u64::from(view.mesh.shard_count_of(parent.namespace)) + ranges.len() as u64;
    let limit = u64::from(SHARDS_MAX);
    view.check(check::NUMBERS_FREE, measured, limit, measured <= limit, || {
        Rejection::ResourceExhausted {
            what: "shard numbers of the namespace".to_owned(),
            measured,
            limit,
        }
    })?;
    let namespace = &parent.namespace.id;
    let numbered = ranges.iter().zip(view.mesh.free_numbers(namespace));
    let shards = numbered.map(|(range, index)| Shard {
        id: ShardId {
            namespace: namespace.clone(),
            index,
        },
        range: Some(*range),
        epoch: view.position.revision.0,
        ticket: view.origin.ticket.clone(),
        meta: Meta::default(),
        balanced_ms: None,
        ..parent.shard.clone()
    });
    Ok(shards.collect())
}

/// Asserts that the new shards cover exactly the hashes of the old ones, under higher tokens. Both are in order of range.
fn debug_assert_replaces(old: &[&Shard], new: &[Shard]) {
    debug_assert!(
        new.iter().all(|new| old.iter().all(|old| new.epoch > old.epoch)),
        "a resize does not raise the token: {old:?} {new:?}"
    );
    debug_assert_eq!(
        span(old.iter().copied()),
        span(new.iter()),
        "a resize changes the covered hashes"
    );
}

/// Returns the hashes that shards cover; none if they have a gap or an overlap.
fn span<'a>(mut shards: impl Iterator<Item = &'a Shard>) -> Option<HashRange> {
    let first = shards.next()?.range?;
    shards.try_fold(first, |all, shard| {
        let next = shard.range.filter(|next| all.precedes(*next))?;
        Some(HashRange { last: next.last, ..all })
    })
}

fn replace(old: &[&ShardId], new: Vec<Shard>) -> Effects {
    Effects {
        puts: new.into_iter().map(|shard| Record::Shard(shard.into())).collect(),
        deletes: old.iter().map(|id| (Kind::Shard, id.to_string())).collect(),
        events: Vec::new(),
    }
}
