//! A copy of the audit trail in local files, for log collectors and for use after the loss of a mesh.
//!
//! The node writes records as it applies them, and refusals as they happen. Nothing waits for these files. If a write
//! fails, the node continues, and the files catch up from history later. Revisions that history no longer has are
//! marked by a gap line.

mod auth_failures;
mod files;
mod line;
#[cfg(test)]
mod reseed_tests;
#[cfg(test)]
mod tests;
mod time;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_server::ports::AuthFailure;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use raft::{Consistency, Error, Handle, View};
use statemachine::{Hash, MeshState, Position, RecordedUnit, Refusal, Revision};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use auth_failures::AuthFailures;
pub use files::{Files, LastRecord};
use time::TimeCache;

/// Maximum number of queued refusals. Further ones are only counted.
const REFUSALS_MAX: usize = 1_024;
/// Maximum number of records in one write.
const BATCH_RECORDS_MAX: usize = 512;
/// Delay after a write, so that a busy node batches records. A refusal ends it early, because refusals cannot be reread
/// from history.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Delay before retrying after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Interval between checks that a restarted node has caught up with its cluster.
const REPLAY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Queues refusals and failed authentications for the files.
#[derive(Clone, Debug)]
pub struct Sink {
    refusals: mpsc::Sender<Refusal>,
    auth_failures: Arc<AuthFailures>,
    suppressed: Arc<AtomicU64>,
}

impl Sink {
    /// Queues one failed authentication, without waiting for the disk.
    pub fn queue_auth_failure(&self, failure: &AuthFailure) {
        self.auth_failures.record(failure);
    }

    /// Queues one refusal without waiting. If the queue is full, the refusal is only counted.
    pub fn queue_refusal(&self, refusal: Refusal) {
        if self.refusals.try_send(refusal).is_err() {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Writes the files until it is dropped.
#[derive(Debug)]
pub struct Running {
    /// The queue for refusals.
    pub sink: Sink,
    _task: AbortOnDropHandle<()>,
}

/// The open audit files and their last record.
#[derive(Debug)]
pub struct Log {
    files: Files,
    last: Option<LastRecord>,
}

impl Log {
    /// Opens the files. See [`Files::open`].
    ///
    /// # Errors
    /// The directory or a file in it cannot be read or written.
    pub fn open(directory: &std::path::Path, file_bytes_max: u64, files_max: usize) -> std::io::Result<Self> {
        let (files, last) = Files::open(directory, file_bytes_max, files_max)?;
        Ok(Self { files, last })
    }

    /// Starts the task that writes this node's records and refusals.
    pub fn start(self, handle: Handle, registry: &mut Registry) -> Running {
        let (errors, revision) = (Counter::default(), Gauge::default());
        let help = "Failed writes to this node's audit files";
        registry.register("meshkit_audit_file_errors", help, errors.clone());
        let help = "The last revision written to this node's audit files";
        registry.register("meshkit_audit_file_revision", help, revision.clone());
        let (refusals, refusal_queue) = mpsc::channel(REFUSALS_MAX);
        let suppressed = Arc::new(AtomicU64::new(0));
        let sink = Sink {
            refusals,
            auth_failures: Arc::default(),
            suppressed: Arc::clone(&suppressed),
        };
        let writer = Writer {
            log: self,
            handle,
            auth_failures: Arc::clone(&sink.auth_failures),
            suppressed,
            errors,
            revision,
        };
        Running {
            sink,
            _task: AbortOnDropHandle::new(tokio::spawn(writer.run(refusal_queue))),
        }
    }
}

struct Writer {
    log: Log,
    handle: Handle,
    auth_failures: Arc<AuthFailures>,
    suppressed: Arc<AtomicU64>,
    errors: Counter,
    revision: Gauge,
}

/// The input of one write.
struct Batch {
    /// Records that directly follow the last written one, if `behind` is false.
    units: Vec<Arc<RecordedUnit>>,
    refusals: Vec<Refusal>,
    /// True if the writer must catch up from history.
    behind: bool,
    /// True if only refusals may be written, because the files may be ahead of the node.
    replaying: bool,
}

impl Batch {
    /// Adds the units and refusals that are already queued.
    fn fill(
        &mut self,
        units: &mut broadcast::Receiver<Arc<RecordedUnit>>,
        refusal_queue: &mut mpsc::Receiver<Refusal>,
    ) {
        while self.units.len() < BATCH_RECORDS_MAX && !self.behind {
            match units.try_recv() {
                Ok(unit) => self.units.push(unit),
                Err(TryRecvError::Lagged(_)) => self.behind = true,
                Err(_) => break,
            }
        }
        while self.refusals.len() < REFUSALS_MAX
            && let Ok(refusal) = refusal_queue.try_recv()
        {
            self.refusals.push(refusal);
        }
    }
}

impl Writer {
    async fn run(self, mut refusal_queue: mpsc::Receiver<Refusal>) {
        let mut units = self.handle.subscribe_units();
        let mut reseeded = self.handle.watch_reseeded();
        let mut writer = self;
        // Start by catching up on revisions that were applied while the writer was not running.
        let mut behind = true;
        let mut error_logged = false;
        let mut batch_until = Instant::now();
        loop {
            behind |= reseeded.borrow_and_update().has_changed();
            let mut work = Batch {
                units: Vec::new(),
                refusals: Vec::new(),
                behind,
                replaying: false,
            };
            if !behind {
                tokio::select! {
                    Ok(()) = reseeded.changed() => work.behind = true,
                    () = writer.auth_failures.wait_for_lines() => {}
                    unit = async {
                        sleep_until(batch_until).await;
                        units.recv().await
                    } => match unit {
                        Ok(unit) => work.units.push(unit),
                        Err(RecvError::Lagged(_)) => work.behind = true,
                        Err(RecvError::Closed) => return,
                    },
                    refusal = refusal_queue.recv() => match refusal {
                        Some(refusal) => work.refusals.push(refusal),
                        None => return,
                    },
                }
            }
            work.fill(&mut units, &mut refusal_queue);
            work.replaying = writer.is_replaying().await;
            let written = tokio::task::spawn_blocking(move || {
                let outcome = writer.write(work);
                (writer, outcome)
            });
            let Ok((returned_writer, outcome)) = written.await else {
                tracing::error!("audit file writer failed; restart the node to resume writing");
                return;
            };
            writer = returned_writer;
            match outcome {
                Ok(has_more) => {
                    if std::mem::take(&mut error_logged) {
                        tracing::info!("audit file writes resumed");
                    }
                    behind = has_more;
                    if units.len() < BATCH_RECORDS_MAX {
                        batch_until = Instant::now() + BATCH_DELAY;
                    }
                }
                Err(why) => {
                    writer.errors.inc();
                    if !std::mem::replace(&mut error_logged, true) {
                        tracing::error!(%why, "cannot write audit files; the replicated audit trail is not affected");
                    }
                    behind = true;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns true if the files end on a timeline that this node may yet reach by applying its log.
    ///
    /// After a crash the state can be older than the last failover or seeding. That must not be written as a fork.
    async fn is_replaying(&self) -> bool {
        let view = self.handle.view();
        let timelines = view.state().mesh.timelines();
        let is_known = |last: LastRecord| timelines.iter().rev().any(|known| known.id == last.position.timeline);
        if self.log.last.is_none_or(is_known) {
            return false;
        }
        let deadline = Instant::now() + REPLAY_CHECK_INTERVAL;
        let is_behind = self.handle.read(Consistency::Linearizable, deadline).await.is_err();
        if is_behind {
            sleep_until(deadline).await;
        }
        is_behind
    }

    /// Writes one batch. Returns true if history has more records to write.
    fn write(&mut self, work: Batch) -> Result<bool, String> {
        let mut lines = Vec::new();
        for refusal in &work.refusals {
            line::write_refusal(refusal, &mut lines);
        }
        let suppressed = self.suppressed.swap(0, Ordering::Relaxed);
        if suppressed > 0 {
            line::write_suppressed(suppressed, &mut lines);
        }
        let mut last = self.log.last;
        let mut behind = work.behind;
        if !behind {
            behind = !append_consecutive(&work.units, &mut last, &mut lines);
        }
        let mut has_more = work.replaying;
        if behind && !work.replaying {
            let view = self.handle.view();
            has_more = catch_up(&view, &mut last, &mut lines).map_err(|error| error.to_string())?;
        }
        let auth_failures = self.auth_failures.drain(&mut lines);
        if !lines.is_empty()
            && let Err(error) = self.log.files.append(&lines)
        {
            // Records are read again from history. Refusals are lost, except for those in the committed batch.
            let lost = suppressed + auth_failures + work.refusals.len() as u64;
            self.suppressed.fetch_add(lost, Ordering::Relaxed);
            return Err(error.to_string());
        }
        self.log.last = last;
        let revision = last.map_or(0, |last| last.position.revision.0);
        self.revision.set(i64::try_from(revision).unwrap_or(i64::MAX));
        Ok(has_more)
    }
}

/// Appends consecutive records. Returns false at the first gap or timeline change; the caller then reads from history.
fn append_consecutive(units: &[Arc<RecordedUnit>], last: &mut Option<LastRecord>, lines: &mut Vec<u8>) -> bool {
    let mut times = TimeCache::default();
    for recorded in units {
        let position = recorded.unit.position;
        let Some(previous) = *last else { return false };
        if position.timeline == previous.position.timeline && position.revision <= previous.position.revision {
            continue;
        }
        if position.timeline != previous.position.timeline || recorded.unit.parent != previous.position {
            return false;
        }
        append_record(recorded, last, &mut times, lines);
    }
    true
}

fn append_record(recorded: &RecordedUnit, last: &mut Option<LastRecord>, times: &mut TimeCache, lines: &mut Vec<u8>) {
    line::write_record(recorded, times, lines);
    *last = Some(LastRecord {
        position: recorded.unit.position,
        chain: recorded.chain,
    });
}

/// Appends the next records from history, with a gap line for compacted ones. Returns true if more records remain.
fn catch_up(view: &View, last: &mut Option<LastRecord>, lines: &mut Vec<u8>) -> Result<bool, Error> {
    let mesh = &view.state().mesh;
    let head = mesh.position();
    if mesh.mesh().is_none() {
        return Ok(false);
    }
    if let Some(written) = *last {
        let cut = reseed_fork_point(view, written)?;
        if cut.is_none() && head.timeline == written.position.timeline && head.revision <= written.position.revision {
            // A node that has just started may be behind its own files for a moment.
            return Ok(false);
        }
        if let Some(shared) = cut.or_else(|| fork_point(mesh, written.position)) {
            line::write_fork(shared, head.timeline.to_string(), lines);
            *last = Some(LastRecord {
                position: Position {
                    timeline: head.timeline,
                    revision: shared,
                },
                chain: Hash::default(),
            });
        }
    }
    let after = last.map_or(Revision(0), |last| last.position.revision);
    let oldest = view.oldest();
    if oldest > after.next() {
        line::write_gap(after, oldest, lines);
    }
    let first = after.next().max(oldest);
    let end = Revision(first.0.saturating_add(BATCH_RECORDS_MAX as u64 - 1));
    let units = view.units(first..=end, BATCH_RECORDS_MAX)?;
    let mut times = TimeCache::default();
    for recorded in &units {
        append_record(recorded, last, &mut times, lines);
    }
    Ok(last.is_some_and(|last| last.position.revision < head.revision))
}

/// Returns the last revision that is still valid, if a reseed has moved the last written record into a cut tail.
fn reseed_fork_point(view: &View, written: LastRecord) -> Result<Option<Revision>, Error> {
    let revision = written.position.revision;
    if view
        .hashes_at(revision)?
        .is_some_and(|hashes| hashes.chain == written.chain)
    {
        return Ok(None);
    }
    for (index, tail) in view.tails().iter().enumerate() {
        let unit = view
            .tail_units(tail.id, Revision(revision.0.saturating_sub(1)), 1)?
            .pop();
        if unit.is_some_and(|unit| unit.chain == written.chain) {
            return Ok(view.tails()[index..].iter().map(|tail| tail.fork).min());
        }
    }
    Ok(None)
}

/// Returns the last common revision if the mesh's history has forked before `position`, otherwise `None`.
fn fork_point(mesh: &MeshState, position: Position) -> Option<Revision> {
    let timelines = mesh.mesh().map(|mesh| mesh.timelines.as_slice()).unwrap_or_default();
    let Some(index) = timelines.iter().position(|timeline| timeline.id == position.timeline) else {
        // The timeline is unknown, so assume that no revision is shared.
        return Some(Revision(0));
    };
    let child = timelines.get(index + 1)?;
    (child.fork < position.revision).then_some(child.fork)
}
