//! `config.set` with the setting `replication.witness`, which is an address and not a number.

use super::{put_topology, topology_or_new};
use crate::{
    Effects, Handler, MeshState, Rejection, Rule, SetConfigWithWitness, View, check,
    handlers::mesh::set_config,
    protection,
    record::{Approvers, Config, Kind, check_endpoint},
};

/// The witness affects fencing, as a cluster's descriptor does.
const WITNESS_ACTION: &str = "clusters.apply";

impl Handler for SetConfigWithWitness {
    fn action(&self) -> &'static str {
        self.settings.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.settings.target()
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn also_counts_as(&self, mesh: &MeshState) -> Vec<&'static str> {
        let mut actions = self.settings.also_counts_as(mesh);
        actions.push(WITNESS_ACTION);
        actions
    }

    fn approvers(&self, mesh: &MeshState) -> Approvers {
        self.settings
            .approvers(mesh)
            .max(protection::approvers(mesh, WITNESS_ACTION))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::FIELDS_VALID, check::SETTINGS_KNOWN]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let witness = self.witness.as_deref();
        view.check_result(
            check::FIELDS_VALID,
            witness.map_or(Ok(()), |address| {
                check_endpoint(Config::WITNESS, address, view.mesh.feature_level())
            }),
        )?;
        let effects = set_config::put_config(view, self.settings.merged(view.mesh), witness, None)?;
        Ok(match witness {
            Some(_) => effects.and(put_topology(view, topology_or_new(view)?)),
            None => effects,
        })
    }
}
