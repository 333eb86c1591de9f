//! The keys that have changed their owner during a pause of leases.
//!
//! No shard starts during the pause, and each owner may have the keys for less time than is worth a report. But the lost
//! history may have made the same move, and then the new owner still serves them. So they are uncertain until the pause
//! ends, under any owner.

use statemachine::record::{Cause, HashRange, Namespace, Observation};

use crate::{
    entries::{Entries, uncertain},
    leases::is_paused,
    merge::join_ranges,
    pass::Input,
};

/// The time between two searches. Each reads the namespace's shards, and can add one entry to its record.
const SEARCH_GAP_MS: u64 = 2_000;

/// A shard that has had one owner since the leader first saw the pause.
#[derive(Debug)]
struct Unmoved {
    index: u32,
    epoch: u64,
    range: HashRange,
}

/// The leader's memory of one namespace during a pause.
#[derive(Debug, Default)]
pub(crate) struct Stranded {
    /// The mesh time of the last search; none outside a pause.
    searched_ms: Option<u64>,
    unmoved: Vec<Unmoved>,
    /// One entry for each search that found keys.
    found: Vec<Observation>,
}

impl Stranded {
    /// Adds the observations of the keys that have moved so far.
    pub fn read(&mut self, input: &Input<'_>, namespace: &Namespace, entries: &mut Entries) {
        if !is_paused(input, namespace) {
            *self = Self::default();
            return;
        }

        match self.searched_ms {
            None => self.begin(input, namespace),
            Some(searched_ms) if input.now.mesh_time_ms >= searched_ms + SEARCH_GAP_MS => self.search(input, namespace),
            Some(_) => {}
        }
        for entry in &self.found {
            entries.add(namespace, entry.clone());
        }
    }

    /// Moves all times, so that they follow a jump of the clock.
    pub fn shift(&mut self, shift: impl Fn(&mut u64)) {
        for entry in &mut self.found {
            shift(&mut entry.since_ms);
        }
    }

    fn begin(&mut self, input: &Input<'_>, namespace: &Namespace) {
        let mesh = input.mesh;
        let unmoved = mesh.shards_of(&namespace.id).filter_map(|shard| {
            Some(Unmoved {
                index: shard.id.index,
                epoch: shard.epoch,
                range: mesh.range_of(shard)?,
            })
        });
        self.unmoved = unmoved.collect();
        self.searched_ms = Some(input.now.mesh_time_ms);
    }

    fn search(&mut self, input: &Input<'_>, namespace: &Namespace) {
        let moved = self.unmoved.extract_if(.., |before| {
            let shard = input.mesh.numbered(&namespace.id, before.index);
            shard.is_none_or(|shard| shard.epoch != before.epoch)
        });
        let mut keys = Vec::from_iter(moved.map(|before| (before.range.first, before.range.last)));
        join_ranges(&mut keys);

        if !keys.is_empty() {
            self.found.push(uncertain(Observation {
                keys,
                ..Observation::new(Cause::LeasesPaused, input.now.wall_ms)
            }));
        }
        self.searched_ms = Some(input.now.mesh_time_ms);
    }
}
