//! `GetShardHeat`

use proto::v1::{
    self,
    get_shard_heat_response::{Column, Mark, mark::Kind},
};
use statemachine::load::{HeatMark, HeatMarkKind};
use tonic::Response;

use crate::{
    Error,
    services::{
        Api, ServiceRequest,
        namespaces::{namespace_id, require_namespace},
    },
    wire::convert,
};

impl Api {
    pub(super) async fn shard_heat(
        &self,
        rpc: ServiceRequest<v1::GetShardHeatRequest>,
    ) -> Result<Response<v1::GetShardHeatResponse>, Error> {
        let id = namespace_id("namespace", &rpc.message.namespace)?;
        let view = self.core.handle.confirm_active(rpc.call.deadline).await??;
        require_namespace(&view.state().mesh, &id)?;
        let heat = self.core.rebalancer.heat(&id);
        let columns = heat.columns.into_iter().map(|(wall_ms, loads_milli)| Column {
            at: Some(convert::time(wall_ms)),
            loads: whole_units(&loads_milli),
            loads_milli: loads_milli
                .into_iter()
                .map(|load| load.min(super::FIGURE_MAX))
                .collect(),
        });
        let response = v1::GetShardHeatResponse {
            columns: columns.collect(),
            marks: heat.marks.iter().map(mark).collect(),
            interval: Some(convert::duration(heat.interval_ms)),
        };
        Ok(self.respond_at(view.position().revision, response))
    }
}

/// Rounds thousandths, and carries each remainder to the next value.
fn whole_units(loads_milli: &[u64]) -> Vec<u64> {
    let mut carry = 500;
    let round = |load: &u64| {
        carry = load.saturating_add(carry % 1_000);
        carry / 1_000
    };
    loads_milli.iter().map(round).collect()
}

fn mark(mark: &HeatMark) -> Mark {
    let kind = match mark.kind {
        HeatMarkKind::Split => Kind::Split,
        HeatMarkKind::Merge => Kind::Merge,
        HeatMarkKind::Move => Kind::Move,
        HeatMarkKind::Readers => Kind::Readers,
    };
    Mark {
        at: Some(convert::time(mark.wall_ms)),
        kind: kind.into(),
        range: Some(convert::hash_range(mark.range)),
        owner: mark.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}
