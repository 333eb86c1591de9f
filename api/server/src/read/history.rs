//! Reads past states of the mesh.

use std::sync::Arc;

use raft::{Threads, View};
use statemachine::{Hash, MeshState, Record, RecordedUnit, Revision, record::Kind};
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{Error, telemetry::metrics::Panics};
use proto::codes::Code;

/// Number of revisions read from the store per batch.
const CHUNK: u64 = 512;
/// Maximum number of concurrent history reads. Their threads also apply the log, which must not wait for them.
const READS_MAX: usize = 4;

/// Maximum number of revisions read with their hashes per batch.
const CHAINED_MAX: usize = 4096;

/// Revisions in order, each with the audit chain's hash before it.
pub(crate) type ChainedUnits = Vec<(Arc<RecordedUnit>, Hash)>;

/// Runs history reads on blocking threads, if the node has them.
#[derive(Clone)]
pub(crate) struct History {
    threads: Threads,
    permits: Arc<Semaphore>,
    panics: Panics,
}

/// Signals a read of history to stop once its caller has left or its deadline has passed.
pub(crate) struct ReadCancellation {
    deadline: Instant,
    caller_left: CancellationToken,
}

impl ReadCancellation {
    /// Returns true if the caller has left or the deadline has passed. Long reads check this between chunks.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.caller_left.is_cancelled() || Instant::now() >= self.deadline
    }

    /// Returns a cancellation whose deadline is `remaining` from now.
    #[cfg(test)]
    pub(crate) fn after(remaining: std::time::Duration) -> Self {
        Self {
            deadline: Instant::now() + remaining,
            caller_left: CancellationToken::new(),
        }
    }
}

impl History {
    pub(crate) fn new(threads: Threads, panics: Panics) -> Self {
        Self {
            threads,
            permits: Arc::new(Semaphore::new(READS_MAX)),
            panics,
        }
    }

    /// Runs a read. Dropping the returned future cancels it.
    ///
    /// # Errors
    /// The read's own error, or `deadline_exceeded`.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        request_id: &str,
        deadline: Instant,
        read: impl FnOnce(&ReadCancellation) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let gone = CancellationToken::new();
        let cancellation = ReadCancellation {
            deadline,
            caller_left: gone.clone(),
        };
        if self.threads == Threads::Inline {
            return read(&cancellation);
        }
        let _cancel_on_drop = gone.drop_guard();
        let permit = tokio::time::timeout_at(deadline, Arc::clone(&self.permits).acquire_owned())
            .await
            .map_err(|_| deadline_error())?;
        let task = tokio::task::spawn_blocking(move || {
            // Released when the read ends, even if the caller has stopped waiting.
            let _permit = permit;
            read(&cancellation)
        });
        match tokio::time::timeout_at(deadline, task).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(match error.try_into_panic() {
                Ok(panic) => self.panics.record(request_id, &*panic),
                Err(_) => Error::internal("a history read was aborted"),
            }),
            Err(_) => Err(deadline_error()),
        }
    }
}

pub(crate) fn deadline_error() -> Error {
    Error::new(Code::DeadlineExceeded, "history was not read in time")
        .hint("request less data, or use a longer timeout")
}

/// Returns the mesh at an older revision of the view's history, by reverting later units, newest first. Only records
/// and position are restored. The cost is proportional to the distance, so callers cache the result.
///
/// # Errors
/// History cannot be read, or the read was cancelled.
pub(crate) fn as_of(view: &View, revision: Revision, cancellation: &ReadCancellation) -> Result<MeshState, Error> {
    rewind(view, view.state().mesh.clone(), revision, cancellation)
}

/// Works like [`as_of`], but starts from `mesh`. That state must be on the view's history and not older than
/// `revision`.
///
/// # Errors
/// As [`as_of`].
pub(crate) fn rewind(
    view: &View,
    mut mesh: MeshState,
    revision: Revision,
    cancellation: &ReadCancellation,
) -> Result<MeshState, Error> {
    while mesh.position().revision > revision {
        if cancellation.is_cancelled() {
            return Err(deadline_error());
        }
        let last = mesh.position().revision;
        let first = Revision(last.0.saturating_sub(CHUNK - 1).max(revision.0.saturating_add(1)));
        let units = view.units(first..=last, usize::try_from(CHUNK).unwrap_or(usize::MAX))?;
        let before = mesh.position();
        for recorded in units.iter().rev() {
            mesh.revert(&recorded.unit);
        }
        if mesh.position() == before {
            return Err(Error::internal(format!("history has no revision {last}")));
        }
    }
    Ok(mesh)
}

/// Returns at most [`CHAINED_MAX`] revisions of a range, oldest first, each with the audit chain's hash before it.
///
/// # Errors
/// `compacted`, or history cannot be read.
pub(crate) fn read_chained(view: &View, first: Revision, last: Revision) -> Result<ChainedUnits, Error> {
    // Also reads the preceding revision, for its hash. Below the oldest retained record, a checkpoint has that hash.
    let anchor = anchor_hash(view, first);
    let start = match anchor {
        Some(_) => first,
        None => Revision(first.0.saturating_sub(1)).max(Revision(1)),
    };
    let units = view.units(start..=last, CHAINED_MAX + 1)?;
    let mut previous = anchor.unwrap_or_default();
    let mut pairs = Vec::with_capacity(units.len());
    for recorded in units {
        let chain = recorded.chain;
        if recorded.unit.position.revision >= first {
            pairs.push((recorded, previous));
        }
        previous = chain;
    }
    Ok(pairs)
}

/// Returns the hash before the oldest retained record, from a signed checkpoint.
fn anchor_hash(view: &View, from: Revision) -> Option<Hash> {
    let mesh = &view.state().mesh;
    if from > mesh.floor() {
        return None;
    }
    let before = mesh.checkpoints_below(from).next_back()?;
    (before.revision.next() == from).then_some(before.hash)
}

/// Returns a record as a unit left it, or its last version if the unit deleted it.
pub(crate) fn changed_record(recorded: &RecordedUnit, kind: Kind, id: &str) -> Option<Record> {
    let is_match = |record: &Record| record.kind() == kind && record.id() == id;
    recorded.unit.changes().iter().find_map(|change| {
        let record = change.after.as_ref().or(change.before.as_ref())?;
        is_match(record).then(|| record.clone())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prometheus_client::metrics::counter::Counter;

    use super::*;

    /// A read that runs until it is cancelled.
    fn endless(cancellation: &ReadCancellation) -> Result<(), Error> {
        while !cancellation.is_cancelled() {
            std::thread::sleep(Duration::from_millis(1));
        }
        Err(deadline_error())
    }

    #[tokio::test]
    async fn a_read_whose_caller_has_left_stops() {
        let history = Arc::new(History::new(Threads::Dedicated, Panics::new(Counter::default())));
        let deadline = Instant::now() + Duration::from_secs(120);
        let reading = |_| {
            let history = Arc::clone(&history);
            tokio::spawn(async move { history.read("r1", deadline, endless).await })
        };
        let callers: Vec<_> = (0..READS_MAX).map(reading).collect();
        let soon = Duration::from_secs(20);
        let taken = async {
            while history.permits.available_permits() > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(soon, taken).await.unwrap();
        for caller in callers {
            caller.abort();
        }
        // All permits are released long before the deadline.
        let next = tokio::time::timeout(soon, history.read("r2", deadline, |_| Ok(7))).await;
        assert_eq!(next.unwrap().unwrap(), 7);
    }

    #[tokio::test]
    async fn panic_in_a_read_is_counted_and_releases_its_permit() {
        let panics = Counter::default();
        let history = History::new(Threads::Dedicated, Panics::new(panics.clone()));
        let deadline = Instant::now() + Duration::from_secs(20);
        for _ in 0..=READS_MAX {
            let broken = history
                .read("r3", deadline, |_| -> Result<(), Error> { panic!("broken") })
                .await;
            assert_eq!(broken.unwrap_err().code(), Code::Internal);
        }
        assert_eq!(panics.get(), READS_MAX as u64 + 1);
    }
}
