//! Checks the clients' updates against the store's commits: no update is lost, and none is applied twice.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{Commit, History, Reply, Update, service_of};
use crate::{
    ownership::{
        fleet::{CONTROL, Mode},
        habits,
    },
    record::{Outcome, Record, Span, Violation},
};

/// The guarantee that the control must break.
const NO_LOST_UPDATE: &str = "no lost update";

/// The figures of one service.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) acknowledged: usize,
    /// Acknowledged updates that entered at another agent than the owner's.
    forwarded: usize,
    failed: usize,
    unknown: usize,
    /// Commits and acknowledged updates that the final values do not include.
    pub(super) lost: u64,
    /// Acknowledged updates that a kill or a partition kept from being saved.
    excused: usize,
    /// Number of times that a key came back to an agent after another had changed it.
    returns: usize,
    pub(super) refusals: usize,
}

/// Adds each service's figures, violations and unmet coverage to the record.
pub(super) fn check(workload: &str, history: &History, modes: &[Mode], record: &mut Record) {
    for mode in modes {
        let service = mode.service;
        let is_control = [CONTROL, habits::CONTROL].contains(mode);
        let (tally, mut violations) = check_service(history, service);
        violations.retain(|found| !(is_control && found.guarantee == NO_LOST_UPDATE));
        record.violations.extend(violations);
        // Returns are counted from the order of a key's saves, but the control of the habits saves only when it exits.
        let shows_returns = *mode != habits::CONTROL;
        let gaps = [
            (tally.forwarded == 0, "forwarded no update"),
            (
                shows_returns && tally.returns == 0,
                "had no key that returned to an agent",
            ),
            (is_control && tally.lost == 0, "lost no update"),
        ];
        for (_, gap) in gaps.iter().filter(|(is_open, _)| *is_open) {
            record
                .missing
                .push(format!("{workload}: the service `{service}` {gap}"));
        }
        record.checked.push(format!(
            "{workload}, service `{service}`: {} updates lost; {} acknowledged, {} of them forwarded; {} failed, {} unknown; \
             {} returns of a key; the store refused {} calls; faults excuse {} unsaved updates",
            tally.lost, tally.acknowledged, tally.forwarded, tally.failed, tally.unknown, tally.returns, tally.refusals,
            tally.excused,
        ));
    }
}

pub(super) fn check_service(history: &History, service: &str) -> (Tally, Vec<Violation>) {
    let is_own = |key: &str| service_of(key) == service;
    let (mut tally, mut violations) = (Tally::default(), Vec::new());
    let mut applied = BTreeMap::<(usize, &str), Vec<&Commit>>::new();
    for (key, counter) in history.counters.iter().filter(|(key, _)| is_own(key)) {
        let commits = &counter.commits[..];
        let value = commits.last().map_or(0, |last| last.change.value);
        tally.lost += (commits.len() as u64).saturating_sub(value);
        tally.returns += returns(commits);
        tally.refusals += counter.refusals;
        violations.extend(overwrite(key, commits));
        for commit in commits {
            applied.entry((commit.change.update, key)).or_default().push(commit);
        }
    }
    let (updates, mut unsaved) = (history.updates.iter().enumerate(), Vec::new());
    for (index, update) in updates.filter(|(_, update)| is_own(&update.key)) {
        let commits = applied.remove(&(index, &update.key)).unwrap_or_default();
        match update.reply.outcome() {
            Some(Outcome::Served) => {
                tally.acknowledged += 1;
                tally.forwarded += usize::from(commits.iter().any(|commit| commit.change.peer != update.entry));
            }
            Some(Outcome::Failed) => tally.failed += 1,
            Some(Outcome::Unknown) | None => tally.unknown += 1,
        }
        let is_unsaved = commits.is_empty() && update.reply.outcome() == Some(Outcome::Served);
        if is_unsaved && let Some(arrival) = history.arrivals.get(&index) {
            if history.excuses_loss(update, arrival.process) {
                tally.excused += 1;
            } else {
                unsaved.push((index, update, arrival.process));
            }
        } else {
            violations.extend(mismatch(index, update, &commits));
        }
    }
    tally.lost += unsaved.len() as u64;
    if let Some(&(index, update, process)) = unsaved.first() {
        let problem = format!("was acknowledged by process {process}, but never saved");
        violations.push(violation(NO_LOST_UPDATE, &problem, index, update, &[]));
    }
    (tally, violations)
}

/// Finds the first commit that did not raise its counter by one.
fn overwrite(key: &str, commits: &[Commit]) -> Option<Violation> {
    let index = (0..commits.len()).find(|index| commits[*index].change.value != *index as u64 + 1)?;
    let Commit { change, .. } = &commits[index];
    let problem = format!("{} wrote {} to {key}, which was {index}", change.peer, change.value);
    Some(Violation {
        history: commits[index.saturating_sub(1)..=index].iter().map(step).collect(),
        ..Violation::new(NO_LOST_UPDATE, problem)
    })
}

/// Compares the reply to an update with its commits.
fn mismatch(index: usize, update: &Update, commits: &[&Commit]) -> Option<Violation> {
    let (guarantee, problem) = match (update.reply.outcome(), commits) {
        (_, [_, _, ..]) => ("at most once", "was applied more than once"),
        (Some(Outcome::Served), [commit]) if update.reply == Reply::Value(commit.change.value) => return None,
        (Some(Outcome::Served), _) => (
            "truthful responses",
            "was acknowledged with a value that it did not write",
        ),
        (Some(Outcome::Failed), [_]) => ("truthful responses", "was refused, but applied"),
        (Some(Outcome::Failed | Outcome::Unknown), _) => return None,
        (None, _) => ("truthful responses", "got an undocumented status"),
    };
    Some(violation(guarantee, problem, index, update, commits))
}

pub(super) fn violation(
    guarantee: &str,
    problem: &str,
    index: usize,
    update: &Update,
    commits: &[&Commit],
) -> Violation {
    let call = Span {
        lane: format!("client of {}", update.entry),
        from_us: update.began_us,
        until_us: update.ended_us,
        label: format!("sends update {index}"),
        detail: format!("{:?}", update.reply),
    };
    Violation {
        history: [call].into_iter().chain(commits.iter().copied().map(step)).collect(),
        ..Violation::new(guarantee, format!("update {index} of {} {problem}", update.key))
    }
}

/// Counts the tenures of agents that had served the key before. Only these can meet stale memory.
fn returns(commits: &[Commit]) -> usize {
    let tenures = commits.chunk_by(|one, next| one.change.process == next.change.process);
    let mut served = BTreeSet::new();
    tenures
        .filter(|tenure| !served.insert(tenure[0].change.process))
        .count()
}

pub(super) fn step(Commit { at_us, token, change }: &Commit) -> Span {
    Span {
        lane: format!("{}, process {}", change.peer, change.process),
        from_us: *at_us,
        until_us: *at_us,
        label: format!("writes {} for update {}", change.value, change.update),
        detail: format!("token {}.{}", token.0, token.1),
    }
}
