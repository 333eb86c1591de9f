//! Plans a multi-peer drain, which drains a few peers at a time.

use std::collections::{BTreeMap, BTreeSet};

use super::fair_limit::{self, SHARES_LEVEL};
use crate::{
    ClusterId, MeshState, PeerId, ServiceId,
    record::{
        Health, Operation, OperationKind, OperationState, Peer, PeerStatus, Phase, SelectedPeer, SelectedState,
        Selection, Step,
    },
    selector::Selector,
};

/// Maximum number of names in one line of detail.
pub(super) const NAMED_MAX: usize = 3;

/// The peers that a selector matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MatchedPeers {
    /// The active and cordoned peers, ordered by id.
    pub peers: Vec<PeerId>,
    /// Number of matching peers that are draining, drained, or queued in another operation. They need no new drain.
    pub skipped: u64,
}

/// Selects among the candidates in the current state.
#[must_use]
pub fn match_peers(mesh: &MeshState, selector: &Selector, is_candidate: impl Fn(&Peer) -> bool) -> MatchedPeers {
    let mut choice = MatchedPeers {
        peers: Vec::new(),
        skipped: 0,
    };
    let selected = mesh
        .peers_after(None)
        .filter(|peer| is_candidate(peer) && selector.matches(&peer.spec.labels));
    let queued = mesh.peers_queued_for_drain();
    for peer in selected {
        match peer.status {
            PeerStatus::Active | PeerStatus::Cordoned if queued.contains(&peer.id) => choice.skipped += 1,
            PeerStatus::Active | PeerStatus::Cordoned => choice.peers.push(peer.id.clone()),
            PeerStatus::Draining | PeerStatus::Drained => choice.skipped += 1,
        }
    }
    choice
}

/// Returns the steps of a multi-peer drain.
#[must_use]
pub fn steps(peers: usize, at_once: u32) -> Vec<Step> {
    let step = |name: String, phase| Step { name, phase };
    vec![
        step(format!("choose the peers: {peers}"), Phase::Done),
        step(format!("drain them, at most {at_once} at a time"), Phase::Active),
    ]
}

/// The peers of which a minimum must stay active: those of one service in a cluster, or else all others in it.
type Group<'a> = (&'a ClusterId, Option<&'a ServiceId>);

/// Returns the group in which a peer counts as active, if any. The record of a process that has died does not count.
fn active_in<'a>(mesh: &MeshState, peer: &'a Peer) -> Option<Group<'a>> {
    // Without the setting, a service may drain all its peers.
    let is_by_service = mesh.feature_level() >= SHARES_LEVEL && mesh.settings().peers_active_min > 0;
    let service = peer.service().filter(|_| is_by_service);
    let is_gone = service.is_some() && peer.health == Health::Dead;
    (peer.status == PeerStatus::Active && !is_gone).then_some((&peer.spec.cluster, service))
}

/// A cluster, or a service in it, that would be left with too few active peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The cluster.
    pub cluster: ClusterId,
    /// The service; none if the minimum is that of the cluster.
    pub service: Option<ServiceId>,
    /// Number of active peers that would remain.
    pub left: u64,
    /// Minimum number of active peers.
    pub needed: u64,
}

/// Returns the group that would have the fewest active peers left, among those that lose some. Peers queued in other
/// running drains count as gone. Returns `None` if no active peer is drained.
#[must_use]
pub fn fewest_active_left(mesh: &MeshState, draining: &BTreeSet<&PeerId>, needed: u64) -> Option<Shortage> {
    let losing = draining.iter().filter_map(|id| active_in(mesh, mesh.peer(id)?));
    let mut left: BTreeMap<Group<'_>, u64> = losing.map(|group| (group, 0)).collect();
    if left.is_empty() {
        return None;
    }
    let queued = mesh.peers_queued_for_drain();
    for peer in mesh.peers_after(None) {
        let stays = !draining.contains(&peer.id) && !queued.contains(&peer.id);
        if stays && let Some(count) = active_in(mesh, peer).and_then(|group| left.get_mut(&group)) {
            *count += 1;
        }
    }
    let ((cluster, service), left) = left.into_iter().min_by_key(|(_, left)| *left)?;
    Some(Shortage {
        cluster: cluster.clone(),
        service: service.cloned(),
        left,
        needed,
    })
}

/// Returns the selection of a multi-peer drain, or `None` for other operations.
#[must_use]
pub fn selection(operation: &Operation) -> Option<&Selection> {
    match &operation.kind {
        OperationKind::DrainPeer(_) | OperationKind::ShapeNamespace(_) | OperationKind::Failover { .. } => None,
        OperationKind::DrainPeers(selection) => Some(selection),
    }
}

/// One round of the controller: the peers' current states, and the drains to begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    /// The peers' states after this round, before the drains in `begin` are started.
    pub peers: Vec<SelectedPeer>,
    /// Indexes of the peers whose drain begins now.
    pub begin: Vec<usize>,
    /// The operation's detail after this round.
    pub waits_for: String,
}

impl Round {
    /// Returns true if the round would change nothing.
    #[must_use]
    pub fn is_idle(&self, operation: &Operation, selection: &Selection) -> bool {
        self.begin.is_empty()
            && self.peers == selection.peers
            && self.waits_for == operation.detail
            && !self.is_finished()
    }

    /// Returns true if every peer has reached a final state.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.begin.is_empty() && self.peers.iter().all(|selected| selected.state.is_settled())
    }
}

/// Computes the next round of a running operation.
#[must_use]
pub fn next_round(mesh: &MeshState, operation: &Operation, selection: &Selection) -> Round {
    let mut peers = selection.peers.clone();
    for selected in peers
        .iter_mut()
        .filter(|selected| selected.state == SelectedState::Draining)
    {
        selected.state = current_state(mesh, selected);
    }
    let draining = peers
        .iter()
        .filter(|selected| selected.state == SelectedState::Draining);
    let mut free = (selection.at_once as usize).saturating_sub(draining.count());
    let (running, limit) = fair_limit::operations_usage(mesh, fair_limit::first_drained(operation));
    let mut room = limit.saturating_sub(running);
    let mut begin = Vec::new();
    let mut blocker = None;
    let mut guard = ActivePeersGuard::new(mesh, operation.terms.forced);
    for (index, selected) in peers.iter_mut().enumerate() {
        if selected.state != SelectedState::Waiting {
            continue;
        }
        let Some(peer) = mesh.peer(&selected.peer) else {
            selected.state = SelectedState::Gone;
            continue;
        };
        if free == 0 {
            continue;
        }
        match peer.status {
            // Another request already drains this peer. Follow that drain, but do not own it.
            PeerStatus::Draining => {
                (selected.state, selected.operation) = (SelectedState::Draining, peer.operation.clone());
                free -= 1;
            }
            PeerStatus::Drained => {
                (selected.state, selected.operation) = (SelectedState::Drained, peer.operation.clone());
            }
            PeerStatus::Active | PeerStatus::Cordoned if room == 0 => {
                blocker = Some("too many operations run".to_owned());
            }
            PeerStatus::Active | PeerStatus::Cordoned => match guard.reserve(peer) {
                Ok(()) => {
                    begin.push(index);
                    (free, room) = (free - 1, room - 1);
                }
                Err(why) => blocker = Some(why),
            },
        }
    }
    let waits_for = describe_wait(&peers, &begin, blocker);
    Round {
        peers,
        begin,
        waits_for,
    }
}

/// Returns the current state of a peer whose drain has begun.
fn current_state(mesh: &MeshState, selected: &SelectedPeer) -> SelectedState {
    let Some(peer) = mesh.peer(&selected.peer) else {
        return SelectedState::Gone;
    };
    let ended = selected.operation.as_ref().and_then(|id| mesh.operation(id));
    match ended.map(|operation| operation.state) {
        Some(OperationState::Running) => SelectedState::Draining,
        Some(OperationState::Failed) => SelectedState::Failed,
        Some(OperationState::Cancelled) => SelectedState::Returned,
        // The drain succeeded and may have been undone since, or its record was pruned.
        Some(OperationState::Succeeded) | None => match peer.status {
            PeerStatus::Drained => SelectedState::Drained,
            PeerStatus::Draining => SelectedState::Draining,
            PeerStatus::Active | PeerStatus::Cordoned => SelectedState::Returned,
        },
    }
}

/// Enforces each group's minimum of active peers while drains begin.
struct ActivePeersGuard<'a> {
    mesh: &'a MeshState,
    needed: u64,
    taken: BTreeMap<Group<'a>, u64>,
}

impl<'a> ActivePeersGuard<'a> {
    fn new(mesh: &'a MeshState, forced: bool) -> Self {
        let needed = if forced { 0 } else { active_peers_min(mesh) };
        Self {
            mesh,
            needed,
            taken: BTreeMap::new(),
        }
    }

    fn reserve(&mut self, peer: &'a Peer) -> Result<(), String> {
        let Some(group @ (cluster, service)) = active_in(self.mesh, peer).filter(|_| self.needed > 0) else {
            return Ok(());
        };
        let taken = self.taken.entry(group).or_default();
        let enough = self.needed.saturating_add(*taken).saturating_add(1);
        let active = self.mesh.peers_after(None);
        let active = active.filter(|other| active_in(self.mesh, other) == Some(group));
        // Stop counting once there are enough.
        let active = active.take(usize::try_from(enough).unwrap_or(usize::MAX)).count() as u64;
        if active < enough {
            let needed = self.needed;
            let of = service
                .map(|service| format!(" of service {service}"))
                .unwrap_or_default();
            return Err(format!(
                "cluster {cluster} has to keep {needed} peers{of} active, and has no other"
            ));
        }
        *taken += 1;
        Ok(())
    }
}

/// Returns the number of active peers that a group must keep in a multi-peer drain. It is at least one.
#[must_use]
pub fn active_peers_min(mesh: &MeshState) -> u64 {
    mesh.settings().peers_active_min.max(1)
}

fn describe_wait(peers: &[SelectedPeer], begin: &[usize], blocker: Option<String>) -> String {
    let begun =
        |(index, selected): &(usize, &SelectedPeer)| begin.contains(index) || selected.state == SelectedState::Draining;
    let draining: Vec<&str> = peers
        .iter()
        .enumerate()
        .filter(begun)
        .map(|(_, one)| one.peer.as_str())
        .collect();
    let mut text = match draining.as_slice() {
        [] => String::new(),
        some => format!("drains {}", format_names(some)),
    };
    if let Some(why) = blocker {
        let separator = if text.is_empty() { "" } else { "; " };
        text.push_str(&format!("{separator}the next one waits: {why}"));
    }
    text
}

/// Formats the first few names, and the number of others.
#[must_use]
pub fn format_names(all: &[&str]) -> String {
    format_truncated(all.get(..NAMED_MAX).unwrap_or(all), all.len())
}

/// Formats `named`, and the number of others out of `total`.
pub(super) fn format_truncated(named: &[&str], total: usize) -> String {
    let shown = named.join(", ");
    match total.saturating_sub(named.len()) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
