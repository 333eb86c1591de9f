//! Computes the history and audit records that a change deletes.

use proto::v1;
use raft::View;
use statemachine::{Revision, plan::retention::oldest_kept, record::Settings};

use super::Api;
use crate::{Error, call::Call, read::history::ReadCancellation, wire::convert};

/// The history that is kept after a change.
pub(crate) enum RetainedHistory {
    /// The history that these settings retain.
    BySettings(Box<Settings>),
    /// Everything from this revision on.
    From(Revision),
}

impl Api {
    /// Returns the revisions that `before` retains and the change deletes, if any. The change may already be committed,
    /// so this must not fail: a read error returns `None`.
    pub(super) async fn history_loss(
        &self,
        call: &Call,
        before: View,
        after: RetainedHistory,
    ) -> Option<v1::HistoryLoss> {
        let read = move |_: &ReadCancellation| compute_loss(&before, &after);
        let read = self.core.history.read(&call.request_id, call.deadline, read).await;
        read.unwrap_or_default()
    }
}

fn compute_loss(view: &View, after: &RetainedHistory) -> Result<Option<v1::HistoryLoss>, Error> {
    let mesh = &view.state().mesh;
    // History that the current settings already release is not lost by this change.
    let oldest_retained = |settings: &Settings| -> Result<Revision, Error> {
        let oldest = oldest_kept(mesh, settings, |since_ms| view.first_since(since_ms))?;
        Ok(oldest.max(mesh.floor()).max(Revision(1)))
    };
    let (first, next) = match after {
        RetainedHistory::BySettings(settings) => (oldest_retained(mesh.settings())?, oldest_retained(settings)?),
        RetainedHistory::From(oldest) => (mesh.floor().max(Revision(1)), *oldest),
    };
    if next <= first {
        return Ok(None);
    }
    let last = Revision(next.0.saturating_sub(1));
    let time_of = |revision| -> Result<_, Error> {
        let unit = view.unit(revision)?;
        Ok(unit.map(|recorded| convert::time(recorded.unit.stamp.wall_ms)))
    };
    Ok(Some(v1::HistoryLoss {
        revisions: next.0 - first.0,
        first_revision: first.0,
        last_revision: last.0,
        first_at: time_of(first)?,
        last_at: time_of(last)?,
    }))
}
