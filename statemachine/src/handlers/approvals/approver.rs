//! Checks of an approver, for staged requests and for rebalance plans.

use crate::{
    ApprovalId, Rejection, View, check,
    protection::{are_comparable, is_certificate},
    record::{Approvers, Scope},
};

/// Refuses the requester, and an approver who may be the same person as the requester or an earlier approver.
///
/// A certificate without a binding to a subject is identified by its own name, `spiffe://…`. Such a name cannot be
/// compared with a subject.
pub(in crate::handlers) fn check_another_person<'a>(
    view: &View<'_>,
    id: &ApprovalId,
    requester: &'a str,
    earlier: impl Iterator<Item = &'a str>,
) -> Result<(), Rejection> {
    let actor = view.origin.actor.as_str();
    view.check(check::APPROVER_IS_ANOTHER, actor, requester, actor != requester, || {
        Rejection::ApprovalOwn { approval: id.clone() }
    })?;
    let mut others = std::iter::once(requester).chain(earlier);
    let ambiguous = others.find(|other| !are_comparable(other, actor));
    let ambiguous = ambiguous.filter(|_| view.mesh.feature_level() >= 3);
    let other = ambiguous.unwrap_or("another person");
    view.check(
        check::APPROVER_TOLD_APART,
        other,
        "another person",
        ambiguous.is_none(),
        || {
            let (certificate, subject) = if is_certificate(actor) {
                (actor, other)
            } else {
                (other, actor)
            };
            Rejection::ApproverAmbiguous {
                approval: id.clone(),
                certificate: certificate.to_owned(),
                subject: subject.to_owned(),
            }
        },
    )
}

/// Refuses a caller whose scope is too low for the rule.
pub(in crate::handlers) fn check_scope(view: &View<'_>, approvers: Approvers, held: Scope) -> Result<(), Rejection> {
    let needed = approvers.scope();
    view.check(
        check::APPROVER_MAY,
        held.as_str(),
        needed.as_str(),
        held >= needed,
        || Rejection::ScopeMissing { needed, approvers },
    )
}

/// Refuses an approver whose approval is already counted.
pub(in crate::handlers) fn check_not_counted<'a>(
    view: &View<'_>,
    id: &ApprovalId,
    mut counted: impl Iterator<Item = &'a str>,
) -> Result<(), Rejection> {
    let actor = &view.origin.actor;
    let is_repeat = counted.any(|earlier| earlier == actor);
    view.check(check::APPROVER_COUNTS, u8::from(is_repeat), 0, !is_repeat, || {
        Rejection::ApprovalGiven {
            approval: id.clone(),
            actor: actor.clone(),
        }
    })
}
