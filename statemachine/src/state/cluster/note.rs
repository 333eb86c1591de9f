//! Notes in a cluster's own trail. A cluster that is not active cannot write to the audit trail of the mesh.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ClusterState, Outcome, Row, put_row};
use crate::{Hash, NodeId, Origin, audit, rows::RowChange};

/// Validity period of an endorsement, in ms.
pub const ENDORSEMENT_TTL_MS: u64 = 15 * 60_000;
/// Maximum number of refusal notes per hour. The trail is never pruned, so rejected callers must not be able to fill
/// it.
pub const REFUSAL_NOTES_PER_HOUR: usize = 12;
const HOUR_MS: u64 = 3_600_000;
/// Maximum number of stored endorsements. Adding another drops the oldest.
const ENDORSEMENTS_MAX: usize = 64;
const RECENT_KEY: &[u8] = b"t";

/// An entry of the cluster's own trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The kind of entry.
    pub kind: NoteKind,
    /// The node that received the request.
    pub node: NodeId,
    /// The caller's subject.
    pub actor: String,
    /// The action, as in the audit trail: `members.add`.
    pub action: String,
    /// The object of the action, with any terms that approvers must agree on.
    pub target: String,
    /// The caller's reason, or the summary of refusals.
    pub reason: String,
    /// The change ticket.
    pub ticket: String,
}

/// The kind of a [`Note`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoteKind {
    /// The leader makes a change. This consumes the endorsements of the same action and target.
    Change,
    /// An admin requested a change that needs more approvers.
    Endorsement,
    /// A node acts on its own, as for a backup or a log level. A follower may forward this to the leader.
    NodeReport,
    /// A node refused requests. A follower may forward this to the leader. Apply drops notes over the hourly limit.
    Refusals,
    /// The cluster was promoted in an emergency. Apply writes this note, which consumes all endorsements.
    Takeover,
}

impl Note {
    /// Maximum length of each text in a note, in bytes.
    pub const TEXT_BYTES_MAX: usize = 2048;

    /// Builds a note about a request. Texts are cut to [`Self::TEXT_BYTES_MAX`].
    #[must_use]
    pub fn new(kind: NoteKind, origin: &Origin, action: &str, target: &str) -> Self {
        let cut = |text: &str| text[..text.floor_char_boundary(Self::TEXT_BYTES_MAX)].to_owned();
        Self {
            kind,
            node: origin.node,
            actor: cut(&origin.actor),
            action: cut(action),
            target: cut(target),
            reason: cut(&origin.reason),
            ticket: cut(&origin.ticket),
        }
    }
}

/// The part of recent notes that later decisions depend on.
///
/// Times are the leader's wall clock, because mesh time belongs to the active cluster.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecentNotes {
    endorsements: Vec<Endorsement>,
    refusals_wall_ms: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Endorsement {
    request: Hash,
    actor: String,
    wall_ms: u64,
}

fn request_hash(action: &str, target: &str) -> Hash {
    audit::request_hash(&[action.as_bytes(), target.as_bytes()])
}

impl ClusterState {
    /// Returns the distinct persons whose endorsement of an action is unused and has not expired at `wall_ms`.
    pub fn endorsers<'a>(
        &'a self,
        action: &str,
        target: &str,
        wall_ms: u64,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let request = request_hash(action, target);
        let endorsements = self.notes.endorsements.iter();
        endorsements
            .filter(move |found| found.request == request && found.wall_ms.abs_diff(wall_ms) < ENDORSEMENT_TTL_MS)
            .map(|found| found.actor.as_str())
    }

    /// Returns true if the hourly limit allows another note of refusals.
    #[must_use]
    pub fn accepts_refusals(&self, wall_ms: u64) -> bool {
        let times = self.notes.refusals_wall_ms.iter();
        times.filter(|at| at.abs_diff(wall_ms) < HOUR_MS).count() < REFUSAL_NOTES_PER_HOUR
    }

    pub(super) fn add_note(&mut self, wall_ms: u64, note: &Note, rows: &mut Vec<RowChange>) -> Outcome {
        if note.kind == NoteKind::Refusals && !self.accepts_refusals(wall_ms) {
            return Outcome::Unchanged;
        }
        let request = request_hash(&note.action, &note.target);
        let RecentNotes {
            endorsements,
            refusals_wall_ms,
        } = Arc::make_mut(&mut self.notes);
        match note.kind {
            NoteKind::Change => endorsements.retain(|earlier| earlier.request != request),
            NoteKind::Endorsement => {
                endorsements.retain(|earlier| earlier.request != request || earlier.actor != note.actor);
                if endorsements.len() == ENDORSEMENTS_MAX {
                    endorsements.remove(0);
                }
                let actor = note.actor.clone();
                endorsements.push(Endorsement {
                    request,
                    actor,
                    wall_ms,
                });
            }
            NoteKind::NodeReport => {}
            NoteKind::Refusals => {
                refusals_wall_ms.retain(|at| at.abs_diff(wall_ms) < HOUR_MS);
                refusals_wall_ms.push(wall_ms);
            }
            NoteKind::Takeover => endorsements.clear(),
        }
        rows.push(put_row(RECENT_KEY.to_vec(), &Row::Notes(self.notes.clone())));
        Outcome::Applied
    }
}
