//! The resume rules of a shard watch, without IO. `api/vectors/resume.json` specifies them.

use proto::v1::{WatchMessage, watch_message::Message};

use super::feed::{Feed, Known, Update};
use crate::Error;

/// An event of a watch on shards.
#[derive(Debug)]
pub enum Heard {
    /// A node begins to serve the watch, or the epoch rises while it runs.
    Begun {
        /// The mesh's id.
        mesh: String,
        /// The mesh's epoch.
        epoch: u64,
    },
    /// An update, and the token that resumes after it.
    Update {
        /// The current state.
        update: Update,
        /// The position to resume from.
        token: String,
    },
    /// The node is behind the client, so another one is tried.
    Older(String),
    /// The watch failed and is being retried. After `diverged`, the state so far is void, and a snapshot follows.
    Broken(Error),
}

/// Returns true if the error means that the mesh's history does not continue the client's.
pub(crate) fn is_diverged(error: &Error) -> bool {
    error.code() == "diverged"
}

/// The starting point of a watch.
#[derive(Debug, Clone, Default)]
pub(crate) struct Start {
    /// The resume token. Empty to start with a snapshot.
    pub(crate) token: String,
    pub(crate) known: Known,
    pub(crate) revision: u64,
}

/// The reason to drop a stream and open another.
pub(super) enum Reopen {
    /// The node is behind the client.
    Older(String),
    /// The stream was resumed with a token of another mesh.
    OtherMesh,
}

/// A watch's position across its streams.
pub(super) struct Cursor {
    feed: Feed,
    token: String,
}

impl Cursor {
    pub(super) fn new(start: Start) -> Self {
        Self {
            feed: Feed::from(start.known, start.revision),
            token: start.token,
        }
    }

    /// Returns the resume token for the next stream. An empty token requests a snapshot.
    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Handles the error that ended a stream.
    pub(super) fn fail(&mut self, error: Error) -> Heard {
        self.feed.discard_partial();
        // The token's history is gone, so only a snapshot helps.
        if matches!(error.code(), "compacted" | "diverged" | "token_mismatch") {
            self.token.clear();
        }
        if is_diverged(&error) {
            self.feed.forget_history();
        }
        Heard::Broken(error)
    }

    /// Handles a message, and returns the events to forward.
    pub(super) fn advance(&mut self, mut message: WatchMessage) -> Result<Vec<Heard>, Reopen> {
        let is_begun = matches!(message.message, Some(Message::Begun(_)));
        let token = std::mem::take(&mut message.token);
        let before = self.feed.known().clone();
        let update = self.feed.handle_message(message).map_err(|older| {
            self.feed.discard_partial();
            Reopen::Older(older.0)
        })?;
        let Known { mesh, epoch } = self.feed.known().clone();
        if !before.mesh.is_empty() && before.mesh != mesh && !self.token.is_empty() {
            self.token.clear();
            return Err(Reopen::OtherMesh);
        }
        let mut events = Vec::new();
        if is_begun || epoch > before.epoch {
            events.push(Heard::Begun { mesh, epoch });
        }
        if let Some(update) = update {
            if !token.is_empty() {
                self.token = token;
            }
            let token = self.token.clone();
            events.push(Heard::Update { update, token });
        }
        Ok(events)
    }
}
