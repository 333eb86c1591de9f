//! Rejections of decisions on requests for approval.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! approvals {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// The request's effects have changed since it was staged.
        ApprovalStale {
            /// The request.
            approval: ApprovalId,
            /// The difference.
            why: String,
        } => {
            code: "approval_stale",
            detail: format!("request `{approval}` is not what would happen now: {why}"),
            hint: format!(
                "`mesh approvals get {approval}` shows the full reason; the requester must then run the same command again"
            ),
            measure: (why, "what was approved"),
        }

        /// Requesters cannot approve their own request.
        ApprovalOwn {
            /// The request.
            approval: ApprovalId,
        } => {
            code: "approval_own",
            detail(level): match level {
                3.. => format!("request `{approval}` is your own: another person has to approve it"),
                ..3 => format!("request `{approval}` is your own: somebody else has to agree to it"),
            },
            hint: format!(
                "`{} reject {approval}` withdraws it; to execute it, ask another person to approve",
                approval.cli_group()
            ),
            measure: ("the requester", "somebody else"),
        }

        /// The approver has already approved the request.
        ApprovalGiven {
            /// The request.
            approval: ApprovalId,
            /// The subject that has approved already.
            actor: String,
        } => {
            code: "approval_given",
            detail: format!("`{actor}` has agreed to request `{approval}` already; it waits for another person"),
            hint: format!("`{} get {approval}` shows the decisions", approval.cli_group()),
            measure: (format!("{actor} has agreed"), "another person"),
        }

        /// The request was decided.
        ApprovalFinished {
            /// The request.
            approval: ApprovalId,
            /// The decision.
            state: ApprovalState,
        } => {
            code: "approval_finished",
            detail: format!("request `{approval}` was decided: {}", state.as_str()),
            hint: format!("`mesh approvals get {approval}` shows the decisions"),
            measure: (state.as_str(), "pending"),
        }

        /// The request was not decided in time.
        ApprovalExpired {
            /// The request.
            approval: ApprovalId,
            /// The time since it expired, in ms of mesh time.
            for_ms: u64,
        } => {
            code: "approval_expired",
            detail: format!("request `{approval}` was not decided in time; it ran out {for_ms} ms ago"),
            hint: "the requester must run the same command again",
            measure: (format!("over for {for_ms} ms"), "0 ms"),
        }

        /// The caller lacks the scope needed to decide the request.
        ScopeMissing {
            /// The required scope.
            needed: Scope,
            /// The required approvers.
            approvers: Approvers,
        } => {
            code: "scope_missing",
            detail: format!(
                "this has to be decided by {}, which takes the scope {}",
                approvers.description(),
                needed.as_str()
            ),
            hint: format!(
                "ask a person with the scope {}; `mesh auth can-i` shows what you may do",
                needed.as_str()
            ),
            measure: ("", needed.as_str()),
        }
    } };
}
