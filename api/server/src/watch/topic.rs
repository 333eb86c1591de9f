//! Topics connect revisions to watches. A change names some topics, and a filter lists those under which it can select
//! anything. A shared topic only makes a feed a candidate: its filter still decides.

use std::{
    collections::{BTreeSet, VecDeque},
    hash::{DefaultHasher, Hasher},
    ops::Bound,
};

use statemachine::{Change, Record, Revision, is_planted, record::Kind};

use super::endpoints;

/// A class of changes. Names are hashed, because a collision only costs a needless visit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// Every revision, even one that changes nothing.
    Trail,
    /// The records of a kind.
    Kind(Kind),
    /// The record of one peer.
    Peer(u64),
    /// The shards that a peer owns, replicates, reads or is about to own.
    PeerShards(u64),
    /// The shards of a namespace.
    NamespaceShards(u64),
    /// The endpoints of all peers.
    Endpoints,
    /// The revocation of a subject's credentials. This and the later topics bring no message, but may end a watch.
    Revocation(u64),
    /// The creation or deletion of one namespace.
    Lifetime(u64),
    /// The creation or deletion of any namespace.
    Lifetimes,
}

/// Hashes a name for a [`Topic`]. The hash has no random key, so that simulations repeat.
pub(super) fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name.as_bytes());
    hasher.finish()
}

impl Topic {
    /// Replaces `topics` by those that a change names, before or after.
    pub(super) fn collect(change: &Change, topics: &mut Vec<Self>) {
        topics.clear();
        let before = change.before.iter().filter(|_| !is_planted("unindexed-before"));
        for record in before.chain(&change.after) {
            topics.push(Self::Kind(record.kind()));
            if let Record::Peer(peer) = record {
                topics.push(Self::Peer(hash(peer.id.as_str())));
            }
            if let Record::Shard(shard) = record {
                topics.push(Self::NamespaceShards(hash(shard.id.namespace.as_str())));
                let target = shard.moving.as_ref().map(|moving| &moving.to);
                let peers = shard
                    .owner
                    .iter()
                    .chain(&shard.replicas)
                    .chain(&shard.readers)
                    .chain(target);
                topics.extend(peers.map(|peer| Self::PeerShards(hash(peer.as_str()))));
            }
        }
        topics.extend(endpoints::changed_peer(change).map(|_| Self::Endpoints));
        topics.sort_unstable();
        topics.dedup();
    }

    /// Returns the topics of the watches that a change may end.
    pub(super) fn ended_by(change: &Change) -> Vec<Self> {
        match (&change.before, &change.after) {
            (_, Some(Record::Revocation(revocation))) => vec![Self::Revocation(hash(&revocation.subject))],
            (None, Some(Record::Namespace(namespace))) | (Some(Record::Namespace(namespace)), None) => {
                vec![Self::Lifetime(hash(namespace.id.as_str())), Self::Lifetimes]
            }
            _ => Vec::new(),
        }
    }

    /// Returns true for the topics of peers and routers, whose watches resume by the thousand.
    fn is_journaled(self) -> bool {
        matches!(self, Self::PeerShards(_) | Self::NamespaceShards(_) | Self::Endpoints)
    }
}

/// The recent revisions of each topic, so that a resumed watch reads only those that concern it.
pub(super) struct Journal {
    /// The journal is complete for all later revisions.
    base: Revision,
    by_topic: BTreeSet<(Topic, Revision)>,
    /// The entries of `by_topic`, oldest first.
    by_age: VecDeque<(Topic, Revision)>,
    entries_max: usize,
}

impl Journal {
    pub(super) fn new(base: Revision, entries_max: usize) -> Self {
        Self {
            base,
            by_topic: BTreeSet::new(),
            by_age: VecDeque::new(),
            entries_max,
        }
    }

    /// Drops all entries. The journal continues after `base`.
    pub(super) fn reset_to(&mut self, base: Revision) {
        *self = Self::new(base, self.entries_max);
    }

    /// Records that the newest revision names a topic.
    pub(super) fn record(&mut self, topic: Topic, revision: Revision) {
        if !topic.is_journaled() || !self.by_topic.insert((topic, revision)) {
            return;
        }
        if self.by_age.len() >= self.entries_max
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.by_topic.remove(&oldest);
            self.base = oldest.1;
        }
        self.by_age.push_back((topic, revision));
    }

    /// Returns the first `limit` revisions after `after` that name one of the topics, or `None` if they are not known.
    pub(super) fn revisions(&self, topics: &[Topic], after: Revision, limit: usize) -> Option<Vec<Revision>> {
        if after < self.base || !topics.iter().all(|topic| topic.is_journaled()) {
            return None;
        }
        let of_topic = |topic: &Topic| {
            let range = (
                Bound::Excluded((*topic, after)),
                Bound::Included((*topic, Revision(u64::MAX))),
            );
            self.by_topic.range(range).take(limit).map(|(_, revision)| *revision)
        };
        let merged: BTreeSet<_> = topics.iter().flat_map(of_topic).collect();
        Some(merged.into_iter().take(limit).collect())
    }
}
