//! Lets a call try again with a newer token or certificate after a node has refused its credential.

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
    /// The endpoints whose connections were replaced.
    reconnected: Vec<Endpoint>,
}

impl Renewal {
    /// Returns the `authorization` header of the next attempt.
    pub(super) fn authorization(&mut self, shared: &Shared) -> Option<Header> {
        if shared.token.is_some() {
            return shared.token.clone();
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
        if !failure.is_refused_credential() {
            return false;
        }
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
