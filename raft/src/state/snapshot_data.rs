//! Snapshot types for openraft.

use std::io;
use std::sync::Arc;

use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;

use crate::state::install::StagedSnapshot;
use crate::state::shared::StateStore;
use crate::state::snapshot::OutgoingSnapshot;
use crate::types::{CommittedLeaderId, Membership, SnapshotMeta, TypeConfig};

/// A snapshot with its metadata, as openraft passes it.
pub(crate) type StateSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotData>;

/// The content of an outgoing or received snapshot.
pub struct SnapshotData(pub(crate) Content);

pub(crate) enum Content {
    /// To be read, chunk by chunk.
    Outgoing(OutgoingSnapshot),
    /// Written beside the current state, complete.
    Staged(Box<StagedSnapshot>),
    /// Metadata only. No content was read.
    MetadataOnly,
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            Content::Outgoing(_) => "an outgoing snapshot",
            Content::Staged(_) => "a staged snapshot",
            Content::MetadataOnly => "a snapshot's description",
        })
    }
}

/// Builds openraft's snapshots by flushing the state store, so that the log can be purged up to the applied entry. The
/// content is read later, on demand.
pub struct Builder {
    pub(crate) shared: Arc<StateStore>,
    pub(crate) meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<StateSnapshot, io::Error> {
        // The rows up to `meta` were written before this builder was made: a flush covers them.
        self.shared.flush().await?;
        self.shared.mark_has_snapshot();
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData(Content::MetadataOnly),
        })
    }
}
