//! `namespaces.create` with a service or an ownership policy.

use crate::{
    CreateServiceNamespace, Effects, Handler, Rejection, Rule, View, check, rebalance::policy::check_namespace,
    record::Kind,
};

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
            .create(view, self.rebalance.clone(), self.service.clone(), self.ownership, None)
    }
}
