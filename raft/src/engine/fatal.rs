//! Records why a node stops.

use std::future::Future;
use std::sync::Arc;

use tokio::sync::watch;

use crate::engine::EngineError;
use crate::error::{Fatal, FatalKind};

/// Holds the first fatal error of a node.
#[derive(Clone, Debug)]
pub(crate) struct FatalLatch {
    reason: Arc<watch::Sender<Option<Fatal>>>,
}

impl FatalLatch {
    pub(crate) fn new() -> Self {
        Self {
            reason: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Records a fatal error. Later ones are ignored, because they are consequences of the first.
    pub(crate) fn set(&self, fatal: Fatal) {
        let first = self.reason.send_if_modified(|reason| {
            let first = reason.is_none();
            if first {
                *reason = Some(fatal.clone());
            }
            first
        });
        if first {
            tracing::error!(kind = %fatal.kind, detail = %fatal.detail, "this node stops");
        }
    }

    /// Records an engine error as fatal.
    pub(crate) fn set_engine_error(&self, error: &EngineError) {
        self.set(error.to_fatal());
    }

    /// Returns the recorded error, if any.
    pub(crate) fn get(&self) -> Option<Fatal> {
        self.reason.borrow().clone()
    }

    /// Resolves when an error is recorded.
    pub(crate) fn wait(&self) -> impl Future<Output = Fatal> + Send + 'static {
        let mut reason = self.reason.subscribe();
        async move {
            match reason.wait_for(Option::is_some).await.map(|reason| reason.clone()) {
                Ok(Some(fatal)) => fatal,
                // The latch was dropped, so the node was shut down.
                Ok(None) | Err(_) => Fatal::new(FatalKind::Internal, "the node was shut down"),
            }
        }
    }
}
