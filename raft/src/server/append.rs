//! Handles pipelined appends, and responds in order.

use bytes::Bytes;
use futures::StreamExt;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::sync::mpsc;

use crate::consensus::raft::Raft;
use crate::net::frame::Frame;
use crate::net::message::{AppendOutcome, Message};
use crate::runtime::task::{AbortOnDrop, spawn};
use crate::types::entry::LogEntry;
use crate::types::{LogIdRow, TypeConfig, VoteRow};

/// The appends of one connection.
pub(crate) struct AppendHandler {
    raft: Raft,
    outgoing: mpsc::Sender<Frame>,
    in_flight: usize,
    session: Option<Session>,
}

/// A leader's append stream. After its first failure, the remaining requests are ignored.
struct Session {
    number: u64,
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    ids: mpsc::Sender<u64>,
    _responder: AbortOnDrop,
}

/// The parts of [`Message::Append`].
pub(crate) struct Append {
    pub session: u64,
    pub vote: VoteRow,
    pub prev: Option<LogIdRow>,
    pub commit: Option<LogIdRow>,
    pub rows: Vec<Bytes>,
}

impl AppendHandler {
    pub(crate) fn new(raft: Raft, outgoing: mpsc::Sender<Frame>, in_flight: usize) -> Self {
        Self {
            raft,
            outgoing,
            in_flight,
            session: None,
        }
    }

    /// Passes one append to openraft. The response is sent once the entries are durable.
    ///
    /// # Errors
    /// A row is damaged, so the connection must be closed.
    pub(crate) async fn handle(&mut self, id: u64, append: Append) -> Result<(), String> {
        let entries = append
            .rows
            .into_iter()
            .map(LogEntry::decode)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| error.to_string())?;
        let request = AppendEntriesRequest {
            vote: append.vote.into(),
            prev_log_id: append.prev.map(Into::into),
            entries,
            leader_commit: append.commit.map(Into::into),
        };
        if self
            .session
            .as_ref()
            .is_none_or(|session| session.number != append.session)
        {
            self.session = Some(self.begin_session(append.session));
        }
        if let Some(session) = &self.session {
            // Both sends fail once the session has failed. The leader has received the failure and starts a new
            // session.
            if session.ids.send(id).await.is_ok() {
                session.requests.send(request).await.ok();
            }
        }
        Ok(())
    }

    fn begin_session(&self, number: u64) -> Session {
        let (requests, queue) = mpsc::channel(self.in_flight);
        let (ids, ids_queue) = mpsc::channel(self.in_flight);
        let queue = futures::stream::unfold(queue, |mut queue| async move {
            queue.recv().await.map(|request| (request, queue))
        });
        let responses = self.raft.stream_append(queue);
        let responder = spawn(send_responses(Box::pin(responses), ids_queue, self.outgoing.clone()));
        Session {
            number,
            requests,
            ids,
            _responder: AbortOnDrop(responder),
        }
    }
}

async fn send_responses<S, E>(mut responses: S, mut ids: mpsc::Receiver<u64>, outgoing: mpsc::Sender<Frame>)
where
    S: futures::Stream<Item = Result<openraft::raft::AppendResult<TypeConfig>, E>> + Unpin,
    E: std::fmt::Display,
{
    while let (Some(answer), Some(id)) = (responses.next().await, ids.recv().await) {
        let message = match answer {
            Ok(Ok(upto)) => Message::Appended(AppendOutcome::Upto(upto.map(Into::into))),
            Ok(Err(AppendError::Conflict { log_id, .. })) => Message::Appended(AppendOutcome::Conflict(log_id.into())),
            Ok(Err(AppendError::HigherVote(vote))) => {
                Message::Appended(AppendOutcome::HigherVote(VoteRow::from(&vote)))
            }
            Err(fatal) => Message::Failed {
                reason: fatal.to_string(),
            },
        };
        let is_final = !matches!(message, Message::Appended(AppendOutcome::Upto(_)));
        if outgoing.send(Frame::new(id, message)).await.is_err() || is_final {
            return;
        }
    }
}
