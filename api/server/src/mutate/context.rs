//! The part of a mutation that does not depend on its command.

use std::sync::Arc;

use http::HeaderMap;
use proto::methods::HttpVerb;
use statemachine::{Command, Conditions, Etag, Idempotency, MeshState, Origin, Rejection, Request};

use super::options::{Mutation, Options};
use crate::{Error, call::Call, core::Core};

/// Caller, options and conditions of a mutation.
pub(crate) struct MutationContext {
    pub(crate) call: Arc<Call>,
    pub(crate) origin: Origin,
    pub(super) options: Options,
    pub(super) conditions: Conditions,
    /// True for a PUT without any condition, which may only create the record.
    pub(super) lacks_etag: bool,
}

impl Core {
    /// Takes the options out of a message and merges them with the headers.
    pub(crate) fn prepare(
        &self,
        call: &Arc<Call>,
        headers: &HeaderMap,
        message: &mut impl Mutation,
    ) -> Result<MutationContext, Error> {
        let options = message.take_options().merge(headers)?;
        let mut conditions = options.conditions(headers)?;
        let creates = call.method.http.verb == HttpVerb::Put && conditions.if_match.is_none();
        let lacks_etag = creates && !conditions.if_absent;
        conditions.if_absent |= creates;
        let key = &options.idempotency_key;
        let idempotency = (!key.is_empty() && !options.dry_run).then(|| Idempotency {
            key: key.clone(),
            request: options.request_hash(&call.method.path, &message.encode_to_vec(), &conditions),
        });
        Ok(MutationContext {
            call: Arc::clone(call),
            origin: Origin {
                idempotency,
                ..self.origin(call, &options.reason, &options.ticket)
            },
            options,
            conditions,
            lacks_etag,
        })
    }
}

impl MutationContext {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.options.dry_run
    }

    /// Returns true if a retry cannot apply the mutation twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.origin.idempotency.is_some() || self.options.dry_run
    }

    /// Checks that the confirmation names the target. Only a dry run may omit a `required` one.
    pub(crate) fn check_confirmation(&self, target: &str, required: bool) -> Result<(), Error> {
        self.options.check_confirmation(target, required)
    }

    pub(crate) fn request(&self, command: Command) -> Request {
        Request {
            origin: self.origin.clone(),
            conditions: self.conditions.clone(),
            command,
        }
    }

    /// Checks limits and conditions of a mutation that apply does not check first. `current` is the target's ETag.
    pub(crate) fn check_locally(&self, mesh: &MeshState, current: Option<Etag>) -> Result<(), Error> {
        for (field, text, limit) in [
            ("reason", &self.options.reason, Origin::REASON_BYTES_MAX),
            ("ticket", &self.options.ticket, Origin::TICKET_BYTES_MAX),
            (
                "idempotencyKey",
                &self.options.idempotency_key,
                Idempotency::KEY_BYTES_MAX,
            ),
        ] {
            if text.len() > limit {
                return Err(Error::invalid(field, format!("at most {limit} bytes are kept")));
            }
        }
        let Conditions {
            if_match,
            if_absent,
            if_revision,
        } = &self.conditions;
        if *if_absent {
            return Err(Error::invalid("if-none-match", "this request creates no record"));
        }
        let current_etag = current.map(|etag| etag.to_string()).unwrap_or_default();
        if let Some(given) = if_match
            .as_ref()
            .filter(|given| **given != current_etag && *given != "*")
        {
            let error = Error::new(
                proto::codes::Code::EtagMismatch,
                "the cluster's descriptor has another ETag",
            );
            let error = error.measured(&current_etag, given).hint("read the descriptor again");
            return Err(error.with(|problem| problem.current_etag = current_etag));
        }
        let current = mesh.position().revision;
        match *if_revision {
            Some(given) if given != current => Err(Rejection::RevisionMismatch { given, current }.into()),
            Some(_) | None => Ok(()),
        }
    }
}
