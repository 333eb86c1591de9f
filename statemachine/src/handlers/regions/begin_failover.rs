//! `clusters.promote`, `clusters.demote` and `clusters.failback` in a mesh with a topology.

use super::{LEVEL, active_cluster, check_unchanged, clone_topology, put_topology};
use crate::{
    BeginFailover, ClusterId, Effects, Event, FailoverCause, Handler, MeshState, OperationId, PLANNED_TIMELINES_MAX,
    Record, Rejection, Rule, View, check,
    handlers::{check_quota, drains::drain_peer, require_cluster},
    protection,
    record::{ClusterPhase, Failover, FailoverStep, Kind, Meta, Operation, OperationKind, OperationState, Phase, Step},
};

/// The time within which a planned failover must freeze the mesh, in ms of mesh time.
pub const FAILOVER_DEADLINE_MS: u64 = 30_000;

impl Handler for BeginFailover {
    fn action(&self) -> &'static str {
        match self.cause {
            FailoverCause::Promote => "clusters.promote",
            FailoverCause::Demote => "clusters.demote",
            FailoverCause::Failback => "clusters.failback",
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        let named = if self.cause == FailoverCause::Demote {
            &self.from
        } else {
            &self.to
        };
        Some((Kind::Cluster, named.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        LEVEL
    }

    fn also_counts_as(&self, _mesh: &MeshState) -> Vec<&'static str> {
        protection::FAILOVER.to_vec()
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[
            check::CLUSTER_EXISTS,
            check::CLUSTER_NOT_ACTIVE,
            check::CLUSTER_STEP_ALLOWED,
            check::CLUSTER_FOLLOWS,
            check::CLUSTER_SEEDED,
            check::NO_FAILOVER_RUNS,
            check::TIMELINES_BELOW_LIMIT,
        ]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        check_successor(view, &self.to)?;
        let mut topology = clone_topology(view)?;
        let running = topology.failover.take().map(Failover::into_rejection);
        view.check_result(check::NO_FAILOVER_RUNS, running.map_or(Ok(()), Err))?;
        check_unchanged("the active cluster", active_cluster(view)?, &self.from)?;
        let timelines = view.mesh.timelines().len() as u64;
        check_quota(
            view,
            check::TIMELINES_BELOW_LIMIT,
            "timelines",
            timelines,
            PLANNED_TIMELINES_MAX,
        )?;
        let operation = self.new_operation(view);
        topology.failover = Some(Failover {
            operation: operation.id.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            step: FailoverStep::Preflight,
        });
        Ok(drain_peer::prune_operations(view, 1)
            .event(Event::OperationStarted(operation.id.clone()))
            .put(Record::Operation(operation.into()))
            .and(put_topology(view, topology)))
    }
}

impl BeginFailover {
    fn new_operation(&self, view: &View<'_>) -> Operation {
        let Self { from, to, cause: _ } = self;
        let steps = [
            (format!("check that {to} can take over"), Phase::Active),
            (
                format!("freeze {from} and hand over once {to} has caught up"),
                Phase::Pending,
            ),
            (format!("resume writes in {to}"), Phase::Pending),
        ];
        Operation {
            id: OperationId::at(view.position),
            kind: OperationKind::Failover {
                from: from.clone(),
                to: to.clone(),
            },
            state: OperationState::Running,
            done: 0,
            total: steps.len() as u32,
            steps: steps.map(|(name, phase)| Step { name, phase }).into(),
            detail: String::new(),
            actor: view.origin.actor.clone(),
            reason: view.origin.reason.clone(),
            ticket: view.origin.ticket.clone(),
            finished_wall_ms: None,
            meta: Meta::default(),
            terms: drain_peer::operation_options(view, Some(FAILOVER_DEADLINE_MS), false),
        }
    }
}

impl Failover {
    pub(super) fn into_rejection(self) -> Rejection {
        Rejection::FailoverInProgress {
            operation: self.operation,
            to: self.to,
        }
    }
}

/// Checks that a cluster is passive, enrolled and seeded.
pub(super) fn check_successor(view: &View<'_>, id: &ClusterId) -> Result<(), Rejection> {
    let from = require_cluster(view, id)?.state;
    view.check(
        check::CLUSTER_NOT_ACTIVE,
        from.as_str(),
        "not active",
        from != ClusterPhase::Active,
        || Rejection::AlreadyActive { cluster: id.clone() },
    )?;
    view.check(
        check::CLUSTER_STEP_ALLOWED,
        from.as_str(),
        "passive",
        from == ClusterPhase::Passive,
        || Rejection::ClusterTransition {
            cluster: id.clone(),
            from,
            to: ClusterPhase::Active,
        },
    )?;
    let enrolled = view.mesh.enrolled(id);
    let measured = enrolled.map_or("unknown", |_| "enrolled");
    view.check(check::CLUSTER_FOLLOWS, measured, "enrolled", enrolled.is_some(), || {
        Rejection::ReplicationNotConfigured { cluster: id.clone() }
    })?;
    let seeded = enrolled.is_some_and(|enrolled| enrolled.seeded);
    let measured = if seeded { "a copy" } else { "no copy" };
    view.check(check::CLUSTER_SEEDED, measured, "a copy", seeded, || {
        Rejection::ClusterNotReady {
            cluster: id.clone(),
            rule: "the cluster is seeded".into(),
            measured: measured.to_owned(),
            limit: "a copy".to_owned(),
            next: "wait until `mesh replication watch` shows it streaming".to_owned(),
        }
    })
}
