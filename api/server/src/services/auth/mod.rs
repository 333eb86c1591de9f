//! `AuthService`

mod revocations;

use std::time::Duration;

use http::{HeaderValue, header};
use proto::{
    methods::{self, Scope},
    v1::{self, auth_service_server::AuthService},
};
use statemachine::{
    BeginLimitedSession, BeginSession, Command, Conditions, EndSessions, Hash, LiftRevocation, Outcome, Rejection,
    Revision, check_subject, is_same_subject,
};
use tonic::{Request, Response, Status, metadata::MetadataMap};

use super::{Api, ServiceRequest};
use crate::{
    Error,
    auth::{
        BACKUP_SCOPE, LimitedScope, Principal, Proof,
        rights::Decision,
        session::{self, Secret},
    },
    wire::{convert, headers},
};

#[tonic::async_trait]
impl AuthService for Api {
    async fn can_i(&self, request: Request<v1::CanIRequest>) -> Result<Response<v1::CanIResponse>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::CanIRequest>| {
            let what = &rpc.message.what.trim().to_ascii_lowercase();
            let principal = &rpc.call.principal;
            let (allowed, needed, limits) = if let Some(method) = methods::by_action(what) {
                (
                    principal.may_call(method),
                    method.scope.to_string(),
                    limits(principal, method),
                )
            } else if let Some(scope) = Scope::parse(what) {
                (principal.has_scope(scope), scope.to_string(), Vec::new())
            } else if what == BACKUP_SCOPE {
                let allowed = principal.has_backup_scope || principal.has_scope(Scope::Admin);
                (allowed, what.clone(), Vec::new())
            } else if what.contains(':') {
                let asked = LimitedScope::parse(what).map_err(|why| Error::invalid("what", why))?;
                let view = self.core.handle.view();
                (
                    principal.has_limited_scope(&view.state().mesh, &asked),
                    asked.to_string(),
                    Vec::new(),
                )
            } else {
                let detail = "neither a scope such as `mesh.operate` nor an action such as `peers.drain`";
                return Err(Error::invalid("what", detail));
            };
            let response = v1::CanIResponse {
                allowed,
                principal: principal.subject.clone(),
                scopes: principal.scopes(),
                needed,
                limits,
                method: principal.proof.as_str().to_owned(),
            };
            Ok(self.respond_at(self.core.handle.view().position().revision, response))
        })
        .await
    }

    async fn list_actions(
        &self,
        request: Request<v1::ListActionsRequest>,
    ) -> Result<Response<v1::ListActionsResponse>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::ListActionsRequest>| {
            let principal = &rpc.call.principal;
            let action = |method: &methods::Method| v1::list_actions_response::Action {
                action: method.action.clone(),
                needed: method.scope.as_str().to_owned(),
                allowed: principal.may_call(method),
                mutation: method.mutation,
                rest: format!("{} {}", method.http.verb.as_str(), method.http.template.text),
                limits: limits(principal, method),
            };
            let response = v1::ListActionsResponse {
                principal: principal.subject.clone(),
                scopes: principal.scopes(),
                method: principal.proof.as_str().to_owned(),
                actions: methods::all().iter().map(action).collect(),
            };
            Ok(self.respond_at(self.core.handle.view().position().revision, response))
        })
        .await
    }

    async fn begin_session(&self, request: Request<v1::BeginSessionRequest>) -> Result<Response<v1::Session>, Status> {
        self.serve_rpc(request, |rpc| self.handle_begin_session(rpc)).await
    }

    async fn get_session(&self, request: Request<v1::GetSessionRequest>) -> Result<Response<v1::Session>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetSessionRequest>| {
            let secret = Secret::from_headers(&rpc.headers)?.ok_or_else(no_session_error)?;
            let principal = &rpc.call.principal;
            if principal.session.as_deref() != Some(secret.id().to_string().as_str()) {
                return Err(no_session_error());
            }
            let expires_ms = principal.expires_s.unwrap_or_default().saturating_mul(1000);
            let response = session_message(principal, &secret, expires_ms);
            Ok(forbid_caching(
                self.respond_at(self.core.handle.view().position().revision, response),
            ))
        })
        .await
    }

    async fn end_session(
        &self,
        request: Request<v1::EndSessionRequest>,
    ) -> Result<Response<v1::EndSessionsResponse>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::EndSessionRequest>| {
            let principal = &rpc.call.principal;
            let id = principal
                .session
                .as_deref()
                .and_then(Hash::parse)
                .ok_or_else(no_session_error)?;
            let (subject, id) = (principal.subject.clone(), Some(id));
            let ended = self.end_sessions(&rpc, EndSessions { subject, id }, "", "").await?;
            let mut response = forbid_caching(ended);
            set_cookie(&mut response, &session::expired_cookie())?;
            Ok(response)
        })
        .await
    }

    async fn revoke_sessions(
        &self,
        request: Request<v1::RevokeSessionsRequest>,
    ) -> Result<Response<v1::EndSessionsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.handle_revoke_sessions(rpc)).await
    }

    async fn revoke_credentials(
        &self,
        request: Request<v1::RevokeCredentialsRequest>,
    ) -> Result<Response<v1::Revocation>, Status> {
        self.serve_mutation(request, |context, message| self.revoke(context, message))
            .await
    }

    async fn list_revocations(
        &self,
        request: Request<v1::ListRevocationsRequest>,
    ) -> Result<Response<v1::ListRevocationsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.revocations(rpc)).await
    }

    async fn lift_revocation(
        &self,
        request: Request<v1::LiftRevocationRequest>,
    ) -> Result<Response<v1::Revocation>, Status> {
        let command = |v1::LiftRevocationRequest { subject, .. }| {
            check_subject(&subject)?;
            let view = self.core.handle.view();
            let mesh = &view.state().mesh;
            let similar = || mesh.revocations().find(|one| is_same_subject(&one.subject, &subject));
            let subject = mesh
                .revocation(&subject)
                .or_else(similar)
                .map_or(&subject, |one| &one.subject)
                .clone();
            Ok(LiftRevocation { subject }.into())
        };
        self.core.mutate(request, command).await
    }
}

impl Api {
    async fn handle_begin_session(
        &self,
        rpc: ServiceRequest<v1::BeginSessionRequest>,
    ) -> Result<Response<v1::Session>, Error> {
        let principal = &rpc.call.principal;
        if principal.proof != Proof::Jwt {
            return Err(
                Error::invalid("Authorization", "only a bearer token can be exchanged for a session")
                    .hint("send `Authorization: Bearer <token>`; other credentials need no session"),
            );
        }
        let max = Duration::from_secs(self.core.config.session_max_s);
        let lifetime = match rpc.message.lifetime {
            None => max,
            Some(requested) => convert::checked_duration(requested)
                .filter(|_| requested.seconds >= 1)
                .ok_or_else(|| Error::invalid("lifetime", "must be at least one second"))?
                .min(max),
        };
        let now_ms = self.core.clock.wall_ms();
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        // A provider's ID token proves a sign-in, and may last only minutes.
        let token_end_s = principal.expires_s.filter(|_| !principal.is_sign_in);
        let credential_ms = token_end_s.map_or(u64::MAX, |end| end.saturating_mul(1000));
        let expires_ms = now_ms.saturating_add(lifetime_ms).min(credential_ms);
        let secret = Secret::random(&principal.rules)?;
        let begin = BeginSession {
            id: secret.id(),
            held: session::to_session_scope(principal.scope),
            expires_ms,
        };
        let limited: Vec<String> = principal.limited.iter().map(ToString::to_string).collect();
        let command = match limited.is_empty() {
            true => begin.into(),
            false => BeginLimitedSession { begin, limited }.into(),
        };
        let revision = self.commit_session_command(&rpc, command, "", "").await?;
        // A revocation that committed just before the session could not end it.
        self.core.check_not_revoked(principal)?;
        let mut response = forbid_caching(self.respond_at(revision, session_message(principal, &secret, expires_ms)));
        set_cookie(
            &mut response,
            &secret.cookie(expires_ms.saturating_sub(now_ms).div_ceil(1000)),
        )?;
        Ok(response)
    }

    async fn handle_revoke_sessions(
        &self,
        rpc: ServiceRequest<v1::RevokeSessionsRequest>,
    ) -> Result<Response<v1::EndSessionsResponse>, Error> {
        let v1::RevokeSessionsRequest {
            principal,
            reason,
            ticket,
        } = &rpc.message;
        let call = &rpc.call;
        let own = &call.principal.subject;
        let subject = if principal.is_empty() {
            own.clone()
        } else {
            principal.clone()
        };
        if subject != *own {
            self.core
                .check_may_force(call, "sessions.revoke", format!("sessions/{subject}"))?;
        }
        let reason = headers::audit_text(&rpc.headers, headers::REASON, "reason", reason)?;
        let ticket = headers::audit_text(&rpc.headers, headers::TICKET, "ticket", ticket)?;
        let end = EndSessions { subject, id: None };
        self.end_sessions(&rpc, end, &reason, &ticket).await
    }

    /// Ends sessions, and returns their number.
    async fn end_sessions<T>(
        &self,
        rpc: &ServiceRequest<T>,
        end: EndSessions,
        reason: &str,
        ticket: &str,
    ) -> Result<Response<v1::EndSessionsResponse>, Error> {
        let revision = self.commit_session_command(rpc, end.into(), reason, ticket).await?;
        let unit = self.core.handle.view().unit(revision)?;
        let ended = unit.map_or(0, |unit| unit.unit.changes().len());
        let ended = u32::try_from(ended).unwrap_or(u32::MAX);
        Ok(self.respond_at(revision, v1::EndSessionsResponse { ended }))
    }

    /// Commits a session command from any node, because browsers cannot follow a redirect to the leader.
    async fn commit_session_command<T>(
        &self,
        rpc: &ServiceRequest<T>,
        command: Command,
        reason: &str,
        ticket: &str,
    ) -> Result<Revision, Error> {
        headers::reject_dry_run(&rpc.headers)?;
        headers::reject_etags(&rpc.headers)?;
        let (call, handle) = (&rpc.call, &self.core.handle);
        let request = statemachine::Request {
            origin: self.core.origin(call, reason, ticket),
            conditions: Conditions::default(),
            command,
        };
        let forwarded = handle.propose_anywhere(request, call.deadline).await?;
        let revision = forwarded
            .revision
            .ok_or(forwarded.refused.unwrap_or(Rejection::MeshNotInitialized))?;
        match handle.view().unit(revision)?.map(|unit| unit.unit.outcome.clone()) {
            Some(Outcome::Rejected(rejection)) => Err(rejection.into()),
            Some(Outcome::Applied { .. } | Outcome::Staged { .. } | Outcome::Replayed { .. }) | None => Ok(revision),
        }
    }
}

/// Returns the services and namespaces to which the caller's limited scopes confine a method.
fn limits(principal: &Principal, method: &methods::Method) -> Vec<String> {
    match principal.is_limited_for(method) && Decision::of(method) != Decision::Open {
        true => principal.reach(method).names(),
        false => Vec::new(),
    }
}

fn session_message(principal: &Principal, secret: &Secret, expires_ms: u64) -> v1::Session {
    v1::Session {
        principal: principal.subject.clone(),
        scopes: principal.scopes(),
        expires_at: Some(convert::time(expires_ms)),
        csrf_token: secret.csrf_token(),
        id: secret.id().to_string(),
    }
}

/// Forbids caching of a response.
pub(super) fn forbid_caching<A>(response: Response<A>) -> Response<A> {
    let (metadata, message, extensions) = response.into_parts();
    let mut headers = metadata.into_headers();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Response::from_parts(MetadataMap::from_headers(headers), message, extensions)
}

fn set_cookie<A>(response: &mut Response<A>, cookie: &str) -> Result<(), Error> {
    let value = cookie
        .parse()
        .map_err(|_| Error::internal("cannot encode the cookie in a header"))?;
    response.metadata_mut().insert(header::SET_COOKIE.as_str(), value);
    Ok(())
}

fn no_session_error() -> Error {
    Error::invalid("Cookie", "the request was not authenticated by a session")
        .hint("begin one: `POST /meshkit/session` with a token")
}
