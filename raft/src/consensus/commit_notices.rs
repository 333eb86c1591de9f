//! Merges commit notices into the appends that follow them.
//!
//! After each commit, openraft sends every follower an append without entries. Under load the next entries follow at once
//! and carry the same commit index, so the notice would double the frames and wake-ups for nothing.

use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::types::TypeConfig;

/// Maximum delay of a notice.
const DELAY_MAX: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// The appends for one follower, without the notices that the next append replaces.
pub(super) struct CoalescedAppends<S> {
    requests: Fuse<S>,
    /// When openraft produced the last notice.
    noticed_at: Option<Instant>,
    /// True if entries followed the last notice at once. Otherwise the next one is not delayed.
    is_busy: bool,
}

impl<S: Stream<Item = Request> + Unpin> CoalescedAppends<S> {
    pub(super) fn new(requests: S) -> Self {
        Self {
            requests: requests.fuse(),
            noticed_at: None,
            is_busy: false,
        }
    }

    /// Returns the next append to send.
    pub(super) async fn next(&mut self) -> Option<Request> {
        let mut request = self.requests.next().await?;
        if request.entries.is_empty() {
            self.noticed_at = Some(Instant::now());
            if std::mem::take(&mut self.is_busy)
                && let Ok(Some(next)) = timeout(DELAY_MAX, self.requests.next()).await
            {
                request = next;
            }
        }
        if !request.entries.is_empty()
            && let Some(noticed_at) = self.noticed_at.take()
        {
            self.is_busy = noticed_at.elapsed() < DELAY_MAX;
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry as _;
    use tokio::time::sleep_until;

    use super::*;
    use crate::types::entry::LogEntry;
    use crate::types::{Vote, log_id};

    /// Plays requests as (ms, entries, commit index), and returns those that are sent in the same form.
    async fn sent(requests: &[(u64, usize, u64)]) -> Vec<(u64, usize, u64)> {
        let began = Instant::now();
        let requests = futures::stream::iter(requests).then(|&(at_ms, entries, commit)| async move {
            sleep_until(began + Duration::from_millis(at_ms)).await;
            Request {
                vote: Vote::new_committed(1, 1),
                prev_log_id: None,
                entries: vec![LogEntry::new(log_id(1, 1), EntryPayload::Blank); entries],
                leader_commit: Some(log_id(1, commit)),
            }
        });
        let (mut appends, mut sent) = (CoalescedAppends::new(Box::pin(requests)), Vec::new());
        while let Some(request) = appends.next().await {
            let commit = request.leader_commit.map_or(0, |id| id.index);
            sent.push((began.elapsed().as_millis() as u64, request.entries.len(), commit));
        }
        sent
    }

    #[tokio::test(start_paused = true)]
    async fn notices_of_occasional_writes_are_not_delayed() {
        let requests = [(0, 1, 0), (1, 0, 1), (50, 1, 1), (51, 0, 2), (100, 1, 2)];
        assert_eq!(sent(&requests).await, requests);
    }

    #[tokio::test(start_paused = true)]
    async fn under_load_entries_replace_notices_and_the_last_notice_still_arrives() {
        let requests = [(0, 0, 1), (1, 1, 1), (2, 0, 2), (3, 1, 2), (4, 0, 3), (50, 1, 3)];
        let expected = [(0, 0, 1), (1, 1, 1), (3, 1, 2), (6, 0, 3), (50, 1, 3)];
        assert_eq!(sent(&requests).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_notice_is_sent_if_the_stream_ends() {
        let requests = [(0, 0, 1), (1, 1, 1), (2, 0, 2)];
        assert_eq!(sent(&requests).await, requests);
    }
}
