//! openraft's view of a snapshot.

use std::io;
use std::sync::Arc;

use openraft::RaftSnapshotBuilder;
use openraft::storage::Snapshot;

use crate::state::install::Staged;
use crate::state::shared::Shared;
use crate::state::snapshot::Outgoing;
use crate::types::{CommittedLeaderId, Endpoint, SnapshotMeta, TypeConfig};

/// A snapshot as openraft hands it around.
pub(crate) type StateSnapshot = Snapshot<CommittedLeaderId, u64, Endpoint, SnapshotData>;

/// The content of a snapshot: on its way out, or arrived.
pub struct SnapshotData(pub(crate) Content);

pub(crate) enum Content {
    /// To be read, chunk by chunk.
    Outgoing(Outgoing),
    /// Written beside the current state, complete.
    Staged(Box<Staged>),
    /// Known to be possible; nothing was read for it.
    Described,
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            Content::Outgoing(_) => "an outgoing snapshot",
            Content::Staged(_) => "a staged snapshot",
            Content::Described => "a snapshot's description",
        })
    }
}

/// Makes openraft's snapshots: flushes the state store, so that the log may be purged up to what
/// was applied before. No content is read for it: that is done on demand.
pub struct Builder {
    pub(crate) shared: Arc<Shared>,
    pub(crate) meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<StateSnapshot, io::Error> {
        // The rows up to `meta` were written before this builder was made: a flush covers them.
        self.shared.flush().await?;
        self.shared.snapshot_made();
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData(Content::Described),
        })
    }
}
