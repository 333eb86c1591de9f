//! Staged requests and their queries.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{MeshState, Row};
use crate::{
    ApprovalId, Hash,
    record::{Approval, ApprovalState},
};

/// The staged requests, with an index of the pending ones.
#[derive(Debug, Default, Clone)]
pub(super) struct Approvals {
    pub(super) all: OrdMap<ApprovalId, Row<Approval>>,
    pending: OrdSet<ApprovalId>,
}

impl Approvals {
    pub(super) fn insert(&mut self, record: Arc<Approval>, hash: Hash) -> Option<Hash> {
        match record.is_pending() {
            true => self.pending.insert(record.id.clone()),
            false => self.pending.remove(&record.id),
        };
        self.all
            .insert(record.id.clone(), Row { record, hash })
            .map(|row| row.hash)
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Hash> {
        self.pending.remove(id);
        self.all.remove(id).map(|row| row.hash)
    }

    /// Returns true if the index matches the requests.
    pub(super) fn index_matches(&self) -> bool {
        let pending = self.all.values().filter(|row| row.record.is_pending());
        let pending: OrdSet<_> = pending.map(|row| row.record.id.clone()).collect();
        pending == self.pending
    }
}

impl MeshState {
    /// Returns a staged request.
    #[must_use]
    pub fn approval(&self, id: &ApprovalId) -> Option<&Approval> {
        self.approvals.all.get(id).map(|row| &*row.record)
    }

    /// Returns the staged requests, newest first, starting before `before`. Ids sort by the revision that created them.
    pub fn approvals_before(&self, before: Option<&ApprovalId>) -> impl Iterator<Item = &Arc<Approval>> {
        use std::ops::Bound;
        let to = before.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        let range = self.approvals.all.range((Bound::Unbounded, to));
        range.rev().map(|(_, row)| &row.record)
    }

    /// Returns the pending requests, oldest first.
    pub fn pending_approvals(&self) -> impl Iterator<Item = &Approval> {
        self.approvals.pending.iter().filter_map(|id| self.approval(id))
    }

    /// Returns the number of pending requests.
    #[must_use]
    pub fn pending_approval_count(&self) -> u64 {
        self.approvals.pending.len() as u64
    }

    /// Returns the number of staged requests, including ended ones.
    #[must_use]
    pub fn approval_count(&self) -> u64 {
        self.approvals.all.len() as u64
    }

    /// Returns the ended requests, oldest first.
    pub fn ended_approvals(&self) -> impl Iterator<Item = &Approval> {
        let records = self.approvals.all.values().map(|row| &*row.record);
        records.filter(|approval| !approval.is_pending())
    }

    /// Returns the pending requests that are expired or stale at a mesh time, each with its final state and the reason.
    pub fn approvals_to_end(&self, now_ms: u64) -> impl Iterator<Item = (&Approval, ApprovalState, String)> {
        self.pending_approvals().filter_map(move |approval| {
            if approval.expires_ms <= now_ms {
                let why = "nobody decided in time".to_owned();
                return Some((approval, ApprovalState::Expired, why));
            }
            self.why_stale(approval)
                .map(|why| (approval, ApprovalState::Stale, why))
        })
    }

    /// Describes the first record that has changed since the request was staged. Returns `None` if none has.
    pub(crate) fn why_stale(&self, approval: &Approval) -> Option<String> {
        // The cut tail may hold a rejection of this request.
        if self.was_seized_after(approval.asked.revision) {
            return Some("an emergency promotion has cut the history since".to_owned());
        }
        approval.reads.iter().find_map(|read| {
            let now = self.meta(read.kind, &read.id).map(|meta| meta.etag());
            if now == read.etag {
                return None;
            }
            let name = crate::target_of(read.kind, &read.id);
            Some(match (&read.etag, now) {
                (_, None) => format!("{name} is gone"),
                (None, Some(_)) => format!("{name} has come into being"),
                (Some(_), Some(now)) => format!("{name} has changed: its ETag is {now}"),
            })
        })
    }
}
