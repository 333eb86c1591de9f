//! Converts the messages of a shard watch into updates, without IO.

use proto::v1::{self, audit_record::record, watch_message};

/// A change to one shard, or to all shards of one owner.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly all are of the large kind")]
pub enum Change {
    /// The shard's new state.
    Is(v1::Shard),
    /// The shard was deleted, or no longer matches the watch.
    Gone {
        /// Its namespace.
        namespace: String,
        /// Its number.
        shard: u32,
    },
    /// The endpoints of an owner or reader changed.
    Endpoints {
        /// The peer.
        peer: String,
        /// Its new endpoints.
        endpoints: Vec<String>,
    },
}

/// One update of the map, to be applied atomically.
#[derive(Debug, Clone, PartialEq)]
pub enum Update {
    /// A full snapshot. Shards that it does not list no longer exist.
    Whole {
        /// The snapshot's revision.
        revision: u64,
        /// The shards.
        shards: Vec<v1::Shard>,
    },
    /// All changes of one revision.
    Revision {
        /// The revision.
        revision: u64,
        /// Its changes.
        changes: Vec<Change>,
    },
    /// The map is complete up to a revision.
    Reached {
        /// The revision.
        revision: u64,
    },
}

/// The identity and epoch of a mesh.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Known {
    /// The mesh's id; empty until it is known.
    pub mesh: String,
    /// Its epoch.
    pub epoch: u64,
}

/// The error for a stream that is behind the client's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Older(pub(crate) String);

/// Assembles messages into updates, and rejects outdated ones.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    known: Known,
    revision: u64,
    /// The received part of an incomplete snapshot.
    partial_snapshot: Vec<v1::Shard>,
    /// True once a node has begun to serve the watch. Until then, a resume token comes from a cache file.
    has_begun: bool,
}

impl Feed {
    /// Resumes from a known state.
    pub(crate) fn from(known: Known, revision: u64) -> Self {
        Self {
            known,
            revision,
            ..Self::default()
        }
    }

    /// Returns the mesh's identity and latest epoch.
    pub(crate) fn known(&self) -> &Known {
        &self.known
    }

    /// Discards an incomplete snapshot after the stream broke.
    pub(crate) fn discard_partial(&mut self) {
        self.partial_snapshot.clear();
    }

    /// Forgets the position in a history that the mesh does not continue. The epoch stays, so that no token falls,
    /// unless only a cache file has named it.
    pub(crate) fn forget_history(&mut self) {
        self.revision = 0;
        if !self.has_begun {
            self.known.epoch = 0;
        }
    }

    /// Handles a message. Tokens in the returned update carry the current mesh epoch.
    pub(crate) fn handle_message(&mut self, message: v1::WatchMessage) -> Result<Option<Update>, Older> {
        let revision = message.revision;
        match message.message {
            Some(watch_message::Message::Begun(begun)) => {
                if !self.known.mesh.is_empty() && begun.mesh != self.known.mesh {
                    // Epochs and revisions of different meshes are not comparable.
                    *self = Self::default();
                }
                let known = self.known.epoch;
                if begun.epoch < known {
                    let why = format!(
                        "node {} is at epoch {}, but epoch {known} is known; if the mesh was restored or founded anew at a \
                         lower epoch, restart this process",
                        begun.node, begun.epoch
                    );
                    return Err(Older(why));
                }
                if begun.epoch > known {
                    // A new epoch may have another history, in which lower revisions are not older.
                    (self.known.epoch, self.revision) = (begun.epoch, 0);
                }
                (self.known.mesh, self.has_begun) = (begun.mesh, true);
                Ok(None)
            }
            Some(watch_message::Message::Snapshot(snapshot)) => {
                if revision < self.revision {
                    let why = format!(
                        "the snapshot is at revision {revision}, but revision {} is known",
                        self.revision
                    );
                    return Err(Older(why));
                }
                self.partial_snapshot
                    .extend(snapshot.items.into_iter().filter_map(shard_of));
                if !snapshot.last {
                    return Ok(None);
                }
                let mut shards = std::mem::take(&mut self.partial_snapshot);
                shards.iter_mut().for_each(|shard| self.raise_epoch(shard));
                self.revision = revision;
                Ok(Some(Update::Whole { revision, shards }))
            }
            Some(watch_message::Message::Unit(unit)) => {
                let endpoints = unit.endpoint_changes.into_iter().map(|change| Change::Endpoints {
                    peer: change.peer,
                    endpoints: change.endpoints,
                });
                let changes = unit
                    .changes
                    .into_iter()
                    .filter_map(|change| self.convert_change(change))
                    .chain(endpoints)
                    .collect();
                self.revision = self.revision.max(revision);
                Ok(Some(Update::Revision { revision, changes }))
            }
            Some(watch_message::Message::Progress(progress)) => {
                self.known.epoch = self.known.epoch.max(progress.epoch.unwrap_or_default());
                self.revision = self.revision.max(revision);
                Ok(Some(Update::Reached { revision }))
            }
            None => Ok(None),
        }
    }

    fn convert_change(&mut self, change: watch_message::Change) -> Option<Change> {
        let gone = change.r#type() == watch_message::change::Type::Removed;
        if gone {
            let shard = shard_of(change.before?)?;
            return Some(Change::Gone {
                namespace: shard.namespace,
                shard: shard.shard,
            });
        }
        let mut shard = shard_of(change.after?)?;
        self.raise_epoch(&mut shard);
        Some(Change::Is(shard))
    }

    /// Raises a token's mesh epoch to the current one. A record carries the epoch of its last change.
    fn raise_epoch(&mut self, shard: &mut v1::Shard) {
        if let Some(token) = &mut shard.token {
            self.known.epoch = self.known.epoch.max(token.mesh_epoch);
            token.mesh_epoch = self.known.epoch;
        }
    }
}

fn shard_of(record: v1::audit_record::Record) -> Option<v1::Shard> {
    match record.record? {
        record::Record::Shard(shard) => Some(shard),
        _ => None,
    }
}
