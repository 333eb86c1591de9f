//! Lets a call try again after a node has refused its credential: with a newer token or certificate, or, in a router,
//! with the secret of its peer.

use super::{Shared, attempt::AttemptError};
use crate::{Endpoint, credentials::Header};

/// Maximum number of other tokens per call: the file's new one, and the last accepted one.
const TOKEN_CHANGES_MAX: u8 = 2;

/// The credentials that one call has tried.
#[derive(Default)]
pub(super) struct Renewal {
    /// The context's token in the current attempt.
    sent: Option<Header>,
    token_changes: u8,
    /// True if the current attempt carries the secret of a router's peer.
    sends_secret: bool,
    /// True once a node has refused that secret.
    is_secret_refused: bool,
    /// The endpoints whose connections were replaced.
    reconnected: Vec<Endpoint>,
}

impl Renewal {
    /// Returns the `authorization` header of the next attempt.
    pub(super) fn authorization(&mut self, shared: &Shared) -> Option<Header> {
        let secret = if self.is_secret_refused {
            None
        } else {
            shared.peer_secret()
        };
        self.sends_secret = secret.is_some();
        if let Some(token) = secret.or_else(|| shared.token.clone()) {
            self.sent = None;
            return Some(token);
        }

        self.sent = shared.credentials.authorization();
        self.sent.clone()
    }

    /// Records that the current attempt succeeded.
    pub(super) fn on_accepted(&self, shared: &Shared) {
        if let Some(sent) = &self.sent {
            shared.credentials.on_accepted(sent);
        }
    }

    /// Returns true if the credential was refused, and another attempt at `endpoint` would present a different one.
    pub(super) fn should_retry(&mut self, shared: &Shared, endpoint: &Endpoint, failure: &AttemptError) -> bool {
        let is_refused = failure.is_refused_credential();
        if self.sends_secret && (is_refused || failure.is_missing_scope()) {
            shared.on_peer_secret_refused(failure.is_missing_scope());
            self.is_secret_refused = true;
            self.sends_secret = false;
            return true;
        }

        is_refused && (self.renew(shared, endpoint) || !self.is_secret_refused && shared.turn_to_peer_secret())
    }

    /// Returns true if the context has a token or a certificate that this call has not presented at `endpoint`.
    fn renew(&mut self, shared: &Shared, endpoint: &Endpoint) -> bool {
        let has_token = self
            .sent
            .as_ref()
            .is_some_and(|sent| shared.credentials.replace_refused(sent));
        if has_token && self.token_changes < TOKEN_CHANGES_MAX {
            self.token_changes += 1;
            return true;
        }
        // A connection keeps the certificate of its handshake.
        let reconnects = !self.reconnected.contains(endpoint) && shared.credentials.has_new_certificate();
        if reconnects {
            shared.pool.forget(endpoint);
            self.reconnected.push(endpoint.clone());
        }
        reconnects
    }
}
