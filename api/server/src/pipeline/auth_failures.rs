//! Throttles and audits failed authentications.

use http::{header, request::Parts as Head};
use tokio::time::Instant;

use super::{Pipeline, access_log::Exchange, authenticate::Caller};
use crate::{
    Error,
    call::AuditSource,
    limits::{connection::Connection, permits::client_network},
    ports::AuthFailure,
};

/// Maximum length of an audited reason, which can quote a name from a certificate.
const DETAIL_CHARS_MAX: usize = 256;

impl Pipeline {
    /// Authenticates the caller, unless the connection is throttled. Reports a failure for the node's audit files.
    pub(super) async fn authenticate_or_audit(
        &self,
        exchange: &mut Exchange,
        connection: &Connection,
        head: &mut Head,
    ) -> Result<Caller, Error> {
        let is_charged = self.throttle_signature_check(connection, head).inspect_err(|error| {
            self.core.metrics.auth_throttled.inc();
            self.audit_auth_failure(exchange, error);
        })?;
        let result = self.authenticate(exchange, &connection.info, head).await;
        // A retryable error, such as a session lookup without a quorum, does not mean that the credential is bad.
        if let Err(error) = &result
            && !error.is_retryable()
        {
            self.count_auth_failure(exchange, error);
            // A forwarding node sends the requests of all its clients over one connection.
            if !exchange.forwarded && head.headers.contains_key(header::AUTHORIZATION) {
                connection.probation.start(Instant::now());
            }
        } else if is_charged {
            self.auth_throttle.refund(connection.info.peer);
        }
        result
    }

    /// Returns true if it took a check from the address's budget. Taking it in advance bounds concurrent checks too.
    fn throttle_signature_check(&self, connection: &Connection, head: &Head) -> Result<bool, Error> {
        let (core, now) = (&self.core, Instant::now());
        if connection.probation.is_running(now)
            && core
                .auth
                .needs_signature_check(&head.headers, core.clock.wall_ms() / 1000)
        {
            self.auth_throttle.take(connection.info.peer, now)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Counts and audits a refused credential. A retryable error is no such refusal.
    pub(super) fn count_auth_failure(&self, exchange: &Exchange, error: &Error) {
        if !error.is_retryable() {
            self.core.metrics.auth_failures.inc();
            self.audit_auth_failure(exchange, error);
        }

        // Any call counts, because an agent reads its namespace before it joins.
        if let Some((former, method)) = error.former_credential.as_ref().zip(exchange.method) {
            let source = AuditSource {
                actor: &former.subject,
                ..exchange.audit_source()
            };
            self.core
                .report_refused_process(source, &method.action, &former.service, error);
        }
    }

    fn audit_auth_failure(&self, exchange: &Exchange, error: &Error) {
        self.core.refusals.note_auth_failure(AuthFailure {
            wall_ms: self.core.clock.wall_ms(),
            node: self.core.handle.node(),
            address: exchange.address,
            source: client_network(exchange.address),
            action: exchange
                .method
                .map_or(exchange.fallback_action, |method| method.action.as_str()),
            code: error.code().as_str(),
            detail: error.problem().detail.chars().take(DETAIL_CHARS_MAX).collect(),
            request_id: exchange.request_id.clone(),
            transport: exchange.transport,
        });
    }
}
