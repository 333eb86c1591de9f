//! Keeps the spans of in-flight proposals, so that applying a proposal joins its trace.
//!
//! A trace collector enables the target [`TARGET`]. Without one, no spans are kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use statemachine::Entry;
use tracing::Span;

/// The target of spans that exist only for tracing.
pub const TARGET: &str = "meshkit::trace";

/// Maximum number of tracked proposals. Further ones are applied outside their traces.
const TRACKED_MAX: usize = 4096;

/// Spans by request id.
#[derive(Clone, Default)]
pub(crate) struct Traces(Arc<Inner>);

#[derive(Default)]
struct Inner {
    spans: Mutex<HashMap<String, Span>>,
    /// Number of spans. Read for every applied entry, without taking the lock.
    count: AtomicUsize,
}

/// Guard that tracks a proposal until it is dropped.
pub(crate) struct TraceGuard {
    traces: Traces,
    request_id: String,
}

/// Returns the span for a request's proposal, or a disabled span for the node's own proposals.
pub(crate) fn propose_span() -> Span {
    let current = Span::current();
    if current.metadata().is_some_and(|metadata| metadata.target() == TARGET) {
        tracing::error_span!(target: TARGET, "propose")
    } else {
        Span::none()
    }
}

impl Traces {
    /// Tracks a proposal if tracing is enabled. Blocks only briefly, and memory is bounded.
    pub(crate) fn track(&self, entry: &Entry, span: &Span) -> Option<TraceGuard> {
        let request_id = request_id_of(entry).filter(|_| !span.is_disabled())?;
        let mut spans = self.0.spans.lock();
        if spans.len() >= TRACKED_MAX || spans.contains_key(request_id) {
            return None;
        }
        spans.insert(request_id.to_owned(), span.clone());
        self.0.count.store(spans.len(), Ordering::Relaxed);
        Some(TraceGuard {
            traces: self.clone(),
            request_id: request_id.to_owned(),
        })
    }

    /// Returns the span for applying an entry, or a disabled span if its proposal is not tracked.
    pub(crate) fn apply_span(&self, entry: &Entry, log_index: u64) -> Span {
        if self.0.count.load(Ordering::Relaxed) == 0 {
            return Span::none();
        }
        let tracked = request_id_of(entry).and_then(|request_id| self.0.spans.lock().get(request_id).cloned());
        match tracked {
            Some(parent) => tracing::error_span!(target: TARGET, parent: &parent, "apply", log_index),
            None => Span::none(),
        }
    }
}

impl Drop for TraceGuard {
    fn drop(&mut self) {
        let mut spans = self.traces.0.spans.lock();
        spans.remove(&self.request_id);
        self.traces.0.count.store(spans.len(), Ordering::Relaxed);
    }
}

fn request_id_of(entry: &Entry) -> Option<&str> {
    match entry {
        Entry::Command(proposal) => Some(proposal.origin.request_id.as_str()).filter(|id| !id.is_empty()),
        Entry::Replicated(_) | Entry::Cluster(_) | Entry::Batch(_) | Entry::Seed(_) => None,
    }
}
