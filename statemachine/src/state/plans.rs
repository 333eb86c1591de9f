//! Rebalance plans and the rebalancer's record. Few plans are kept, so lookups by state walk all of them.

use std::{ops::Bound, sync::Arc};

use imbl::OrdMap;

use super::{MeshState, Row};
use crate::{
    PlanId,
    record::{Plan, PlanBody, PlanBodyRecord, PlanState, Rebalancer},
};

#[derive(Debug, Default, Clone)]
pub(super) struct Plans {
    pub(super) heads: OrdMap<PlanId, Row<Plan>>,
    pub(super) bodies: OrdMap<PlanId, Row<PlanBodyRecord>>,
    pub(super) rebalancer: Option<Row<Rebalancer>>,
}

impl MeshState {
    /// Returns the head of a plan.
    #[must_use]
    pub fn plan(&self, id: &PlanId) -> Option<&Plan> {
        self.plans.heads.get(id).map(|row| &*row.record)
    }

    /// Returns the body of a plan.
    #[must_use]
    pub fn plan_body(&self, id: &PlanId) -> Option<&PlanBody> {
        self.plans.bodies.get(id).map(|row| &row.record.body)
    }

    /// Returns the plans, newest first, from the one before `before`.
    pub fn plans_before(&self, before: Option<&PlanId>) -> impl Iterator<Item = &Arc<Plan>> + use<'_> {
        let to = before.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.plans
            .heads
            .range((Bound::Unbounded, to))
            .rev()
            .map(|(_, row)| &row.record)
    }

    /// Returns all plans, oldest first.
    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.plans.heads.values().map(|row| &*row.record)
    }

    /// Returns the plans that wait for approval, oldest first.
    pub fn pending_plans(&self) -> impl Iterator<Item = &Plan> {
        self.plans().filter(|plan| plan.state == PlanState::Pending)
    }

    /// Returns the executing plans, oldest first. No two of them share a peer or a namespace.
    pub fn executing_plans(&self) -> impl Iterator<Item = &Plan> {
        self.plans().filter(|plan| plan.state == PlanState::Executing)
    }

    /// Returns the controller's record; none if it has always been steady.
    #[must_use]
    pub fn rebalancer(&self) -> Option<&Rebalancer> {
        self.plans.rebalancer.as_ref().map(|row| &*row.record)
    }
}
