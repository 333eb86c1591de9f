//! The methods of `AuthService` that revoke credentials.

use std::time::Duration;

use proto::{codes::Code, v1};
use statemachine::{Record, RevokeCredentials, check_subject, is_same_subject};
use tonic::Response;

use crate::{
    Error,
    auth::{Principal, Proof, node_identity},
    mutate::MutationContext,
    services::{Api, ServiceRequest},
    wire::convert::FromRecord,
};

impl FromRecord for v1::Revocation {
    fn from_record(record: &Record) -> Option<Self> {
        match record {
            Record::Revocation(found) => Some(api_records::revocation(found)),
            _ => None,
        }
    }
}

impl Api {
    pub(super) async fn revoke(
        &self,
        context: MutationContext,
        message: v1::RevokeCredentialsRequest,
    ) -> Result<Response<v1::Revocation>, Error> {
        let command = command(message)?;
        let subject = &command.subject;
        let confirmed = context.check_confirmation(subject, locks_out(&command, &context.call.principal));
        confirmed.map_err(|error| match error.code() {
            Code::ConfirmationRequired => lockout_error(subject),
            _ => error,
        })?;
        let result = self.core.execute(&context, command.into()).await?;
        let Record::Revocation(revocation) = &result.record else {
            return Err(Error::internal("a revocation produced a record of another kind"));
        };
        if !context.is_dry_run() {
            // Issue times are whole seconds. After this wait, a newly issued credential is accepted.
            let not_before_ms = revocation.not_before_s.saturating_mul(1_000);
            let left_ms = not_before_ms.saturating_sub(self.core.clock.wall_ms()).min(1_000);
            tokio::time::sleep(Duration::from_millis(left_ms)).await;
        }
        let body = api_records::revocation(revocation);
        Ok(self.core.respond(&context.call, result, body))
    }

    pub(super) async fn revocations(
        &self,
        rpc: ServiceRequest<v1::ListRevocationsRequest>,
    ) -> Result<Response<v1::ListRevocationsResponse>, Error> {
        let view = self.view(&rpc).await?;
        let (mesh, subject) = (&view.state().mesh, &rpc.message.subject);
        let matching = mesh
            .revocations()
            .filter(|found| subject.is_empty() || found.subject == *subject);
        let revision = mesh.position().revision;
        let response = v1::ListRevocationsResponse {
            items: matching.map(api_records::revocation).collect(),
            revision: revision.0,
        };
        Ok(self.respond_at(revision, response))
    }
}

fn command(message: v1::RevokeCredentialsRequest) -> Result<RevokeCredentials, Error> {
    // Checked before apply too, because the audit trail records the subject of a rejected command.
    check_subject(&message.subject)?;
    if node_identity(&message.subject).is_some() {
        return Err(Error::invalid("subject", "a revocation does not apply to nodes")
            .hint("replace the node's key, or remove the node with `mesh members remove`"));
    }
    let seconds = |time: prost_types::Timestamp| match u64::try_from(time.seconds) {
        Ok(seconds) => Ok(seconds + u64::from(time.nanos > 0)),
        Err(_) => Err(Error::invalid("notBefore", "the time is before 1970")),
    };
    Ok(RevokeCredentials {
        not_before_s: message.not_before.map(seconds).transpose()?,
        subject: message.subject,
    })
}

/// Returns true if the command revokes the credential of its own caller.
fn locks_out(command: &RevokeCredentials, caller: &Principal) -> bool {
    let is_newer = command.not_before_s.is_some_and(|time| caller.issued_s >= Some(time));
    is_same_subject(&caller.subject, &command.subject) && caller.proof != Proof::Loopback && !is_newer
}

fn lockout_error(subject: &str) -> Error {
    let detail = format!("cannot revoke `{subject}` without confirmation: it would revoke your own credential");
    Error::new(Code::ConfirmationRequired, detail)
        .measured("no confirmation", format!("confirm: {subject}"))
        .hint(format!(
            "make sure that you can get a new credential, then send `\"confirm\": \"{subject}\"` (`--confirm {subject}`)"
        ))
}
