//! The facts that a run observed, each with the time for which it held.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use api_client::shards::Token;
use statemachine_rules::range::HashRange;

use super::keys::Key;
use crate::world::{clock, history::History};

/// The end of a fact that still holds.
pub(super) const OPEN: Duration = Duration::MAX;

/// A fact that was first seen at `from`, and first missed at `until`.
#[derive(Debug, Clone)]
pub(super) struct Span<T> {
    pub fact: T,
    pub from: Duration,
    pub until: Duration,
}

/// The reason why a process counts as a key's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// The SDK grants claims that are not `believed`.
    Claim,
    /// The claim has ended under a valid lease, and a request still holds it.
    Request,
    /// The claim has ended under a valid lease, and the listener has not finished its stop or its resize.
    Listener,
}

/// A process that acts as a key's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ownership {
    pub key: Key,
    pub token: Token,
    /// The peer's name and the number of its process, such as `orders-1#2`.
    pub process: Arc<str>,
    pub activity: Activity,
}

/// A key's owner, in the mesh's state or in a router's map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assignment {
    pub key: Key,
    pub peer: String,
    pub shard_epoch: u64,
}

/// The ranges of all shards of a namespace, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Partition {
    /// The mesh or a router.
    pub source: &'static str,
    pub namespace: String,
    pub ranges: Vec<HashRange>,
}

impl Partition {
    pub fn new(source: &'static str, namespace: &str, ranges: impl Iterator<Item = HashRange>) -> Self {
        let (namespace, mut ranges) = (namespace.to_owned(), Vec::from_iter(ranges));
        ranges.sort_unstable();
        Self {
            source,
            namespace,
            ranges,
        }
    }
}

/// The wait for all keys after the faults.
#[derive(Debug, Clone, Copy)]
pub(super) struct Recovery {
    /// The time from which the bound counts.
    pub from: Duration,
    /// The longest lease of the run.
    pub lease: Duration,
    /// The time at which the wait ended.
    pub until: Duration,
}

/// The input of the invariants. Each list is in the order of `from`.
#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    /// The keys of all namespaces.
    pub keys: Vec<Key>,
    pub ownership: Vec<Span<Ownership>>,
    /// The committed owners of the keys whose shards are not disabled.
    pub assignments: Vec<Span<Assignment>>,
    /// The epochs with which elastic shards began. An assignment with such an epoch may follow a split or a merge.
    pub first_epochs: BTreeSet<u64>,
    /// The partitions of active namespaces, and those of routers' maps.
    pub partitions: Vec<Span<Partition>>,
    /// The routes that were not `believed`. Each namespace has one router.
    pub routes: Vec<Span<Assignment>>,
    /// The times at which a node began to serve as a leader.
    pub elections: Vec<Duration>,
    /// The times at which one key crashed its owner.
    pub poisonings: Vec<Duration>,
    /// The number of those crashes that may come before the crash brake acts.
    pub poisonings_max: usize,
    /// True if a router may watch a passive cluster.
    pub has_passives: bool,
    /// `None` if the run failed earlier.
    pub recovery: Option<Recovery>,
}

impl Evidence {
    pub fn claims(&self) -> impl DoubleEndedIterator<Item = &Span<Ownership>> {
        let spans = self.ownership.iter();
        spans.filter(|span| span.fact.activity == Activity::Claim)
    }

    /// Returns the longest time by which an assignment was out of date while it was in use; `None` if the mesh had never
    /// made it. `end_of` returns the time at which a committed assignment went out of date.
    pub fn lag(
        &self,
        used: &Assignment,
        from: Duration,
        until: Duration,
        end_of: impl Fn(&Span<Assignment>) -> Duration,
    ) -> Option<Duration> {
        let end = self.recovery.map_or(from, |recovery| recovery.until);
        let mut until = if until == OPEN { end } else { until };
        let mut longest = None;
        for commit in self.assignments.iter().rev() {
            if commit.fact == *used && commit.from <= until {
                longest = longest.max(Some(until.saturating_sub(end_of(commit))));
                if commit.from <= from {
                    break;
                }
                until = commit.from;
            }
        }
        longest
    }

    /// Returns the number of claimed tokens, without each key's first.
    pub fn new_tokens(&self) -> usize {
        let tokens: BTreeSet<_> = self.claims().map(|span| (&span.fact.key, span.fact.token)).collect();
        tokens.len().saturating_sub(self.keys.len())
    }
}

/// Turns the samples of one source into spans.
#[derive(Default)]
pub(super) struct Recorder {
    /// The indexes of the source's open spans.
    open: Vec<usize>,
}

impl Recorder {
    /// Records that exactly these facts hold now. Writes the changes to `log`, if there is one.
    pub fn record<T>(&mut self, spans: &mut Vec<Span<T>>, mut facts: Vec<T>, log: Option<&History>)
    where
        T: PartialEq + fmt::Display,
    {
        let now = clock::now();
        self.open.retain(|index| {
            let span = &mut spans[*index];
            let count = facts.len();
            facts.retain(|fact| *fact != span.fact);
            if facts.len() == count {
                span.until = now;
                log.inspect(|log| log.add_line(now, format!("ends: {}", span.fact)));
            }
            span.until == OPEN
        });
        for fact in facts {
            if self.open.iter().any(|index| spans[*index].fact == fact) {
                continue;
            }
            log.inspect(|log| log.add_line(now, format!("begins: {fact}")));
            self.open.push(spans.len());
            spans.push(Span {
                fact,
                from: now,
                until: OPEN,
            });
        }
    }
}

impl<T: fmt::Display> fmt::Display for Span<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {:?}", self.fact, self.from)?;
        match self.until {
            OPEN => f.write_str(" on"),
            until => write!(f, " to {until:?}"),
        }
    }
}

impl fmt::Display for Ownership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let activity = match self.activity {
            Activity::Claim => "claims",
            Activity::Request => "runs a request on",
            Activity::Listener => "is stopping or resizing",
        };
        write!(f, "{} {activity} {} under {}", self.process, self.key, self.token)
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {} in epoch {}", self.key, self.peer, self.shard_epoch)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} had {} shards of {}",
            self.source,
            self.ranges.len(),
            self.namespace
        )
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let taken = self.until.saturating_sub(self.from);
        write!(f, "{taken:?} of at most {:?}", self.bound())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorder_ends_a_span_at_the_first_sample_without_its_fact() {
        let (mut recorder, mut spans) = (Recorder::default(), Vec::new());
        for (second, facts) in [
            (1, vec!["a", "a"]),
            (2, vec!["a", "b"]),
            (3, vec!["b"]),
            (4, vec!["a", "b"]),
        ] {
            clock::set_stepped_time(Duration::from_secs(second));
            recorder.record(&mut spans, facts, None);
        }
        let spans: Vec<_> = spans.iter().map(Span::to_string).collect();
        assert_eq!(spans, ["a from 1s to 3s", "b from 2s on", "a from 4s on"]);
    }
}
