//! The pause of leases after a restore, a recovery or an emergency promotion has cut history.
//!
//! The lost history may have granted leases. Each service's pause lasts until the longest of its own has expired. That
//! is the lease that the remaining history knows, or a longer one that the new timeline's id states.
//!
//! A new leader may continue from the last committed mesh time. A pause therefore ends only once a later time is
//! committed, and no leader can repeat it.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Error, View};
use statemachine::{
    MeshState, Revision, ServiceId, TimelineId, is_planted,
    presence::{Leases, Pause, Terms},
    record::Health,
};

use super::{
    declared::{declaring_services, longest_at_cut},
    leases::longest_terms_at,
};

/// The most mesh time of a pause that a change of leader can add to it.
const COMMIT_INTERVAL_MS: u64 = 15_000;

/// The mesh times at which the pauses end.
#[derive(Debug, Default)]
struct Ends {
    usual_ms: u64,
    declared_ms: BTreeMap<ServiceId, u64>,
}

impl Ends {
    fn of(&self, service: &ServiceId) -> u64 {
        self.declared_ms.get(service).copied().unwrap_or(self.usual_ms)
    }

    /// Returns the later end for each service.
    fn latest(&self, other: &Self) -> Self {
        let services = self.declared_ms.keys().chain(other.declared_ms.keys());
        let ends = services.map(|service| (service.clone(), self.of(service).max(other.of(service))));
        Self {
            usual_ms: self.usual_ms.max(other.usual_ms),
            declared_ms: ends.collect(),
        }
    }
}

/// Follows the pauses on one leader.
#[derive(Debug, Default)]
pub(super) struct LeasePause {
    /// The last timeline that cut history.
    cut: Option<TimelineId>,
    /// The mesh time of that cut, unless it is compacted.
    began_ms: Option<u64>,
    ends: Ends,
    /// The ends of the pauses that still run.
    running: BTreeSet<u64>,
}

impl LeasePause {
    /// Sets the pause of each lease, as of this view.
    ///
    /// # Errors
    /// History could not be read.
    pub fn update(&mut self, view: &View, leases: &mut Leases) -> Result<(), Error> {
        let mesh = &view.state().mesh;
        let committed_ms = mesh.stamp().mesh_time_ms;
        if mesh.last_cut().map(|cut| cut.id) != self.cut {
            *self = Self::read(view)?;
            if let Some(end_ms) = self.running.last() {
                let remaining_s = (end_ms - committed_ms) / 1000;
                tracing::warn!(
                    remaining_s,
                    "leases are paused until those of the lost history have expired"
                );
            }
        }

        let was_running = !self.running.is_empty();
        self.running.retain(|end_ms| *end_ms > committed_ms);
        if was_running && self.running.is_empty() {
            tracing::info!("pause of leases ended");
        }

        leases.usual.pause = self.pause(self.ends.usual_ms, committed_ms);
        for (service, lease) in &mut leases.declared {
            lease.pause = self.pause(self.ends.of(service), committed_ms);
        }
        Ok(())
    }

    fn pause(&self, end_ms: u64, committed_ms: u64) -> Pause {
        match self.began_ms {
            None => Pause::None,
            Some(_) if end_ms > committed_ms && !is_planted("unpaused-leases") => Pause::Running,
            Some(began_ms) => Pause::Ended {
                began_ms,
                ended_ms: end_ms,
            },
        }
    }

    /// Returns true if the leader must commit its mesh time, because peers or new namespaces wait for a pause.
    pub fn needs_commit(&self, mesh: &MeshState, now_ms: u64) -> bool {
        let next_ms = mesh.stamp().mesh_time_ms.saturating_add(COMMIT_INTERVAL_MS);
        let is_due = self
            .running
            .first()
            .is_some_and(|end_ms| now_ms >= next_ms.min(*end_ms));
        // Any other peer needs a health transition first, which commits the time too.
        let waits = |health| matches!(health, Health::Alive | Health::Suspect);
        is_due
            && !mesh.is_frozen()
            && (mesh.peers_after(None).any(|peer| waits(peer.health)) || mesh.running_operations().next().is_some())
    }

    /// Reads the pauses from history. Neither a hand-over nor a further cut shortens one. A compacted cut is too old to
    /// matter.
    fn read(view: &View) -> Result<Self, Error> {
        let mesh = &view.state().mesh;
        let committed_ms = mesh.stamp().mesh_time_ms;
        let mut pause = Self {
            cut: mesh.last_cut().map(|cut| cut.id),
            ..Self::default()
        };

        let cuts = mesh.timelines().iter().filter(|timeline| !mesh.is_clean(timeline));
        for cut in cuts.rev() {
            let first = cut.fork.next();
            if first < view.oldest() {
                break;
            }
            let Some(cut_ms) = view.unit(first)?.map(|recorded| recorded.unit.stamp.mesh_time_ms) else {
                break;
            };
            let stated_ms = cut.id.lost_lease_ms().unwrap_or_default();
            pause.began_ms.get_or_insert(cut_ms);
            pause.ends = pause.ends.latest(&ends_of_cut(view, first, cut_ms, stated_ms)?);
            if committed_ms.saturating_sub(cut_ms) > Terms::expiry_max_ms() {
                break;
            }
        }

        let ends_ms = pause.ends.declared_ms.values().chain([&pause.ends.usual_ms]);
        pause.running = ends_ms.copied().filter(|end_ms| *end_ms > committed_ms).collect();
        Ok(pause)
    }
}

/// Returns the mesh times at which the leases of one lost history have expired. `first` is the revision of the cut.
fn ends_of_cut(view: &View, first: Revision, cut_ms: u64, stated_ms: u64) -> Result<Ends, Error> {
    let mesh = &view.state().mesh;
    let terms = longest_terms_at(view, first, cut_ms)?;
    let end_ms = |lease_ms: u64| cut_ms.saturating_add(terms.expiry_ms(lease_ms.max(stated_ms)));
    let mut ends = Ends {
        usual_ms: end_ms(terms.lease_ms),
        declared_ms: BTreeMap::new(),
    };
    if is_planted("peer-sized-pause") {
        let own = mesh.peers_after(None).filter_map(|peer| peer.recovery().lease_ms);
        ends.usual_ms = own.fold(ends.usual_ms, |end_ms, lease_ms| {
            end_ms.min(cut_ms + terms.expiry_ms(lease_ms))
        });
    }
    if is_planted("usual-pause") {
        return Ok(ends);
    }

    for (service, namespaces) in declaring_services(mesh) {
        // The longest counts, because the lost history may have deleted the namespaces with shorter leases.
        let mut longest_ms = None;
        for namespace in &namespaces {
            longest_ms = longest_ms.max(longest_at_cut(view, namespace, first, terms, cut_ms)?);
        }
        let Some(longest_ms) = longest_ms else { continue };
        ends.declared_ms.insert(service.clone(), end_ms(longest_ms));

        // Registered peers share the shards of a namespace without a service with the peers that joined under its name.
        if namespaces.iter().any(|namespace| namespace.service.is_none()) {
            ends.usual_ms = ends.usual_ms.max(end_ms(longest_ms));
        }
    }
    Ok(ends)
}
