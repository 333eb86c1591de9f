//! `peers.report_unsaved`

use std::collections::BTreeSet;

use statemachine_rules::{FAILURE_CHARS_MAX, UNSAVED_RANGES_MAX};

use crate::{
    Effects, Event, Handler, Hash, MeshState, Record, Rejection, ReportUnsaved, Rule, View,
    audit::request_hash,
    check,
    handlers::require_peer,
    record::{Kind, Meta, Namespace, Peer, Unsaved, UnsavedOnPeer},
};

/// A report that equals its peer's last one within this time is a retry, in ms. A later one tells of another loss.
const RETRY_WITHIN_MS: u64 = 10_000;

impl Handler for ReportUnsaved {
    fn action(&self) -> &'static str {
        "peers.report_unsaved"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        6
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS, check::SECRET_IS_CURRENT, check::FIELDS_VALID]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let peer = require_peer(view, &self.id)?;
        let is_current = view.mesh.accepts_peer_secret(&self.id, self.secret_hash);
        let invalid = || Rejection::SecretInvalid { peer: self.id.clone() };
        view.check(check::SECRET_IS_CURRENT, is_current, true, is_current, invalid)?;
        let checked = self.check_fields(view.mesh, peer);
        view.check_result(check::FIELDS_VALID, checked.clone().map(drop))?;
        let namespace = checked?;

        let now_ms = view.stamp.wall_ms;
        let stored = view.mesh.unsaved(&self.namespace);
        let mut peers = Vec::from_iter(stored.into_iter().flat_map(|stored| stored.recent(now_ms)).cloned());
        let position = peers.iter().position(|entry| entry.peer == self.id);
        let earlier = position.map(|position| peers.remove(position));
        let entry = self.entry(view, namespace, earlier.as_ref());
        if earlier
            .is_some_and(|earlier| earlier.report == entry.report && now_ms < earlier.at_wall_ms + RETRY_WITHIN_MS)
        {
            return Ok(Effects::unchanged());
        }

        peers.push(entry);
        if peers.len() > Unsaved::PEERS_MAX {
            peers.remove(0);
        }
        let after = Unsaved {
            namespace: self.namespace.clone(),
            peers,
            meta: Meta::default(),
        };
        let event = Event::UnsavedReported {
            peer: self.id.clone(),
            namespace: self.namespace.clone(),
            ranges: self.ranges.clone(),
            detail: self.detail.clone(),
        };
        Ok(Effects::default().put(Record::Unsaved(after.into())).event(event))
    }
}

impl ReportUnsaved {
    /// Returns the namespace. A missing one and that of another service get the same rejection, so a peer learns no names.
    fn check_fields<'a>(&self, mesh: &'a MeshState, peer: &Peer) -> Result<&'a Namespace, Rejection> {
        let is_ordered = self.ranges.iter().all(|(first, last)| first <= last);
        if !is_ordered || !(1..=UNSAVED_RANGES_MAX).contains(&self.ranges.len()) {
            let why = format!("1 to {UNSAVED_RANGES_MAX} ranges are needed, and none may be empty");
            return Err(Rejection::invalid("ranges", why));
        }
        if self.detail.chars().count() > FAILURE_CHARS_MAX {
            let why = format!("at most {FAILURE_CHARS_MAX} characters are kept");
            return Err(Rejection::invalid("detail", why));
        }

        let is_own = |namespace: &&Namespace| {
            peer.service()
                .is_some_and(|own| own.as_str() == namespace.service_name())
        };
        mesh.namespace(&self.namespace).filter(is_own).ok_or_else(|| {
            let why = format!(
                "the service of peer `{}` has no namespace `{}`",
                self.id, self.namespace
            );
            Rejection::invalid("namespace", why)
        })
    }

    /// Returns the peer's entry with this report. It still names the shards of the peer's earlier reports.
    fn entry(&self, view: &View<'_>, namespace: &Namespace, earlier: Option<&UnsavedOnPeer>) -> UnsavedOnPeer {
        let mut shards = BTreeSet::from_iter(earlier.into_iter().flat_map(|earlier| earlier.shards.iter().copied()));
        for (first, last) in &self.ranges {
            // One more than an entry names shows that there are more.
            let covered = shards_between(view.mesh, namespace, *first, *last);
            shards.extend(covered.take(Unsaved::SHARDS_MAX + 1));
        }

        UnsavedOnPeer {
            peer: self.id.clone(),
            at_wall_ms: view.stamp.wall_ms,
            has_more_shards: shards.len() > Unsaved::SHARDS_MAX || earlier.is_some_and(|one| one.has_more_shards),
            shards: shards.into_iter().take(Unsaved::SHARDS_MAX).collect(),
            detail: self.detail.clone(),
            report: self.hash(),
        }
    }

    fn hash(&self) -> Hash {
        let bounds = self.ranges.iter().flat_map(|(first, last)| [first, last]);
        let ranges = Vec::from_iter(bounds.flat_map(|bound| bound.to_be_bytes()));
        request_hash(&[&self.secret_hash.0, &ranges, self.detail.as_bytes()])
    }
}

/// Returns the numbers of the shards that hold the hashes from `first` to `last`.
fn shards_between(mesh: &MeshState, namespace: &Namespace, first: u64, last: u64) -> impl Iterator<Item = u32> {
    let shards = std::iter::successors(mesh.shard_at(namespace, first), move |shard| {
        let end = mesh.range_of(shard)?.last;
        if end >= last {
            return None;
        }
        mesh.shard_at(namespace, end + 1)
    });
    shards.map(|shard| shard.id.index)
}
