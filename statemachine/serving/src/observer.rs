//! One leader's observations, without IO. The caller supplies heartbeats and time, and proposes the writes.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
};

use statemachine::{
    Command, MeshState, NamespaceId, ObserveServing, Revision, Stamp, is_planted,
    record::{Cause, Health, Observation, Observations, PastOutage},
};

use crate::{
    entries::Entries,
    key_processes, leases,
    merge::{ENDED_KEPT_MS, TOLERANCE_MS, merge},
    outage::NOTABLE_MS,
    pass::{Input, Interruption, Live},
    period::Period,
    reported::{FailedStarts, Reader, read_failed_starts},
    sightings::{evidence_of, sight},
    silence::{self, is_confirmed, is_fresh, lacks},
    stored::{WritePace, to_store},
    stranded::Stranded,
    tracks::{Sighting, Tracks, is_relapse, remember},
    traffic::Meters,
};

/// Only the shards of a peer whose map is older than this are compared with that map.
const MAP_LAG_MS: u64 = 4_000;
/// Maximum number of namespaces that one pass writes.
const WRITES_MAX: usize = 16;

/// The leader's memory of one namespace, beside its observations.
#[derive(Debug, Default)]
struct Memory {
    /// The revision that created the namespace.
    created: Revision,
    tracks: Tracks,
    /// The repeated failures of the last pass. They are results, so the next pass does not judge by them.
    relapses: Vec<Observation>,
    stranded: Stranded,
    pace: WritePace,
}

/// The contents of one pass's heartbeats.
#[derive(Default)]
struct HeartbeatReading<'a> {
    entries: Entries,
    failed_starts: FailedStarts<'a>,
    has_unconfirmed_owner: bool,
}

/// Derives observations while one node leads.
#[derive(Debug, Default)]
pub struct Observer {
    live: Live,
    namespaces: BTreeMap<NamespaceId, Memory>,
    meters: Meters,
    /// The latest unwatched period; none before the first pass.
    period: Option<Period>,
    /// The mesh time of the first pass.
    began_ms: u64,
    last: Option<Stamp>,
    /// The mesh time and the revision of each recent pass.
    revisions: VecDeque<(u64, Revision)>,
}

impl Observer {
    /// Returns true until the first pass, which has to name its [`Interruption`].
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.period.is_none()
    }

    /// Runs one pass. It reads every namespace and heartbeat, but only the shards that may have an outage.
    pub fn observe(&mut self, input: &Input<'_>) -> Live {
        let now = input.now;
        self.follow_clock(now);
        self.live.at_ms = now.wall_ms;
        let mut period = self.follow_interruption(input);
        self.follow_namespaces(input.mesh, &period);

        // An ended observation is kept until it has been written. An earlier leader may have failed to write any end
        // within the unwatched period, however long ago that began.
        let mut kept_from_ms = now.wall_ms.saturating_sub(ENDED_KEPT_MS);
        if now.mesh_time_ms < period.resumed.mesh_time_ms + ENDED_KEPT_MS {
            kept_from_ms = kept_from_ms.min(period.times.since_ms);
        }

        let heard = self.read_peers(input, &period);
        self.update_entries(input, heard.entries, kept_from_ms);
        let sightings = sight(input, &self.live, heard.failed_starts);
        self.update_tracks(input, &period, sightings, kept_from_ms);

        period.advance(now, heard.has_unconfirmed_owner, self.has_recent_outage(now.wall_ms));

        self.live.watch = period.watch();
        self.period = Some(period);
        self.live.clone()
    }

    /// Returns the writes that are due after a pass. One that fails is returned again later.
    pub fn writes(&mut self, mesh: &MeshState, now: Stamp) -> Vec<Command> {
        let Some(period) = &self.period else {
            return Vec::new();
        };
        if mesh.is_frozen() {
            return Vec::new();
        }

        let mut writes = Vec::from_iter(period.write(mesh).map(Command::from));
        // Owners will repeat the troubles that last. Waiting for them saves two writes for each namespace.
        if period.excuses_silence(mesh, now) {
            return writes;
        }

        let mut due = Vec::from_iter(self.namespaces.iter_mut());
        due.retain(|(_, memory)| memory.pace.due_ms() <= now.mesh_time_ms);
        due.sort_by_key(|(_, memory)| memory.pace.due_ms());
        let changed = due.into_iter().filter_map(|(id, memory)| {
            let stored = mesh.observations(id).map(|stored| &**stored);
            let observed = Arc::new(to_store(self.live.observed.get(id)?, stored, now.wall_ms)?);
            memory.pace.count_write(now.mesh_time_ms);
            let created = memory.created;
            Some(Command::from(ObserveServing { observed, created }))
        });
        writes.extend(changed.take(WRITES_MAX));
        writes
    }

    /// Makes the writes due again, after the leader could not commit. It may not last until their next turn.
    pub fn retry_writes(&mut self) {
        for memory in self.namespaces.values_mut() {
            memory.pace = WritePace::default();
        }
    }

    /// Returns true if an outage lasts, or has just ended. A late report may continue one that no pass has seen.
    fn has_recent_outage(&self, now_ms: u64) -> bool {
        let entries = self.live.observed.values().flat_map(|observed| &observed.entries);
        let mut ends = entries.filter_map(|entry| entry.until_ms);
        self.namespaces.values().any(|memory| !memory.tracks.is_empty())
            || ends.any(|until_ms| now_ms < until_ms + NOTABLE_MS)
    }

    /// Moves all remembered times if the wall clock has jumped, so that no age changes.
    fn follow_clock(&mut self, now: Stamp) {
        let Some(last) = self.last.replace(now) else {
            self.began_ms = now.mesh_time_ms;
            return;
        };
        let elapsed_ms = now.mesh_time_ms.saturating_sub(last.mesh_time_ms);
        let expected_ms = last.wall_ms + elapsed_ms;
        // Mesh time may slew by a tenth.
        if now.wall_ms.abs_diff(expected_ms) <= TOLERANCE_MS + elapsed_ms / 8 {
            return;
        }

        self.live.jumped_ms = now.wall_ms;
        let shift = |time_ms: &mut u64| *time_ms = time_ms.saturating_add(now.wall_ms).saturating_sub(expected_ms);
        for memory in self.namespaces.values_mut() {
            memory.tracks.shift(shift);
            memory.stranded.shift(shift);
        }
        for entry in self.live.observed.values_mut().flat_map(|one| &mut one.entries) {
            shift(&mut entry.since_ms);
            entry.until_ms.iter_mut().for_each(shift);
        }
        if let Some(period) = &mut self.period {
            shift(&mut period.resumed.wall_ms);
        }
    }

    /// Returns the latest unwatched period. After an interruption that is a new one, and all running observations end.
    fn follow_interruption(&mut self, input: &Input<'_>) -> Period {
        let previous = match (self.period.take(), input.interruption) {
            (Some(period), None) => return period,
            (previous, _) => previous,
        };
        let interruption = input.interruption.unwrap_or(Interruption {
            lost_ms: input.now.wall_ms,
            was_absent: false,
            leases_ended_ms: None,
        });

        for observed in self.live.observed.values_mut() {
            end_running(observed, interruption.lost_ms);
        }
        for memory in self.namespaces.values_mut() {
            memory.tracks.interrupt(interruption.lost_ms);
        }
        Period::open(input, interruption, previous.as_ref())
    }

    /// Forgets deleted namespaces, and continues from the stored records of the others.
    fn follow_namespaces(&mut self, mesh: &MeshState, period: &Period) {
        let created = |id: &NamespaceId| mesh.namespace(id).map(|one| one.meta.created.revision);
        self.namespaces.retain(|id, memory| created(id) == Some(memory.created));
        self.live.observed.retain(|id, _| self.namespaces.contains_key(id));

        for namespace in mesh.namespaces_after(None) {
            if self.namespaces.contains_key(&namespace.id) {
                continue;
            }
            let mut memory = Memory {
                created: namespace.meta.created.revision,
                ..Memory::default()
            };
            if let Some(stored) = mesh.observations(&namespace.id) {
                // A short-lived leader may have written the record during the period.
                let lost_ms = period.times.lost_ms.max(stored.meta.changed_wall_ms);
                // The outages of another timeline may have ended in a lost history.
                if stored.meta.changed.timeline == mesh.position().timeline {
                    memory.tracks = Tracks::inherit(stored, lost_ms);
                }
                let mut inherited = Observations::clone(stored);
                end_running(&mut inherited, lost_ms);
                self.live.observed.insert(namespace.id.clone(), inherited);
            }
            self.namespaces.insert(namespace.id.clone(), memory);
        }
    }

    /// Reads the heartbeats, and notes the owners that lack one.
    fn read_peers<'a>(&mut self, input: &Input<'a>, period: &Period) -> HeartbeatReading<'a> {
        let Input { mesh, now, .. } = *input;
        let expected_revision = self.expected_revision(input);
        let mut heard = HeartbeatReading::default();
        let mut reader = Reader::new(*input, period);
        self.live.obstructed.clear();
        self.live.key_processes.clear();

        // Both are in order of id.
        let mut reports = input.reports.iter().peekable();
        for peer in mesh.peers_after(None) {
            while reports.next_if(|(id, _)| **id < peer.id).is_some() {}
            let heartbeat = reports.next_if(|(id, _)| **id == peer.id).map(|(_, state)| state);

            let is_alive = peer.health == Health::Alive;
            if is_alive && !is_confirmed(input, heartbeat.map(Arc::as_ref)) && mesh.owned_count(&peer.id) > 0 {
                heard.has_unconfirmed_owner = true;
                if !period.excuses_silence(mesh, now) {
                    let heard_ms = heartbeat.map_or(period.resumed.mesh_time_ms, |state| state.last_ms);
                    silence::read_silence(input, peer, input.wall_ms_of(heard_ms), &mut heard.entries);
                }
            }

            let Some(heartbeat) = heartbeat else { continue };
            self.meters.read(peer, heartbeat, self.began_ms, now.mesh_time_ms);
            if !heartbeat.report.obstacles.is_empty() {
                self.live.obstructed.insert(peer.id.clone(), Arc::clone(heartbeat));
            }
            if (is_alive || peer.health == Health::Suspect) && is_fresh(input, heartbeat) {
                reader.read(peer, heartbeat, &mut heard.entries);
                read_failed_starts(input, peer, heartbeat, &mut heard.failed_starts);
                let heard_ms = input.wall_ms_of(heartbeat.last_ms);
                key_processes::read(peer, heartbeat, heard_ms, &mut self.live.key_processes);
            }
            if is_alive && lacks(input, heartbeat, expected_revision) {
                let resumed_ms = input.wall_ms_of(period.resumed.mesh_time_ms);
                silence::read_lag(input, peer, heartbeat, resumed_ms, &mut heard.entries);
            }
        }

        self.live.traffic = self.meters.sum(mesh, self.began_ms, now.mesh_time_ms);
        reader.complaints.conclude(input, &self.meters, &mut heard.entries);
        heard
    }

    /// Returns the revision that every peer's last heartbeat should have seen.
    fn expected_revision(&mut self, input: &Input<'_>) -> Revision {
        let now_ms = input.now.mesh_time_ms;
        self.revisions.push_back((now_ms, input.mesh.position().revision));
        while let Some((at_ms, _)) = self.revisions.get(1)
            && at_ms + MAP_LAG_MS <= now_ms
        {
            self.revisions.pop_front();
        }
        self.revisions[0].1
    }

    /// Continues the observations that this pass has made again, and ends all others.
    fn update_entries(&mut self, input: &Input<'_>, mut entries: Entries, kept_from_ms: u64) {
        leases::read_expired(input, &mut entries);
        for (namespace, memory) in input.mesh.namespaces_after(None).zip(self.namespaces.values_mut()) {
            leases::read_namespace(input, namespace, &mut entries);
            memory.stranded.read(input, namespace, &mut entries);
            let current = entries.take(&namespace.id);
            if current.is_empty() && !self.live.observed.contains_key(&namespace.id) {
                continue;
            }

            let observed = self.live.observations_mut(&namespace.id);
            let (relapses, others) = mem::take(&mut observed.entries).into_iter().partition(is_relapse);
            memory.relapses = relapses;
            observed.entries = merge(others, current, kept_from_ms, input.now.wall_ms);
            observed.starts.clear();
            remember_control_plane_outages(observed);
        }
    }

    fn update_tracks(
        &mut self,
        input: &Input<'_>,
        period: &Period,
        mut sightings: BTreeMap<NamespaceId, Vec<Sighting>>,
        kept_from_ms: u64,
    ) {
        let now_ms = input.now.wall_ms;
        for (namespace, memory) in input.mesh.namespaces_after(None).zip(self.namespaces.values_mut()) {
            let sightings = sightings.remove(&namespace.id).unwrap_or_default();
            if sightings.is_empty() && memory.tracks.is_empty() && memory.relapses.is_empty() {
                continue;
            }

            // This leader saw nothing before it resumed, so only a later time without trouble is evidence.
            let evidence = |hash, served_ms: u64| {
                let shard = input.mesh.shard_at(namespace, hash);
                evidence_of(input, &self.meters, shard, served_ms.max(period.resumed.wall_ms))
            };
            let observed = self.live.observations_mut(&namespace.id);
            let relapses = memory.tracks.advance(&sightings, observed, evidence, now_ms);
            let earlier = mem::take(&mut memory.relapses);
            observed.entries.extend(merge(earlier, relapses, kept_from_ms, now_ms));
            observed.entries.sort();
        }
    }
}

/// Ends the running observations at the loss of a leader. Their owners report again what lasts.
fn end_running(observed: &mut Observations, lost_ms: u64) {
    if is_planted("outlasting-proof") {
        return;
    }
    for entry in &mut observed.entries {
        entry.until_ms.get_or_insert(lost_ms.max(entry.since_ms));
    }
    observed.entries.sort();
}

/// No pass sees an outage of the control plane while it lasts, so it has no track.
fn remember_control_plane_outages(observed: &mut Observations) {
    for entry in &observed.entries {
        if let (Cause::ControlPlaneDown, true, Some(until_ms)) = (entry.cause, entry.is_certain, entry.until_ms) {
            let past = PastOutage {
                cause: entry.cause,
                since_ms: entry.since_ms,
                until_ms,
            };
            remember(&mut observed.last_outage, past);
        }
    }
}
