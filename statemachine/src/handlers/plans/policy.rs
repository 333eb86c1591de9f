//! `namespaces.create` and `namespaces.set_policy` with rules for the rebalancer.

use crate::{
    CreateNamespaceWithRebalance, CreateServiceNamespace, Effects, Handler, MeshState, Rejection, Rule,
    SetRebalancePolicy, View, check,
    handlers::{
        namespaces::{approvers_of_policy, set_policy},
        require_namespace,
    },
    record::{Approvers, Kind, Ownership},
};

impl Handler for CreateNamespaceWithRebalance {
    fn action(&self) -> &'static str {
        "namespaces.create"
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.create.target()
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.create.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let general = CreateServiceNamespace {
            create: self.create.clone(),
            rebalance: self.rebalance.clone(),
            service: None,
            ownership: Ownership::Exclusive,
        };
        general.validate(view)
    }
}

impl Handler for SetRebalancePolicy {
    fn action(&self) -> &'static str {
        "namespaces.set_policy"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::NAMESPACE_EXISTS, check::FIELDS_VALID]
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        approvers_of_policy(mesh, &self.id, Some(&self.rebalance))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_namespace(view, &self.id)?;
        set_policy(view, before, self.policy, Some(&self.rebalance), None)
    }
}
