//! The topology, and the events of replication and failover.

use proto::v1;
use statemachine::{
    Event, ImportVerdict, Timeline,
    record::{Topology, Voter},
};

use crate::time;

/// Converts the topology for the audit trail.
pub(crate) fn topology(topology: &Topology) -> v1::Topology {
    let clusters = topology.clusters.iter().map(|(id, enrolled)| v1::topology::Cluster {
        id: id.to_string(),
        slot: enrolled.slot.into(),
        api_endpoints: enrolled.api_endpoints.clone(),
        seeded: enrolled.seeded,
        hold_revision: enrolled.hold.map(|hold| hold.revision.0),
    });
    let imports = topology.imports.iter().map(|import| v1::topology::Import {
        tail: import.tail.clone(),
        last_revision: import.through.0,
        finished: import.finished.is_some(),
    });
    let failover = topology.failover.as_ref().map(|failover| v1::Failover {
        operation: failover.operation.to_string(),
        from: failover.from.to_string(),
        to: failover.to.to_string(),
        step: failover.step.as_str().to_owned(),
        // Only the operation's record holds the time.
        since: None,
    });
    let (voters, meta) = (&topology.voters, &topology.meta);
    v1::Topology {
        clusters: clusters.collect(),
        voters: voters.current.iter().map(voter).collect(),
        voters_changing: voters.next.is_some(),
        next_voters: voters.next.iter().flatten().map(voter).collect(),
        failover,
        reclaimed: topology.reclaimed.iter().map(ToString::to_string).collect(),
        imports: imports.collect(),
        version: meta.version,
        etag: meta.etag().to_string(),
        changed_revision: meta.changed.revision.0,
        changed_at: Some(time(meta.changed_wall_ms)),
    }
}

fn voter(voter: &Voter) -> String {
    match voter {
        Voter::Cluster(id) => format!("cluster/{id}"),
        Voter::Witness(address) => format!("witness/{address}"),
    }
}

/// Describes an event of replication or failover. Returns `None` for other events.
pub(crate) fn describe(event: &Event) -> Option<String> {
    Some(match event {
        Event::ClusterEnrolled(cluster) => format!("cluster {cluster} enrolled"),
        Event::VotersChanged(voters) => {
            let verb = if voters.next.is_some() { "change to" } else { "are" };
            let names: Vec<String> = voters.sets().last()?.iter().map(voter).collect();
            match names.is_empty() {
                true => format!("voters {verb} none (manual fencing)"),
                false => format!("voters {verb} {}", names.join(", ")),
            }
        }
        Event::MeshHandedOver(Timeline { cluster, fork, .. }) => {
            format!("handed over to {cluster} after revision {fork}")
        }
        Event::MeshSeized(Timeline {
            cluster, fork, epoch, ..
        }) => {
            format!("emergency promotion of {cluster} after revision {fork}, epoch {epoch}")
        }
        Event::EpochReclaimed(Timeline { cluster, epoch, .. }) => {
            format!("{cluster} took epoch {epoch} after an abandoned promotion")
        }
        Event::TailImported { tail: _, verdicts } => {
            let redone = verdicts.iter().filter(|(_, verdict)| *verdict == ImportVerdict::Redone);
            format!("{} of {} revisions redone", redone.count(), verdicts.len())
        }
        _ => return None,
    })
}
