//! The table of all runs. Its indexes follow each change, so that no event has to look at every run.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeBounds,
    time::Duration,
};

use super::run::{Run, RunId, Stage};

/// Runs in the order of a time.
type Timeline = BTreeSet<(Duration, RunId)>;

pub(super) struct Runs<S> {
    /// The time without a request after which a process stops.
    pub idle_limit: Option<Duration>,
    last_id: RunId,
    by_id: BTreeMap<RunId, Run<S>>,
    by_subject: BTreeMap<S, RunId>,
    indexes: Indexes,
}

#[derive(Default)]
struct Indexes {
    /// Idle runs are in the order of their last requests, and all others in that of their beginnings.
    by_stage: [Timeline; Stage::COUNT],
    by_deadline: Timeline,
    slow: usize,
    waiters: usize,
}

/// The entries of one run in the indexes.
#[derive(PartialEq, Eq)]
struct Entries {
    stage: Stage,
    order: Duration,
    deadline: Option<Duration>,
    is_slow: bool,
    waiters: usize,
}

impl Entries {
    fn of<S>(run: &Run<S>, idle_limit: Option<Duration>) -> Self {
        let deadlines = [run.slow_at(), run.stable_at(), run.phase_deadline(idle_limit)];
        Self {
            stage: run.stage(),
            order: run.idle_since().unwrap_or(run.began),
            deadline: deadlines.into_iter().flatten().min(),
            is_slow: run.is_slow,
            waiters: run.waiters,
        }
    }
}

impl Indexes {
    fn add(&mut self, id: RunId, entries: &Entries) {
        self.by_stage[entries.stage as usize].insert((entries.order, id));
        self.by_deadline.extend(entries.deadline.map(|at| (at, id)));
        self.slow += usize::from(entries.is_slow);
        self.waiters += entries.waiters;
    }

    fn remove(&mut self, id: RunId, entries: &Entries) {
        self.by_stage[entries.stage as usize].remove(&(entries.order, id));
        if let Some(at) = entries.deadline {
            self.by_deadline.remove(&(at, id));
        }
        self.slow -= usize::from(entries.is_slow);
        self.waiters -= entries.waiters;
    }
}

impl<S: Ord + Clone> Runs<S> {
    pub fn new(idle_limit: Option<Duration>) -> Self {
        Self {
            idle_limit,
            last_id: 0,
            by_id: BTreeMap::new(),
            by_subject: BTreeMap::new(),
            indexes: Indexes::default(),
        }
    }

    pub fn insert(&mut self, run: Run<S>) -> RunId {
        self.last_id += 1;
        let id = self.last_id;
        self.by_subject.insert(run.subject.clone(), id);
        self.indexes.add(id, &Entries::of(&run, self.idle_limit));
        self.by_id.insert(id, run);
        id
    }

    pub fn remove(&mut self, id: RunId) -> Option<Run<S>> {
        let run = self.by_id.remove(&id)?;
        self.by_subject.remove(&run.subject);
        self.indexes.remove(id, &Entries::of(&run, self.idle_limit));
        Some(run)
    }

    /// Changes a run. Returns `None` if it has ended, as it may have when one of its requests leaves.
    pub fn change<T>(&mut self, id: RunId, change: impl FnOnce(&mut Run<S>) -> T) -> Option<T> {
        let run = self.by_id.get_mut(&id)?;
        let before = Entries::of(run, self.idle_limit);
        let result = change(run);

        let after = Entries::of(run, self.idle_limit);
        if after != before {
            self.indexes.remove(id, &before);
            self.indexes.add(id, &after);
        }
        Some(result)
    }

    pub fn get(&self, id: RunId) -> Option<&Run<S>> {
        self.by_id.get(&id)
    }

    pub fn id_of(&self, subject: &S) -> Option<RunId> {
        self.by_subject.get(subject).copied()
    }

    pub fn of_subjects(&self, subjects: impl RangeBounds<S>) -> impl Iterator<Item = (RunId, &Run<S>)> {
        self.by_subject.range(subjects).map(|(_, id)| (*id, &self.by_id[id]))
    }

    pub fn count(&self, stage: Stage) -> usize {
        self.indexes.by_stage[stage as usize].len()
    }

    pub fn count_slow(&self) -> usize {
        self.indexes.slow
    }

    pub fn count_waiters(&self) -> usize {
        self.indexes.waiters
    }

    /// Returns the oldest run of a stage with its beginning, or the longest idle run with the end of its last request.
    pub fn first(&self, stage: Stage) -> Option<(Duration, RunId)> {
        self.indexes.by_stage[stage as usize].first().copied()
    }

    pub fn next_deadline(&self) -> Option<Duration> {
        self.indexes.by_deadline.first().map(|(at, _)| *at)
    }

    pub fn first_due(&self, now: Duration) -> Option<RunId> {
        let (at, id) = self.indexes.by_deadline.first()?;
        (*at <= now).then_some(*id)
    }
}
