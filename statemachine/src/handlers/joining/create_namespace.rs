//! `namespaces.create` with a service or an ownership policy.

use serde::{Deserialize, Serialize};

use crate::{
    CreateNamespace, Effects, Handler, Rejection, Rule, ServiceId, View, check,
    rebalance::policy::check_namespace,
    record::{Kind, Ownership, RebalancePolicy},
};

/// Creates a namespace with the fields of feature level 3. Its shards stay without an owner until a peer can hold them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateServiceNamespace {
    /// The namespace.
    pub create: CreateNamespace,
    /// Its rules for the rebalancer.
    pub rebalance: RebalancePolicy,
    /// If set, only peers that joined this service hold its shards.
    pub service: Option<ServiceId>,
    /// Its ownership policy.
    pub ownership: Ownership,
}

impl Handler for CreateServiceNamespace {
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
        let spec = &self.create.spec;
        let checked = check_namespace(view.mesh.settings(), &self.rebalance, spec.replicas);
        view.check_result(check::FIELDS_VALID, spec.check(view.mesh.feature_level()).and(checked))?;
        self.create
            .create(view, self.rebalance.clone(), self.service.clone(), self.ownership)
    }
}
