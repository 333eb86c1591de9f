//! `namespaces.create` and `namespaces.set_policy` for elastic namespaces.

use super::require_elastic;
use crate::{
    CreateElasticNamespace, CreateServiceNamespace, Effects, Handler, MeshState, Rejection, Rule, SetElasticPolicy,
    View, check,
    handlers::namespaces::{approvers_of_policy, set_policy},
    rebalance::policy::check_namespace,
    record::{Approvers, Elastic, Kind},
};

impl Handler for CreateElasticNamespace {
    fn action(&self) -> &'static str {
        self.create.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.create.target()
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.create.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let CreateServiceNamespace {
            create,
            rebalance,
            service,
            ownership,
        } = &self.create;
        let checked = match service {
            Some(_) => self.elastic.check(&create.spec, view.mesh.feature_level()),
            None => Err(Rejection::invalid(
                "service",
                "an elastic namespace needs a service; name one, or give a number of shards",
            )),
        };
        let checked = checked.and_then(|()| check_namespace(view.mesh.settings(), rebalance, create.spec.replicas));
        view.check_result(check::FIELDS_VALID, checked)?;
        create.create(view, rebalance.clone(), service.clone(), *ownership, Some(self.elastic))
    }
}

impl Handler for SetElasticPolicy {
    fn action(&self) -> &'static str {
        "namespaces.set_policy"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Namespace, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::NAMESPACE_EXISTS, check::NAMESPACE_ELASTIC, check::FIELDS_VALID]
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        approvers_of_policy(mesh, &self.id, self.rebalance.as_ref())
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (before, elastic) = require_elastic(view, &self.id)?;
        let elastic = Elastic {
            readers_max: self.readers_max,
            ..elastic
        };
        set_policy(view, before, self.policy, self.rebalance.as_ref(), Some(elastic))
    }
}
