//! One leader's observations, without IO. The caller supplies heartbeats and time, and proposes the writes.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
};

use super::{
    LEVEL,
    judge::Judge,
    merge::{ENDED_KEPT_MS, TOLERANCE_MS, kept_around, merge},
    outage::{GAP_MS, NOTABLE_MS, Outage, State},
    pass::{Input, Live},
    paused::{paused_owners, wants_lease},
    reported::{Entries, Reader, evidence_of, lacks},
    resumption::Resumption,
    tracks::{Evidence, Sighting, Tracks, is_relapse, remember},
    traffic::Meters,
    unwatched::Unwatched,
};
use crate::{
    MeshState, NamespaceId, ObserveServing, Revision, Stamp,
    record::{Cause, Health, Namespace, Observation, Observations, Ownership, PastOutage, ShardId},
};

/// No ordinary election takes longer.
const ELECTION_MS: u64 = 3_000;
/// The time for which a namespace counts as recovering after a notable outage.
const RECOVERY_MS: u64 = NOTABLE_MS + GAP_MS;
/// Only the shards of a peer whose view is older than this are compared with that view.
const VIEW_LAG_MS: u64 = 4_000;
/// The shortest time between two writes of a namespace's record.
const WRITE_GAP_MS: u64 = 2_000;
/// The time between its writes after a burst of [`WRITE_BURST`].
const FLAPPING_GAP_MS: u64 = 8_000;
const WRITE_BURST: u64 = 8;
/// Maximum number of writes per pass.
const WRITES_MAX: usize = 16;

/// The leader's memory of one namespace, beside its observations.
#[derive(Debug, Default)]
struct Memory {
    /// The revision that created the namespace.
    created: Revision,
    tracks: Tracks,
    /// The repeated failures of the last pass. They are results, so the next pass does not judge by them.
    relapses: Vec<Observation>,
    /// The mesh time until which it counts as recovering.
    recovered_ms: u64,
    /// The mesh time before which its record is not written again.
    next_write_ms: u64,
    /// The mesh time at which its writes would have ended at the slow pace.
    paced_ms: u64,
}

/// Derives observations while one node leads.
#[derive(Debug, Default)]
pub struct Observer {
    live: Live,
    namespaces: BTreeMap<NamespaceId, Memory>,
    meters: Meters,
    resumption: Resumption,
    unwatched: Option<Unwatched>,
    /// The mesh time of the first pass.
    began_ms: u64,
    last: Option<Stamp>,
    /// The mesh time and the revision of each recent pass.
    revisions: VecDeque<(u64, Revision)>,
    /// The wall clock after its last jump. Earlier times in records are from another clock.
    jumped_ms: u64,
}

impl Observer {
    /// Runs one pass. It reads every namespace and heartbeat, but only the shards that may have an outage.
    /// The first pass after a time without a leader reads all shards.
    pub fn observe(&mut self, input: &Input<'_>) -> Live {
        let Input { mesh, now, .. } = *input;
        self.follow_time(input);
        self.follow_namespaces(mesh, now);
        let aged = self.aged_revision(input);
        let resumption = mem::take(&mut self.resumption);
        let mut reader = Reader::new(input, &resumption);
        let has_unheard = reader.read_unheard();
        reader.read_longer_leases();
        self.live.obstructed.clear();
        // Both are in order of id.
        let mut peers = mesh.peers_after(None).peekable();
        for (id, heartbeat) in input.reports {
            while peers.next_if(|peer| peer.id < *id).is_some() {}
            let Some(peer) = peers.next_if(|peer| peer.id == *id) else {
                continue;
            };
            self.meters.read(peer, heartbeat, self.began_ms, now.mesh_time_ms);
            reader.read(peer, heartbeat, self.unwatched.as_ref());
            if peer.health == Health::Alive && lacks(heartbeat, aged) {
                reader.read_lag(peer, heartbeat);
            }
            if !heartbeat.report.obstacles.is_empty() {
                self.live.obstructed.insert(id.clone(), Arc::clone(heartbeat));
            }
        }
        self.live.traffic = self.meters.sum(mesh, self.began_ms, now.mesh_time_ms);
        let mut entries = reader.finish(&self.meters);
        self.unwatched
            .take_if(|one| now.wall_ms.abs_diff(one.until_ms) >= ENDED_KEPT_MS);
        (self.live.at_ms, self.live.has_unheard) = (now.wall_ms, false);
        self.live.lease_ms = mesh.settings().presence_lease_ms;
        if let Some(unwatched) = &mut self.unwatched {
            self.live.has_unheard = has_unheard || unwatched.misses_owner(input, resumption.at_ms);
            for (id, doubt) in unwatched.doubts(input, resumption.at_ms) {
                entries.entry(id).or_default().push(doubt);
            }
        }
        self.update_entries(input, &resumption, entries);
        let sightings = self.sight(input, reader.failed_starts);
        self.resumption = resumption;
        self.resumption.unheard.take_if(|_| !has_unheard);
        self.update_tracks(input, sightings);
        self.update_recovering(mesh, now);
        self.live.clone()
    }

    /// Returns the writes that are due after a pass. One that fails is returned again later.
    pub fn writes(&mut self, mesh: &MeshState, now: Stamp) -> Vec<ObserveServing> {
        if mesh.feature_level() < LEVEL || mesh.is_frozen() {
            return Vec::new();
        }
        let now_ms = now.mesh_time_ms;
        let mut ready = Vec::from_iter(
            self.namespaces
                .iter_mut()
                .filter(|(_, memory)| memory.next_write_ms <= now_ms),
        );
        ready.sort_by_key(|(_, memory)| memory.next_write_ms);
        let writes = ready.into_iter().filter_map(|(id, memory)| {
            let stored = mesh.observations(id).map(|stored| &**stored);
            let observed = Arc::new(self.live.observed.get(id)?.to_store(stored, now.wall_ms)?);
            memory.paced_ms = memory.paced_ms.max(now_ms) + FLAPPING_GAP_MS;
            memory.next_write_ms =
                (now_ms + WRITE_GAP_MS).max(memory.paced_ms.saturating_sub(WRITE_BURST * FLAPPING_GAP_MS));
            Some(ObserveServing {
                observed,
                created: memory.created,
            })
        });
        writes.take(WRITES_MAX).collect()
    }

    /// Makes the writes due again, after the leader could not commit. It may not last until their next turn.
    pub fn retry_writes(&mut self) {
        for memory in self.namespaces.values_mut() {
            (memory.next_write_ms, memory.paced_ms) = (0, 0);
        }
    }

    /// Returns true if the next pass ends a time without observations. Only that one reads [`Input::unsettled_ms`].
    #[must_use]
    pub fn resumes_after(&self, leaderless_ms: u64) -> bool {
        self.last.is_none() || leaderless_ms > 0
    }

    fn follow_time(&mut self, input: &Input<'_>) {
        let resumes = self.resumes_after(input.leaderless_ms);
        let (now, last) = (input.now, self.last.replace(input.now));
        if resumes {
            let lost_ms = now.wall_ms.saturating_sub(input.leaderless_ms);
            let silent = input.mesh.peers_after(None).filter_map(|peer| match peer.health {
                _ if peer.meta.changed_wall_ms > lost_ms => None,
                Health::Suspect | Health::Dead => Some((peer.id.clone(), (peer.health, peer.meta.changed_wall_ms))),
                Health::Unknown | Health::Alive => None,
            });
            let is_long = input.expired_ms() > 0 || input.was_absent || input.leaderless_ms > ELECTION_MS;
            let watched = self.revisions.back().map(|(_, revision)| *revision);
            let unwatched = self.unwatched.insert(Unwatched::new(input, is_long, watched));
            self.resumption = Resumption {
                at_ms: now.mesh_time_ms.saturating_sub(input.leaderless_ms.min(TOLERANCE_MS)),
                unheard: is_long.then(|| expiry(input)).or(self.resumption.unheard.take()),
                since_ms: unwatched.since_ms,
                until_ms: now.wall_ms + TOLERANCE_MS,
                silent: silent.collect(),
            };
        }
        let Some(last) = last else {
            self.began_ms = now.mesh_time_ms;
            return;
        };
        let elapsed_ms = now.mesh_time_ms.saturating_sub(last.mesh_time_ms);
        let expected_ms = last.wall_ms + elapsed_ms;
        // Mesh time may slew by a tenth.
        if now.wall_ms.abs_diff(expected_ms) > TOLERANCE_MS + elapsed_ms / 8 {
            self.jumped_ms = now.wall_ms;
            let tracks = self
                .namespaces
                .values_mut()
                .flat_map(|memory| memory.tracks.times_mut());
            let entries = self
                .live
                .observed
                .values_mut()
                .flat_map(|observed| &mut observed.entries);
            let entries = entries.flat_map(|entry| entry.until_ms.iter_mut().chain([&mut entry.since_ms]));
            for time_ms in tracks.chain(entries).chain([&mut self.resumption.until_ms]) {
                *time_ms = time_ms.saturating_add(now.wall_ms).saturating_sub(expected_ms);
            }
        }
    }

    /// Returns the revision that every peer's last heartbeat should have seen.
    fn aged_revision(&mut self, input: &Input<'_>) -> Revision {
        let now_ms = input.now.mesh_time_ms;
        self.revisions.push_back((now_ms, input.mesh.position().revision));
        while self
            .revisions
            .get(1)
            .is_some_and(|(at_ms, _)| at_ms + VIEW_LAG_MS <= now_ms)
        {
            self.revisions.pop_front();
        }
        self.revisions[0].1
    }

    /// Forgets deleted namespaces, and continues from the stored records of the others.
    fn follow_namespaces(&mut self, mesh: &MeshState, now: Stamp) {
        let created = |id: &NamespaceId| mesh.namespace(id).map(|one| one.meta.created.revision);
        self.namespaces.retain(|id, memory| created(id) == Some(memory.created));
        self.live.observed.retain(|id, _| self.namespaces.contains_key(id));
        for namespace in mesh.namespaces_after(None) {
            let id = &namespace.id;
            let alive_ms = |hash| {
                let shard = mesh.shard_at(namespace, hash)?;
                let owner = mesh.peer(shard.owner.as_ref()?)?;
                (owner.health == Health::Alive).then_some(owner.meta.changed_wall_ms.max(shard.meta.changed_wall_ms))
            };
            self.namespaces.entry(id.clone()).or_insert_with(|| {
                let inherited = mesh.observations(id).map(|stored| stored.inherited_at(mesh.position()));
                self.live.observed.extend(inherited.map(|one| (id.clone(), one)));
                let stored = self.live.observed.get(id);
                Memory {
                    created: namespace.meta.created.revision,
                    tracks: stored
                        .map(|stored| Tracks::inherit(stored, alive_ms, now.wall_ms))
                        .unwrap_or_default(),
                    recovered_ms: stored
                        .filter(|stored| stored.has_notable_within(RECOVERY_MS, now.wall_ms))
                        .map_or(0, |_| now.mesh_time_ms + RECOVERY_MS),
                    ..Memory::default()
                }
            });
        }
    }

    fn update_entries(&mut self, input: &Input<'_>, resumption: &Resumption, mut reported: Entries) {
        let Input { mesh, now, .. } = *input;
        let is_new_leader = now.mesh_time_ms < self.began_ms + mesh.settings().presence_suspect_after_ms;
        let lost_ms = self.unwatched.as_ref().map_or(now.wall_ms, |one| one.lost_ms);
        let has_resumed = self.unwatched.as_ref().is_some_and(|one| one.until_ms == now.wall_ms);
        let end_ms = |entry: &Observation| {
            let heartbeat = entry
                .owner
                .as_ref()
                .map(|owner| input.reports.get(owner).map(Arc::as_ref));
            // No later report dates the end of a silence, or of a doubt about shards that the owner had not seen.
            let outlasts = entry.cause == Cause::OwnerSilent || (entry.cause == Cause::Starting && !entry.is_certain);
            // Any other has ended at an unknown time while no leader watched.
            let is_outdated = heartbeat.map_or(has_resumed && entry.cause == Cause::LeasesPaused, |one| {
                // A heartbeat that has arrived before the first pass does not date it either.
                resumption.is_outdated(one.filter(|_| !has_resumed)) && entry.since_ms < lost_ms && !outlasts
            });
            if is_outdated {
                // A short-lived leader may have seen it begin.
                return Some(lost_ms.max(entry.since_ms));
            }
            // Its reporter may not have found this leader yet.
            let is_awaited =
                matches!(heartbeat, Some(None)) || matches!(entry.cause, Cause::OwnerUnreachable | Cause::RolledBack);
            (!(is_new_leader && is_awaited)).then_some(now.wall_ms)
        };
        for (namespace, memory) in mesh.namespaces_after(None).zip(self.namespaces.values_mut()) {
            let (id, before) = (&namespace.id, self.live.observed.get(&namespace.id));
            let mut current = reported.remove(id).unwrap_or_default();
            current.extend(own_entries(input, namespace, before));
            if before.is_none() && current.is_empty() {
                continue;
            }
            let observed = self
                .live
                .observed
                .entry(id.clone())
                .or_insert_with(|| Observations::new(id.clone()));
            let others;
            (memory.relapses, others) = mem::take(&mut observed.entries).into_iter().partition(is_relapse);
            observed.entries = merge(others, current, end_ms, kept_around(lost_ms, now.wall_ms));
            observed.starts.clear();
            // No pass saw these while they lasted.
            for entry in &observed.entries {
                if let Observation {
                    cause: cause @ Cause::ControlPlaneDown,
                    since_ms,
                    until_ms: Some(until_ms),
                    ..
                } = *entry
                {
                    remember(
                        &mut observed.last_outage,
                        PastOutage {
                            cause,
                            since_ms,
                            until_ms,
                        },
                    );
                }
            }
        }
    }

    /// Returns the outages that need a memory. Those of unowned, unconfirmed and stopped shards follow from records.
    fn sight(
        &self,
        input: &Input<'_>,
        mut failed_starts: BTreeMap<&ShardId, String>,
    ) -> BTreeMap<NamespaceId, Vec<Sighting>> {
        let Input { mesh, now, .. } = *input;
        let mut judge = Judge::new(mesh, Some(&self.live), now.wall_ms);
        let mut shards = judge.candidates(|peer| match peer.service() {
            Some(service) => !(peer.is_stopped() && mesh.is_service_stopped(service.as_str())),
            None => peer.health != Health::Unknown,
        });
        shards.retain(|shard| !failed_starts.contains_key(&shard.id));
        shards.extend(failed_starts.keys().filter_map(|id| mesh.shard(id)));
        let mut sightings = BTreeMap::<_, Vec<_>>::new();
        for shard in shards {
            let mut outage = judge.outage(shard);
            if let Some(note) = failed_starts.remove(&shard.id)
                && outage.as_ref().is_none_or(|outage| outage.cause > Cause::StartFailed)
            {
                let since_ms = outage.map_or(now.wall_ms, |outage| outage.since_ms);
                outage = Some(Outage {
                    state: State::Unserved,
                    cause: Cause::StartFailed,
                    since_ms,
                    peer: None,
                    note,
                });
            }
            let outage = outage.filter(|outage| outage.state != State::Stopped && outage.cause != Cause::NoHeartbeats);
            let Some((mut outage, range)) = outage.zip(mesh.range_of(shard)) else {
                continue;
            };
            if mesh.is_braked(&shard.id, now.mesh_time_ms) {
                outage.cause = Cause::CrashLoop;
            }
            outage.since_ms = judge.unbroken_since_ms(shard, &outage).max(self.jumped_ms);
            let sighting = Sighting {
                range,
                epoch: shard.epoch,
                may_be_older: self
                    .unwatched
                    .as_ref()
                    .is_some_and(|one| one.may_hide_start(&shard.id.namespace, outage.since_ms)),
                outage,
            };
            sightings.entry(shard.id.namespace.clone()).or_default().push(sighting);
        }
        sightings
    }

    /// Keeps a warning until any outage that has followed is old enough for its own.
    fn update_recovering(&mut self, mesh: &MeshState, now: Stamp) {
        self.live.recovering.clear();
        let mut judge = Judge::new(mesh, None, now.wall_ms);
        for (id, memory) in &mut self.namespaces {
            let starts = self.live.observed.get(id).into_iter().flat_map(|one| &one.starts);
            let since_ms = starts.map(|start| start.since_ms).min();
            let may_be_older = |at_ms| self.unwatched.as_ref().is_some_and(|one| one.may_hide_start(id, at_ms));
            // The wait for a first owner has no track.
            let waiting = mesh.unowned_in(id).find_map(|id| judge.outage(mesh.shard(id)?));
            if since_ms.is_some_and(|since_ms| now.wall_ms >= since_ms + NOTABLE_MS)
                || waiting.is_some_and(|one| mesh.uses_heartbeats() && one.is_notable(mesh.settings(), now.wall_ms))
                || memory.tracks.unserved_since_ms().is_some_and(may_be_older)
                || self
                    .unwatched
                    .as_ref()
                    .is_some_and(|one| one.has_lost_owner(mesh, id, now.wall_ms))
            {
                memory.recovered_ms = now.mesh_time_ms + RECOVERY_MS;
            }
            if now.mesh_time_ms < memory.recovered_ms || since_ms.is_some_and(may_be_older) {
                self.live.recovering.insert(id.clone());
            }
        }
    }

    fn update_tracks(&mut self, input: &Input<'_>, mut sightings: BTreeMap<NamespaceId, Vec<Sighting>>) {
        let (mesh, now_ms) = (input.mesh, input.now.wall_ms);
        let resumed = self.unwatched.as_ref().filter(|one| one.until_ms == now_ms);
        let watched_ms = resumed.map_or(now_ms, |one| one.lost_ms);
        for (namespace, (id, memory)) in mesh.namespaces_after(None).zip(&mut self.namespaces) {
            let sightings = sightings.remove(id).unwrap_or_default();
            if sightings.is_empty() && memory.tracks.is_empty() && memory.relapses.is_empty() {
                continue;
            }
            let evidence = |hash, since_ms| {
                let shard = mesh.shard_at(namespace, hash);
                shard.map_or(Evidence::Heartbeat, |shard| {
                    evidence_of(input, &self.meters, shard, since_ms)
                })
            };
            let observed = self
                .live
                .observed
                .entry(id.clone())
                .or_insert_with(|| Observations::new(id.clone()));
            let relapses = memory.tracks.advance(sightings, observed, evidence, now_ms);
            observed.entries.extend(merge(
                mem::take(&mut memory.relapses),
                relapses,
                |entry| Some(watched_ms.max(entry.since_ms)),
                kept_around(watched_ms, now_ms),
            ));
            observed.entries.sort();
        }
    }
}

/// Returns the expiry of all leases during a time without a leader. A lost history may have granted longer ones.
fn expiry(input: &Input<'_>) -> Observation {
    let expired_ms = input.expired_ms();
    let lost_ms = input.now.wall_ms.saturating_sub(input.leaderless_ms);
    Observation {
        is_certain: expired_ms > 0 && !input.was_paused_since(lost_ms),
        ..Observation::new(Cause::ControlPlaneDown, input.now.wall_ms.saturating_sub(expired_ms))
    }
}

/// Returns the observations of a namespace that the leader makes itself.
fn own_entries(input: &Input<'_>, namespace: &Namespace, before: Option<&Observations>) -> Vec<Observation> {
    let (mesh, now_ms, service) = (input.mesh, input.now.wall_ms, namespace.service_name());
    let lasting = |owner: Option<_>, cause, is_certain, since_ms| {
        let mut known = before.into_iter().flat_map(|before| before.of_owner(owner));
        let known = known.find(|entry| {
            entry.keys.is_empty() && (entry.cause, entry.is_certain, entry.until_ms) == (cause, is_certain, None)
        });
        Observation {
            owner: owner.cloned(),
            is_certain,
            ..Observation::new(cause, known.map_or(since_ms, |entry| entry.since_ms))
        }
    };
    let has_peers = || mesh.uses_heartbeats() && mesh.peers_allowed_in(namespace).any(wants_lease);
    let mut entries = Vec::from_iter(
        mesh.stopped_wall_ms(service)
            .map(|at_ms| lasting(None, Cause::ServiceStopped, true, at_ms)),
    );
    if input.ahead.blocks(&service.parse().ok()) {
        entries.push(lasting(None, Cause::RolledBack, true, now_ms));
    }
    if input.is_paused && has_peers() {
        for (owner, is_certain) in paused_owners(input, namespace) {
            entries.push(lasting(owner, Cause::LeasesPaused, is_certain, now_ms));
        }
    }
    // This covers peers that report no obstacles.
    if input.expired_ms() > 0 && namespace.ownership == Ownership::Exclusive && has_peers() {
        entries.push(Observation {
            until_ms: Some(now_ms),
            ..expiry(input)
        });
    }
    entries
}
