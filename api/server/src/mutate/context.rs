//! The part of a mutation that does not depend on its command.

use std::{borrow::Cow, sync::Arc};

use http::HeaderMap;
use proto::{codes::Code, methods::HttpVerb};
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
    pub(super) is_unconditional_put: bool,
}

impl Core {
    /// Takes the options out of a message and merges them with the headers.
    pub(crate) fn build_mutation_context(
        &self,
        call: &Arc<Call>,
        headers: &HeaderMap,
        message: &mut impl Mutation,
    ) -> Result<MutationContext, Error> {
        let options = message.take_options().merge(headers)?;
        let mut conditions = options.conditions();
        let creates = call.method.http.verb == HttpVerb::Put && conditions.if_match.is_none();
        let lacks_etag = creates && !conditions.if_absent;
        conditions.if_absent |= creates;
        let key = &options.idempotency_key;
        let idempotency = (!key.is_empty() && !options.dry_run).then(|| {
            // A retry with narrower limits must not get the first attempt's response.
            let method = match call.principal.is_limited_for(call.method) {
                true => Cow::Owned(format!("{} {}", call.method.path, call.reach().names().join(" "))),
                false => Cow::Borrowed(&call.method.path),
            };
            Idempotency {
                key: key.clone(),
                request: options.request_hash(&method, &message.encode_to_vec(), &conditions),
            }
        });
        Ok(MutationContext {
            call: Arc::clone(call),
            origin: Origin {
                idempotency,
                ..self.origin(call, &options.reason, &options.ticket)
            },
            options,
            conditions,
            is_unconditional_put: lacks_etag,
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

    /// Returns true if `mesh` has an earlier request of this caller with the same idempotency key.
    pub(crate) fn is_retry(&self, mesh: &MeshState) -> bool {
        let given = self.origin.idempotency.as_ref();
        given.is_some_and(|given| mesh.idempotency_key(&self.origin.actor, &given.key).is_some())
    }

    /// Checks that the confirmation names the target. Only a dry run may omit a `required` one.
    pub(crate) fn check_confirmation(&self, target: &str, required: bool) -> Result<(), Error> {
        self.options.check_confirmation(target, required)
    }

    /// Returns true if the conditions for apply depend on the target's current ETag.
    pub(super) fn has_etag_list(&self) -> bool {
        self.options.if_match.has_several() || self.options.excludes_etags()
    }

    /// Builds the request for apply. If it has a list of ETags, `mesh` must come from a linearizable read.
    pub(crate) fn request(&self, command: Command, mesh: &MeshState) -> Request {
        let target = self.has_etag_list().then(|| command.handler().target()).flatten();
        let current = target.and_then(|(kind, id)| Some(mesh.meta(kind, &id)?.etag()));
        Request {
            origin: self.origin.clone(),
            conditions: self.conditions_for(current),
            command,
        }
    }

    /// Reduces lists of ETags to the single ETag that apply compares, so that a concurrent change fails the condition.
    ///
    /// A condition that is already false also goes to apply, which recognises a retry before it checks conditions.
    fn conditions_for(&self, current: Option<Etag>) -> Conditions {
        let (options, mut conditions) = (&self.options, self.conditions.clone());
        let Some(current) = current.map(|etag| etag.to_string()) else {
            conditions.if_absent |= options.excludes_etags();
            return conditions;
        };
        let accepts_any = options.if_match.is_empty() || options.if_match.is_wildcard();
        if options.if_none_match.contains_weakly(&current) {
            conditions.if_match = Some(format!("other than {current}"));
        } else if options.if_match.contains(&current) || (accepts_any && options.excludes_etags()) {
            conditions.if_match = Some(current);
        }
        conditions
    }

    /// Rewords an `etag_mismatch` whose cause is not a change of the record.
    pub(super) fn explain_mismatch(&self, error: Error) -> Error {
        let (options, current) = (&self.options, &error.problem().current_etag);
        let (detail, hint) = if options.if_none_match.contains_weakly(current) {
            (
                format!("the record's ETag is {current}, which `If-None-Match` excludes"),
                "to change the record as it is now, send its ETag in `If-Match` instead",
            )
        } else if options.if_match.contains_weakly(current) && !options.if_match.contains(current) {
            (
                format!("the record's ETag is {current}, but a weak ETag never satisfies `If-Match`"),
                "send the ETag without `W/`, which a proxy may have added",
            )
        } else {
            return error;
        };
        error.with(|problem| problem.detail = detail).hint(hint)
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
                return Err(Error::invalid(field, format!("must be at most {limit} bytes")));
            }
        }
        let Conditions {
            if_match,
            if_absent,
            if_revision,
        } = &self.conditions_for(current);
        if *if_absent {
            return Err(Error::invalid("if-none-match", "this request creates no record"));
        }
        let current_etag = current.map(|etag| etag.to_string()).unwrap_or_default();
        if let Some(given) = if_match
            .as_ref()
            .filter(|given| **given != current_etag && *given != "*")
        {
            let error = Error::new(Code::EtagMismatch, "the cluster's descriptor has another ETag");
            let error = error.measured(&current_etag, given).hint("read the descriptor again");
            return Err(self.explain_mismatch(error.with(|problem| problem.current_etag = current_etag)));
        }
        let current = mesh.position().revision;
        match *if_revision {
            Some(given) if given != current => Err(Rejection::RevisionMismatch { given, current }.into()),
            Some(_) | None => Ok(()),
        }
    }
}
