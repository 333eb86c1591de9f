//! Detects a leader that reaches a majority but cannot commit, because a needed voter lacks the log.

use std::collections::BTreeSet;

use crate::status::trouble::format_nodes;
use crate::status::{Member, Trouble};

/// A voter that lacks fewer committed entries catches up within a few round trips.
const BEHIND_ENTRIES_MIN: u64 = 1_000;

/// Explains the stall, if there is one. `sets` holds two sets of voters during a voter change, and otherwise one.
pub(super) fn explain(
    sets: &[BTreeSet<u64>],
    members: &[Member],
    responsive: &BTreeSet<u64>,
    committed: u64,
) -> Option<Trouble> {
    let behind = members.iter().filter(|member| is_behind(member, committed));
    let behind = &behind.map(|member| member.node.0).collect::<BTreeSet<_>>() & responsive;
    let caught_up = responsive - &behind;
    let voters = sets
        .iter()
        .find(|voters| voters.intersection(&caught_up).count() <= voters.len() / 2)?;
    let (behind, silent) = (format_nodes(voters.intersection(&behind)), voters - responsive);
    let mut reason = format!(
        "nothing can be committed: a quorum needs {} of the {} voters, and {behind} cannot count before catching up",
        voters.len() / 2 + 1,
        voters.len()
    );
    let mut hint = format!("keep the leader running, and wait for {behind} to catch up");
    if !silent.is_empty() {
        reason = format!("{reason} (no answer from {})", format_nodes(&silent));
        hint = format!(
            "{hint} or start {} with the data directory unchanged",
            format_nodes(&silent)
        );
    }
    Some(Trouble {
        reason,
        hint,
        error: None,
    })
}

fn is_behind(member: &Member, committed: u64) -> bool {
    match member.rebuild {
        // A report of a rebuild can be a second old, so the log decides.
        Some(_) => member.matched_index < Some(committed),
        None => member
            .matched_index
            .is_some_and(|matched| committed.saturating_sub(matched) >= BEHIND_ENTRIES_MIN),
    }
}
