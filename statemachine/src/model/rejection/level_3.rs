//! Rejections about approvers and rebalance plans, added with feature level 3.

macro_rules! level_3 {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A certificate's name and a subject may stand for the same person. Since feature level 3.
        ApproverAmbiguous {
            /// The request.
            approval: ApprovalId,
            /// The certificate's name, which no binding gives a subject.
            certificate: String,
            /// The subject.
            subject: String,
        } => {
            code: "approver_ambiguous",
            detail: format!(
                "request `{approval}` takes two persons, and `{certificate}`, a certificate that is bound to no \
                 subject, and `{subject}` may be one"
            ),
            hint: format!(
                "on every node, set `subject` in the `[[auth.binding]]` that matches `{certificate}` to the \
                 subject of that person's token, and reload; then submit and approve the request again \
                 under that subject"
            ),
            measure: ("maybe one person", "two persons"),
        }

        /// The plan no longer fits the mesh.
        PlanStale {
            /// The plan.
            plan: PlanId,
            /// The cause.
            why: Staleness,
        } => {
            code: "plan_stale",
            detail: format!("cannot approve plan `{plan}`: {}", why.detail()),
            hint: "make a new plan with `mesh shards rebalance plan`, or repeat the rollback",
            measure: why.measure(),
        }

        /// The plan's state does not allow the request.
        PlanTransition {
            /// The plan.
            plan: PlanId,
            /// Its state.
            state: PlanState,
            /// The request.
            verb: PlanVerb,
        } => {
            code: "plan_transition",
            detail: format!("cannot {} plan `{plan}`: its state is {}", verb.as_str(), state.as_str()),
            hint: match state {
                PlanState::Pending => format!("start it with `mesh shards rebalance approve {plan}`, or reject it"),
                PlanState::Executing => format!("wait for it, or stop it with `mesh shards rebalance cancel {plan}`"),
                PlanState::Completed | PlanState::Failed => {
                    format!("make a new plan, or undo this one with `mesh shards rebalance rollback {plan}`")
                }
                PlanState::Cancelled | PlanState::Rejected | PlanState::Stale => {
                    "make a new plan with `mesh shards rebalance plan`".to_owned()
                }
            },
            measure: (state.as_str(), verb.required_states()),
        }

        /// Only one plan executes at a time.
        PlanRunning {
            /// The executing plan.
            plan: PlanId,
        } => {
            code: "plan_running",
            detail: format!("cannot start another plan: plan `{plan}` is executing"),
            hint: format!("wait for it with `mesh shards rebalance watch {plan}`, or cancel it"),
            measure: ("1 executing", "0 executing"),
        }

        /// None of the plan's shards can return.
        NothingToRollBack {
            /// The plan.
            plan: PlanId,
            /// The first rule that keeps a shard from returning; none if no shard has to return.
            obstacle: Option<Box<Guardrail>>,
        } => {
            code: "nothing_to_roll_back",
            detail: match obstacle {
                Some(obstacle) => format!("cannot roll back plan `{plan}`: no shard can return; {}", obstacle.detail()),
                None => format!("cannot roll back plan `{plan}`: it moved no shard, or its shards are back already"),
            },
            hint: match obstacle {
                Some(obstacle) => obstacle.hint(),
                None => format!("`mesh shards rebalance get {plan}` shows the state of its moves"),
            },
            measure: ("0 shards", "at least 1"),
        }
    } };
}
