//! Fences a recovered or restored cluster of a mesh that has other clusters.

use statemachine::cluster::{Command, FenceCause, Note, NoteKind};
use statemachine::{Entry, Proposal, Term, target_of};

/// Returns the entries that replace `RecoverMesh` or `RestoreMesh`: a note in the cluster's own trail, and the fence.
pub(super) fn fencing_entries(proposal: &Proposal, term: Term) -> Vec<Entry> {
    let (handler, stamp) = (proposal.command.handler(), proposal.stamp);
    let target = handler
        .target()
        .map(|(kind, id)| target_of(kind, &id))
        .unwrap_or_default();
    let note = Note::new(NoteKind::Change, &proposal.origin, handler.action(), &target);
    let cause = FenceCause::Recovered;
    vec![
        Entry::Cluster(Command::Fence { stamp, term, cause }),
        Entry::Cluster(Command::Note { stamp, note }),
    ]
}
