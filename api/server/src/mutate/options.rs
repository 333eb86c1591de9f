//! Options common to all mutations, taken from the message and from headers.

use http::{HeaderMap, header};
use proto::{codes::Code, v1};
use statemachine::{Conditions, Revision, audit::request_hash};

use crate::{
    Error,
    wire::{
        etags::EtagList,
        headers::{self, IDEMPOTENCY_KEY, REASON, TICKET},
    },
};

/// Options common to all mutations of the mesh.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Options {
    pub(super) reason: String,
    pub(super) ticket: String,
    pub(super) dry_run: bool,
    pub(super) confirm: String,
    pub(super) if_match: EtagList,
    pub(super) if_none_match: EtagList,
    pub(super) idempotency_key: String,
    pub(super) if_revision: u64,
}

/// A request that carries [`Options`].
pub(crate) trait Mutation: prost::Message + Default {
    /// Takes the options out of the message.
    fn take_options(&mut self) -> Options;
}

macro_rules! mutations {
    ($($name:ident),* $(,)?) => {
        $(
            impl Mutation for v1::$name {
                fn take_options(&mut self) -> Options {
                    Options {
                        reason: std::mem::take(&mut self.reason),
                        ticket: std::mem::take(&mut self.ticket),
                        dry_run: std::mem::take(&mut self.dry_run),
                        confirm: std::mem::take(&mut self.confirm),
                        if_match: EtagList::from_field(&std::mem::take(&mut self.if_match)),
                        if_none_match: EtagList::default(),
                        idempotency_key: std::mem::take(&mut self.idempotency_key),
                        if_revision: std::mem::take(&mut self.if_revision),
                    }
                }
            }
        )*
    };
}

mutations! {
    RegisterPeerRequest,
    JoinPeerRequest,
    LeavePeerRequest,
    ReportUnsavedRequest,
    PatchPeerRequest,
    DeregisterPeerRequest,
    CordonPeerRequest,
    UncordonPeerRequest,
    DrainPeerRequest,
    DrainPeersRequest,
    UndrainPeerRequest,
    CancelOperationRequest,
    ApplyClusterRequest,
    PromoteClusterRequest,
    DemoteClusterRequest,
    FailbackClusterRequest,
    ImportTailRequest,
    ReseedRequest,
    DeliverHandOverRequest,
    PatchConfigRequest,
    RollbackConfigRequest,
    CompactHistoryRequest,
    CompactArchivedHistoryRequest,
    FinalizeUpgradeRequest,
    ApproveApprovalRequest,
    RejectApprovalRequest,
    CreateNamespaceRequest,
    ReshapeNamespaceRequest,
    SetNamespacePolicyRequest,
    BindStoreRequest,
    ForgetStoreRequest,
    RestartKeyRequest,
    StopKeyRequest,
    DeleteNamespaceRequest,
    MoveShardRequest,
    CancelMoveRequest,
    AcknowledgeMoveRequest,
    PauseShardRequest,
    ResumeShardRequest,
    DisableShardRequest,
    EnableShardRequest,
    SplitShardRequest,
    MergeShardsRequest,
    CreateRebalancePlanRequest,
    ApproveRebalancePlanRequest,
    RejectRebalancePlanRequest,
    CancelRebalancePlanRequest,
    PauseRebalancePlanRequest,
    ResumeRebalancePlanRequest,
    RollbackRebalancePlanRequest,
    RevokeCredentialsRequest,
    LiftRevocationRequest,
}

impl Options {
    /// Merges in the options from headers.
    pub(super) fn merge(self, headers: &HeaderMap) -> Result<Self, Error> {
        let given = EtagList::from_header(headers, &header::IF_MATCH)?;
        let body = self.if_match;
        if !given.is_empty() && !body.is_empty() && given != body {
            return Err(Error::invalid(
                "ifMatch",
                "the header `If-Match` and the field `ifMatch` disagree",
            ));
        }
        Ok(Self {
            reason: headers::audit_text(headers, REASON, "reason", &self.reason)?.into_owned(),
            ticket: headers::audit_text(headers, TICKET, "ticket", &self.ticket)?.into_owned(),
            dry_run: headers::dry_run(headers, self.dry_run)?,
            if_match: if given.is_empty() { body } else { given },
            if_none_match: EtagList::from_header(headers, &header::IF_NONE_MATCH)?,
            idempotency_key: headers::header_or_field(
                headers,
                IDEMPOTENCY_KEY,
                "idempotencyKey",
                &self.idempotency_key,
            )?
            .into_owned(),
            confirm: self.confirm,
            if_revision: self.if_revision,
        })
    }

    /// Returns the conditions for apply. A list of ETags or a weak ETag never equals a record's ETag, so such a
    /// condition fails unless the caller narrows it.
    pub(super) fn conditions(&self) -> Conditions {
        Conditions {
            if_match: (!self.if_match.is_empty()).then(|| self.if_match.to_string()),
            if_absent: self.if_none_match.is_wildcard(),
            if_revision: (self.if_revision != 0).then_some(Revision(self.if_revision)),
        }
    }

    /// Returns true if `If-None-Match` names ETags.
    pub(super) fn excludes_etags(&self) -> bool {
        !self.if_none_match.is_empty() && !self.if_none_match.is_wildcard()
    }

    /// Hashes method, target, body and conditions. A request has the same hash over REST and gRPC.
    ///
    /// A retry may reach a node of another release, so the existing parts and their order must not change. A new part
    /// goes last, and only if it is set.
    pub(super) fn request_hash(&self, path: &str, body: &[u8], conditions: &Conditions) -> statemachine::Hash {
        let revision = self.if_revision.to_be_bytes();
        let absent = [u8::from(conditions.if_absent)];
        let if_match = self.if_match.to_string();
        let excluded = self.excludes_etags().then(|| self.if_none_match.to_string());
        let mut parts = vec![
            path.as_bytes(),
            body,
            if_match.as_bytes(),
            &absent,
            &revision,
            self.reason.as_bytes(),
            self.ticket.as_bytes(),
        ];
        parts.extend(excluded.as_deref().map(str::as_bytes));
        request_hash(&parts)
    }

    /// Rejects ETag conditions on a command that starts an operation, because it has no single target record.
    pub(super) fn check_no_etag(&self, conditions: &Conditions) -> Result<(), Error> {
        if conditions.if_match.is_none() && !conditions.if_absent && !self.excludes_etags() {
            return Ok(());
        }
        let why =
            "cannot use an ETag: the request changes several records; use `ifRevision`, or list the expected records";
        Err(Error::invalid("ifMatch", why))
    }

    /// Checks that the confirmation, if given, names the target. A `severe` action requires one, except in a dry run.
    pub(super) fn check_confirmation(&self, target: &str, severe: bool) -> Result<(), Error> {
        if self.confirm == target || self.confirm.is_empty() && (!severe || self.dry_run) {
            return Ok(());
        }
        if self.confirm.is_empty() {
            let detail = format!("this action is hard to undo: `confirm` must name `{target}`");
            let hint = format!(
                "preview it with a dry run first, then send `\"confirm\": \"{target}\"` (`--confirm {target}`)"
            );
            let needed = format!("confirm: {target}");
            return Err(Error::new(Code::ConfirmationRequired, detail)
                .measured("no confirmation", needed)
                .hint(hint));
        }
        Err(Error::invalid(
            "confirm",
            format!("the confirmation does not name the target `{target}`"),
        )
        .hint(format!(
            "if you mean `{target}`, send `\"confirm\": \"{target}\"` (`--confirm {target}`)"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::headers::DRY_RUN;

    #[test]
    fn options_come_from_body_and_headers() {
        let mut message = v1::DrainPeerRequest {
            id: "p".into(),
            reason: "why".into(),
            ..Default::default()
        };
        let options = message.take_options();
        assert_eq!(
            message,
            v1::DrainPeerRequest {
                id: "p".into(),
                ..Default::default()
            }
        );
        let headers: HeaderMap = [
            (header::IF_MATCH, "\"e-1\"".parse().unwrap()),
            (http::HeaderName::from_static(TICKET), "CHG-1".parse().unwrap()),
            (http::HeaderName::from_static(DRY_RUN), "true".parse().unwrap()),
        ]
        .into_iter()
        .collect();
        let merged = options.clone().merge(&headers).unwrap();
        assert_eq!((merged.reason.as_str(), merged.ticket.as_str()), ("why", "CHG-1"));
        assert!(merged.dry_run);
        assert_eq!(merged.conditions().if_match.as_deref(), Some("e-1"));
        let other = Options {
            if_match: EtagList::from_field("e-2"),
            ..options
        };
        assert_eq!(other.merge(&headers).unwrap_err().problem().field, "ifMatch");
    }

    /// Nodes of every later release must recognise a retry by the first release's hash.
    #[test]
    fn request_hashes_are_those_of_the_first_release() {
        let body = |mut message: v1::PatchPeerRequest| {
            message.take_options();
            prost::Message::encode_to_vec(&message)
        };
        let path = "/meshkit.v1.PeerService/PatchPeer";
        let labels = [("zone", "a"), ("tier", "front"), ("rack", "7")];
        let message = v1::PatchPeerRequest {
            id: "p1".into(),
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            reason: "why".into(),
            ..Default::default()
        };
        let options = Options {
            reason: "why".into(),
            ticket: "OPS-1".into(),
            if_match: EtagList::from_field("e-1"),
            if_revision: 7,
            ..Options::default()
        };
        let conditions = Conditions {
            if_absent: true,
            ..Conditions::default()
        };
        for (options, conditions, expected) in [
            (
                Options::default(),
                Conditions::default(),
                "a9eb1d5a7a71649aa9ffea303c0768b8899ab3484371e4956c9411f79400f67e",
            ),
            (
                options,
                conditions,
                "3acf0be5dab987800953d06ee8612995a4861be22ed7e51fecb280c8e70aba3d",
            ),
        ] {
            let hash = options.request_hash(path, &body(message.clone()), &conditions);
            assert_eq!(hash.to_string(), expected);
        }
    }

    #[test]
    fn confirmation_must_name_the_target() {
        let options = Options {
            confirm: "p2".into(),
            ..Options::default()
        };
        for severe in [false, true] {
            options.check_confirmation("p2", severe).unwrap();
            options.check_confirmation("p1", severe).unwrap_err();
        }
        Options::default().check_confirmation("p1", false).unwrap();
        let missing = Options::default().check_confirmation("p1", true).unwrap_err();
        assert_eq!(missing.code(), Code::ConfirmationRequired);
    }
}
