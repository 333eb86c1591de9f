//! Applies [`Facts`] to a state: to one shard, or to all that may have an outage.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    facts::Facts,
    outage::{NOTABLE_MS, Outage, State},
    pass::{Live, PASS_AGE_MAX_MS},
};
use statemachine::{
    MeshState, NamespaceId, PeerId,
    record::{Cause, HashRange, Health, Namespace, Observations, Peer, Shard, ShardStatus},
};

/// Decides about the shards of one state at one time.
#[derive(Debug)]
pub struct Judge<'a> {
    mesh: &'a MeshState,
    live: Option<&'a Live>,
    now_ms: u64,
    /// The results of [`running_since_ms`], which reads all peers of a service.
    running: BTreeMap<&'a NamespaceId, Option<u64>>,
}

impl<'a> Judge<'a> {
    /// Uses the leader's `live` observations if there are any, and otherwise the replicated ones.
    ///
    /// Time stops soon after the leader's last pass, because only the next one can tell if the clock has jumped.
    #[must_use]
    pub fn new(mesh: &'a MeshState, live: Option<&'a Live>, now_ms: u64) -> Self {
        let now_ms = live.map_or(now_ms, |live| now_ms.min(live.at_ms.saturating_add(PASS_AGE_MAX_MS)));
        let running = BTreeMap::new();
        Self {
            mesh,
            live,
            now_ms,
            running,
        }
    }

    /// Returns the observations of a namespace.
    #[must_use]
    pub fn observations(&self, id: &NamespaceId) -> Option<&'a Observations> {
        match self.live {
            Some(live) => live.observed.get(id),
            None => self.mesh.observations(id).map(|stored| &**stored),
        }
    }

    fn facts<'s>(&self, shard: &'s Shard) -> Option<Facts<'s>>
    where
        'a: 's,
    {
        let mesh = self.mesh;
        let namespace = mesh.namespace(&shard.id.namespace)?;
        let owner = shard.owner.as_ref().and_then(|owner| mesh.peer(owner));
        let mut facts = Facts::new(
            shard,
            namespace,
            owner,
            mesh.settings(),
            self.observations(&namespace.id),
        );
        facts.uses_heartbeats = mesh.uses_heartbeats();
        // The owner may have got the shard after its own trouble began, and the records may be from another clock.
        facts.earliest_ms = self.owned_ms(shard).max(self.live.map_or(0, |live| live.jumped_ms));
        Some(facts)
    }

    /// Returns the latest time at which a shard may have changed its owner, or 0 while it moves.
    fn owned_ms(&self, shard: &Shard) -> u64 {
        match shard.moving {
            None => shard.meta.changed_wall_ms.min(self.now_ms),
            Some(_) => 0,
        }
    }

    /// Returns true if a shard has no outage. Unlike the outage's start, that needs no other peer's record.
    #[must_use]
    pub fn is_served(&self, shard: &Shard) -> bool {
        self.facts(shard)
            .is_none_or(|facts| facts.outage(self.now_ms).is_none())
    }

    /// Returns a shard's outage, or `None` if it is served.
    pub fn outage(&mut self, shard: &Shard) -> Option<Outage> {
        let (mesh, mut facts) = (self.mesh, self.facts(shard)?);
        if facts.owner.is_none_or(Peer::is_stopped) {
            let namespace = mesh.namespace(&shard.id.namespace)?;
            facts.running_since_ms = *self
                .running
                .entry(&namespace.id)
                .or_insert_with(|| running_since_ms(mesh, namespace));
        }
        facts.outage(self.now_ms)
    }

    /// Returns each owned, enabled shard that may have an outage. Of the owners that are not alive, it reads those that
    /// are `wanted`.
    pub(crate) fn candidates(&self, wanted: impl Fn(&Peer) -> bool) -> Vec<&'a Shard> {
        let mesh = self.mesh;
        let peers = mesh
            .uses_heartbeats()
            .then(|| mesh.peers_after(None))
            .into_iter()
            .flatten();
        let absent = peers.filter(|peer| peer.health != Health::Alive && wanted(peer));
        let mut owners: BTreeSet<&PeerId> = absent.map(|peer| &peer.id).collect();
        let mut whole = BTreeSet::new();
        for observed in mesh.namespaces_after(None).filter_map(|one| self.observations(&one.id)) {
            if observed
                .starts
                .iter()
                .any(|start| self.now_ms >= start.since_ms + NOTABLE_MS)
            {
                whole.insert(&observed.namespace);
            }
            let entries = observed.entries.iter();
            for entry in entries.filter(|entry| entry.until_ms.is_none() && entry.cause != Cause::ServiceStopped) {
                match &entry.owner {
                    Some(owner) => owners.insert(owner),
                    None => whole.insert(&observed.namespace),
                };
            }
        }
        let owned = owners.iter().flat_map(|owner| mesh.owned_after(owner, None));
        let is_other = |shard: &&Shard| shard.owner.as_ref().is_some_and(|owner| !owners.contains(owner));
        let single = owned.map(|shard| &**shard).chain(mesh.moving_shards().filter(is_other));
        single
            .filter(|shard| !whole.contains(&shard.id.namespace))
            .chain(whole.iter().flat_map(|id| mesh.shards_of(id)).map(|shard| &**shard))
            .filter(|shard| shard.owner.is_some() && shard.status != ShardStatus::Disabled)
            .collect()
    }

    /// Sums up all outages. It reads no shard of a healthy owner in a healthy namespace.
    pub fn survey(&mut self) -> Survey {
        let (mesh, at_ms) = (self.mesh, self.now_ms);
        let unowned = mesh.unowned_shards().filter_map(|id| mesh.shard(id));
        let disabled = mesh.disabled_shards().filter(|shard| shard.owner.is_some());
        let mut namespaces = BTreeMap::<_, Coverage>::new();
        for shard in self.candidates(|_| true).into_iter().chain(unowned).chain(disabled) {
            let Some(outage) = self.outage(shard) else { continue };
            namespaces.entry(shard.id.namespace.clone()).or_default().add(Group {
                shard: shard.id.index,
                shards: 1,
                notable: outage.is_notable(mesh.settings(), at_ms).into(),
                overdue: outage.is_overdue(mesh.settings(), at_ms).into(),
                width: mesh.range_of(shard).map_or(0, HashRange::width),
                outage,
            });
        }
        for coverage in namespaces.values_mut() {
            coverage.groups.sort_by_key(|group| group.outage.since_ms);
        }
        Survey { at_ms, namespaces }
    }
}

/// Returns the time from which a namespace has had a peer that may own its shards, or `None` if it has none.
fn running_since_ms(mesh: &MeshState, namespace: &Namespace) -> Option<u64> {
    let service = namespace.service_name();
    if mesh.joined_count(service) > 0 {
        return mesh.running_since_wall_ms(service);
    }
    // The records do not tell when a registered peer began to run.
    mesh.peers_allowed_in(namespace).next().map(|_| 0)
}

/// All outages at one time.
#[derive(Debug, Default, Clone)]
pub struct Survey {
    /// The time.
    pub at_ms: u64,
    /// The namespaces with a shard that is not known to be served.
    pub namespaces: BTreeMap<NamespaceId, Coverage>,
}

/// The outages of one namespace.
#[derive(Debug, Default, Clone)]
pub struct Coverage {
    /// One for each state and cause, longest first.
    pub groups: Vec<Group>,
}

/// The shards of a namespace that have one state and cause.
#[derive(Debug, Clone)]
pub struct Group {
    /// The longest outage.
    pub outage: Outage,
    /// The number of the shard that has it.
    pub shard: u32,
    /// The number of shards.
    pub shards: u64,
    /// The number of those for which [`Outage::is_notable`] holds.
    pub notable: u64,
    /// The number of those for which [`Outage::is_overdue`] holds.
    pub overdue: u64,
    /// The number of their key hashes.
    pub width: u128,
}

impl Coverage {
    fn add(&mut self, new: Group) {
        let kind = |group: &Group| (group.outage.state, group.outage.cause);
        let Some(group) = self.groups.iter_mut().find(|group| kind(group) == kind(&new)) else {
            return self.groups.push(new);
        };
        group.shards += new.shards;
        group.notable += new.notable;
        group.overdue += new.overdue;
        group.width += new.width;
        if new.outage.since_ms < group.outage.since_ms {
            (group.outage, group.shard) = (new.outage, new.shard);
        }
    }

    /// Returns the number of hashes outside the groups that pass a test.
    fn width_without(&self, test: impl Fn(&Outage) -> bool) -> u128 {
        let groups = self.groups.iter().filter(|group| test(&group.outage));
        HashRange::ALL
            .width()
            .saturating_sub(groups.map(|group| group.width).sum())
    }

    /// Returns the share of keys without an outage that `counts`, in millionths. It omits disabled shards.
    #[must_use]
    pub fn served_ppm(&self, counts: impl Fn(&Outage) -> bool) -> u32 {
        let enabled = self.width_without(|outage| outage.cause == Cause::Disabled);
        let share = (self.width_without(counts) * 1_000_000).checked_div(enabled);
        share.and_then(|share| u32::try_from(share).ok()).unwrap_or(1_000_000)
    }

    /// Returns true if all keys are unserved on purpose.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.width_without(|outage| outage.state == State::Stopped) == 0
    }
}
