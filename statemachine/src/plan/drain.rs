//! Plans the drain of a peer, and describes its progress.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    drain_peers,
    shards::{has_eligible_target, may_keep_shards},
};
use crate::{
    MeshState, NamespaceId, PeerId, Record,
    record::{
        Move, MoveStep, Operation, OperationKind, OperationState, Peer, Phase, Shard, ShardId, ShardStatus, Step,
    },
};

/// Maximum number of a peer's shards that are inspected for blockers. Later shards are inspected as earlier ones move
/// away.
const INSPECTED_MAX: usize = 1_000;
/// Maximum number of namespaces that are checked for an eligible target.
const NAMESPACES_MAX: usize = 4;

/// The plan of a drain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The steps, in order. The command that starts the drain performs the first.
    pub steps: Vec<Step>,
    /// Number of shards that must move.
    pub moves: u32,
}

/// Plans the drain of a peer in the current state.
#[must_use]
pub fn plan(mesh: &MeshState, peer: &Peer) -> Plan {
    let step = |name: &str, phase| Step {
        name: name.to_owned(),
        phase,
    };
    Plan {
        steps: vec![
            step("keep new work away", Phase::Done),
            step("move its shards to other peers", Phase::Active),
            step("confirm that it owns nothing", Phase::Pending),
        ],
        moves: u32::try_from(mesh.owned_count(&peer.id)).unwrap_or(u32::MAX),
    }
}

/// Describes in one line what a drain waits for during `step`.
#[must_use]
pub fn describe_wait(mesh: &MeshState, peer: &Peer, step: usize, forced: bool) -> String {
    ShardView::new(mesh).describe_wait(peer, step, forced)
}

/// Returns the drain with its progress updated. Returns `None` if its record is up to date, or if it waits for no
/// shards.
#[must_use]
pub fn progress_update(mesh: &MeshState, before: &Operation) -> Option<Operation> {
    let view = ShardView::new(mesh);
    let OperationKind::DrainPeer(peer) = &before.kind else {
        return None;
    };
    let waits = !before.terms.forced && mesh.involved_shard_count(peer) > 0;
    waits.then(|| view.updated_drain(before)).flatten()
}

/// Returns the updated drains of peers that gain or lose shards through `puts`.
#[must_use]
pub fn progress(mesh: &MeshState, puts: &[Record]) -> Vec<Operation> {
    let mut view = ShardView::new(mesh);
    for put in puts {
        if let Record::Shard(after) = put {
            view.put(after);
        }
    }
    let touched = view.changed_roles.iter().filter(|(_, (before, after))| before != after);
    let drains: Vec<&Operation> = touched
        .filter_map(|(peer, _)| mesh.operation(mesh.peer(peer)?.operation.as_ref()?))
        .collect();
    // Every node runs this for every entry, so all drains share one inspection budget.
    view.inspected_max = INSPECTED_MAX / drains.len().max(1);
    drains
        .into_iter()
        .filter_map(|drain| view.updated_drain(drain))
        .collect()
}

/// Describes the shards and replicas that a peer still holds when its drain ends early.
#[must_use]
pub fn describe_remaining(mesh: &MeshState, peer: &PeerId) -> String {
    ShardView::new(mesh).role_counts(peer).describe()
}

/// Counts the peers' paused and disabled shards, which block a drain, and describes the first few.
#[must_use]
pub fn held_shards<'a>(mesh: &MeshState, peers: impl IntoIterator<Item = &'a PeerId>) -> (u64, String) {
    let mut causes = Causes::default();
    if is_anything_held(mesh) {
        let owned = peers.into_iter().flat_map(|peer| mesh.owned_by(peer));
        owned
            .filter_map(|id| mesh.shard(id))
            .for_each(|shard| causes.add_held(shard));
    }
    (causes.total as u64, causes.text())
}

/// Returns true if any shard of the mesh is paused or disabled.
fn is_anything_held(mesh: &MeshState) -> bool {
    mesh.shard_count_by_status(ShardStatus::Paused) > 0 || mesh.shard_count_by_status(ShardStatus::Disabled) > 0
}

/// A peer's role for a shard.
#[derive(Debug, Clone, Copy)]
enum ShardRole {
    Owned,
    Copy,
    Reader,
    Incoming,
}

/// A peer's number of shards in each role.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct RoleCounts {
    owned: u64,
    copies: u64,
    reads: u64,
    incoming: u64,
}

impl RoleCounts {
    /// Returns the peers involved in a shard, with their roles.
    fn roles_in(shard: &Shard) -> impl Iterator<Item = (&PeerId, ShardRole)> {
        let target = shard.moving.as_ref().map(|moving| &moving.to);
        let owner = shard.owner.iter().map(|peer| (peer, ShardRole::Owned));
        let copies = shard.replicas.iter().map(|peer| (peer, ShardRole::Copy));
        let readers = shard.readers.iter().map(|peer| (peer, ShardRole::Reader));
        owner
            .chain(copies)
            .chain(readers)
            .chain(target.map(|peer| (peer, ShardRole::Incoming)))
    }

    fn add(&mut self, role: ShardRole) {
        let count = match role {
            ShardRole::Owned => &mut self.owned,
            ShardRole::Copy => &mut self.copies,
            ShardRole::Reader => &mut self.reads,
            ShardRole::Incoming => &mut self.incoming,
        };
        *count += 1;
    }

    /// Describes the counts of owned shards and replicas.
    fn describe(self) -> String {
        match (self.owned, self.copies) {
            (0, copies) if copies > 0 => pluralize(copies, "copy"),
            (owned, 0) => pluralize(owned, "shard"),
            (owned, copies) => format!("{} and {}", pluralize(owned, "shard"), pluralize(copies, "copy")),
        }
    }
}

/// A view of the mesh's shards with uncommitted changes applied.
struct ShardView<'a> {
    mesh: &'a MeshState,
    puts: BTreeMap<&'a ShardId, &'a Shard>,
    /// For each peer, its role counts in the changed shards, before and after the change.
    changed_roles: BTreeMap<&'a PeerId, (RoleCounts, RoleCounts)>,
    /// Peers that get no shards, because they are queued for a drain.
    leaving: BTreeSet<&'a PeerId>,
    /// Maximum number of a peer's shards that are inspected for blockers.
    inspected_max: usize,
}

impl<'a> ShardView<'a> {
    fn new(mesh: &'a MeshState) -> Self {
        Self {
            mesh,
            puts: BTreeMap::new(),
            changed_roles: BTreeMap::new(),
            leaving: mesh.peers_queued_for_drain(),
            inspected_max: INSPECTED_MAX,
        }
    }

    fn put(&mut self, after: &'a Shard) {
        self.puts.insert(&after.id, after);
        let before = self.mesh.shard(&after.id);
        for (peer, role) in before.into_iter().flat_map(RoleCounts::roles_in) {
            self.changed_roles.entry(peer).or_default().0.add(role);
        }
        for (peer, role) in RoleCounts::roles_in(after) {
            self.changed_roles.entry(peer).or_default().1.add(role);
        }
    }

    fn shard(&self, id: &ShardId) -> Option<&'a Shard> {
        self.puts.get(id).copied().or_else(|| self.mesh.shard(id))
    }

    fn role_counts(&self, peer: &PeerId) -> RoleCounts {
        let (before, after) = self.changed_roles.get(peer).copied().unwrap_or_default();
        let count = |all: u64, before, after| all.saturating_add(after).saturating_sub(before);
        RoleCounts {
            owned: count(self.mesh.owned_count(peer), before.owned, after.owned),
            copies: count(self.mesh.replica_count(peer), before.copies, after.copies),
            reads: count(self.mesh.read_count(peer), before.reads, after.reads),
            incoming: count(self.mesh.incoming_count(peer), before.incoming, after.incoming),
        }
    }

    /// Returns a running drain with its progress updated, or `None` if its record is up to date.
    fn updated_drain(&self, before: &Operation) -> Option<Operation> {
        let OperationKind::DrainPeer(peer) = &before.kind else {
            return None;
        };
        let step = before
            .active_step()
            .filter(|_| before.state == OperationState::Running)?;
        let peer = self.mesh.peer(peer)?;
        let done = u64::from(before.total).saturating_sub(self.role_counts(&peer.id).owned);
        let after = Operation {
            done: u32::try_from(done).unwrap_or(u32::MAX),
            detail: self.describe_wait(peer, step, before.terms.forced),
            ..before.clone()
        };
        (after != *before).then_some(after)
    }

    fn describe_wait(&self, peer: &Peer, step: usize, forced: bool) -> String {
        let counts = self.role_counts(&peer.id);
        let (summary, causes) = match counts {
            RoleCounts {
                owned: 0, copies: 0, ..
            } if forced => {
                return "owns nothing; forced, so it waits for nobody".to_owned();
            }
            counts if forced => return format!("forced: leaves {} behind", counts.describe()),
            RoleCounts {
                owned: 0,
                copies: 0,
                reads: reads @ 1..,
                ..
            } => return format!("owns nothing; is still a reader of {}", pluralize(reads, "shard")),
            RoleCounts {
                owned: 0,
                copies: 0,
                incoming: 0,
                ..
            } if step <= 1 => {
                return "owns nothing; gives data planes time to notice that it takes no new work".to_owned();
            }
            RoleCounts {
                owned: 0,
                copies: 0,
                incoming: 0,
                ..
            } => return "owns nothing; sees that it stays so".to_owned(),
            RoleCounts {
                owned: 0,
                copies: 0,
                incoming,
                ..
            } => {
                let summary = format!(
                    "owns nothing; waits until {} to it are given up",
                    pluralize(incoming, "move")
                );
                (summary, Causes::default())
            }
            RoleCounts { owned: 0, copies, .. } => {
                let summary = format!(
                    "owns nothing; waits for {} to be placed elsewhere",
                    pluralize(copies, "copy")
                );
                (summary, self.replica_blockers(peer))
            }
            RoleCounts { owned, .. } => {
                let summary = format!("waits for {} to move", pluralize(owned, "shard"));
                (summary, self.shard_blockers(peer))
            }
        };
        match causes.total {
            0 => summary,
            _ => format!("{summary}: {}", causes.text()),
        }
    }

    /// Lists why shards are still on their owner: they are paused or disabled, have no eligible target, or are moving.
    fn shard_blockers(&self, peer: &Peer) -> Causes {
        let mut causes = Causes::default();
        let is_owned = |shard: &&Shard| shard.owner.as_ref() == Some(&peer.id);
        if is_anything_held(self.mesh) {
            let owned = self.mesh.owned_by(&peer.id).take(self.inspected_max);
            let owned = owned.filter_map(|id| self.shard(id)).filter(is_owned);
            owned.for_each(|shard| causes.add_held(shard));
        }
        // Skip from one namespace to the next, because each may have tens of thousands of shards.
        let next = |last: Option<&'a Shard>| {
            let last = last.map(|shard| ShardId {
                namespace: shard.id.namespace.clone(),
                index: u32::MAX,
            });
            let next = self.mesh.owned_after(&peer.id, last.as_ref()).next();
            next.map(|shard| &**shard)
        };
        let first_of_each = std::iter::successors(next(None), |last| next(Some(last)));
        self.add_stranded(&mut causes, peer, first_of_each.map(|shard| &shard.id));
        let moving = self.mesh.moving_shards().filter_map(|shard| self.shard(&shard.id));
        for shard in moving.filter(is_owned) {
            let Some(Move { to, step, .. }) = &shard.moving else {
                continue;
            };
            causes.add(|| match step {
                MoveStep::Preparing => format!("{to} has not said that it is ready for {}", shard.id),
                MoveStep::Stopping => format!("{} has not said that it stopped {}", peer.id, shard.id),
            });
        }
        causes
    }

    /// Lists why replicas are still on the peer: their shard is moving, or has no eligible owner itself.
    fn replica_blockers(&self, peer: &Peer) -> Causes {
        let mut causes = Causes::default();
        let mut stranded = Vec::new();
        for id in self.mesh.replicas_on(&peer.id).take(self.inspected_max) {
            let Some(shard) = self.shard(id).filter(|shard| shard.replicas.contains(&peer.id)) else {
                continue;
            };
            let stays = shard
                .owner
                .as_ref()
                .is_some_and(|owner| may_keep_shards(self.mesh, owner));
            match shard.status {
                ShardStatus::Moving => causes.add(|| format!("{id} is on its way to another owner")),
                ShardStatus::Active if !stays => stranded.push(id),
                ShardStatus::Active | ShardStatus::Paused | ShardStatus::Disabled => {}
            }
        }
        self.add_stranded(&mut causes, peer, stranded.into_iter());
        causes
    }

    /// Adds a cause for each namespace of these shards in which no other peer currently accepts shards.
    fn add_stranded(&self, causes: &mut Causes, peer: &Peer, shards: impl Iterator<Item = &'a ShardId>) {
        let mut namespaces: Vec<&NamespaceId> = Vec::new();
        for id in shards {
            if namespaces.last() != Some(&&id.namespace) {
                if namespaces.len() >= NAMESPACES_MAX {
                    break;
                }
                namespaces.push(&id.namespace);
            }
        }
        for id in namespaces {
            if !has_eligible_target(self.mesh, id, &peer.id, &self.leaving) {
                causes.add(|| format!("nobody can take shards of {id}"));
            }
        }
    }
}

/// The causes of a wait: descriptions of the first few, and the total count.
#[derive(Debug, Default)]
struct Causes {
    named: Vec<String>,
    total: usize,
}

impl Causes {
    fn add(&mut self, cause: impl FnOnce() -> String) {
        if self.named.len() < drain_peers::NAMED_MAX {
            self.named.push(cause());
        }
        self.total += 1;
    }

    fn add_held(&mut self, shard: &Shard) {
        match shard.status {
            ShardStatus::Paused | ShardStatus::Disabled => {
                self.add(|| format!("{} is {}", shard.id, shard.status.as_str()));
            }
            ShardStatus::Active | ShardStatus::Moving => {}
        }
    }

    fn text(&self) -> String {
        let named: Vec<&str> = self.named.iter().map(String::as_str).collect();
        drain_peers::format_truncated(&named, self.total)
    }
}

/// Formats a count with its noun: `1 shard`, `2 shards`, `2 copies`.
fn pluralize(count: u64, noun: &str) -> String {
    match (count, noun.strip_suffix('y')) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{count} {stem}ies"),
        (_, None) => format!("{count} {noun}s"),
    }
}
