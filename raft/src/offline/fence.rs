//! Fences a recovered or restored cluster of a mesh that has other clusters.

use statemachine::cluster::{Command, FenceCause, Note, NoteKind};
use statemachine::{ClusterId, Entry, Epoch, Proposal, Term, target_of};

/// Returns the entries that replace `RecoverMesh` or `RestoreMesh`: a note in the cluster's own trail, and the fence.
///
/// The cluster keeps `epoch_floor` as a vote for itself, because a promotion exceeds every vote that it hears of.
pub(super) fn fencing_entries(proposal: &Proposal, own: &ClusterId, term: Term, epoch_floor: Epoch) -> Vec<Entry> {
    let (handler, stamp) = (proposal.command.handler(), proposal.stamp);
    let target = handler
        .target()
        .map(|(kind, id)| target_of(kind, &id))
        .unwrap_or_default();
    let note = Note::new(NoteKind::Change, &proposal.origin, handler.action(), &target);
    let cause = FenceCause::Recovered;
    let vote = (epoch_floor > term.epoch).then(|| Command::Vote {
        stamp,
        epoch: epoch_floor,
        candidate: own.clone(),
    });
    let commands = [Command::Fence { stamp, term, cause }, Command::Note { stamp, note }];
    commands.into_iter().chain(vote).map(Entry::Cluster).collect()
}
