//! The observations that one pass collects.

use std::collections::BTreeMap;

use statemachine::{
    MeshState, NamespaceId, PeerId,
    presence::FAILURE_CHARS_MAX,
    record::{Namespace, Observation},
};

/// The observations of one pass, by namespace.
#[derive(Debug, Default)]
pub(crate) struct Entries(BTreeMap<NamespaceId, Vec<Observation>>);

impl Entries {
    pub fn add(&mut self, namespace: &Namespace, entry: Observation) {
        self.0.entry(namespace.id.clone()).or_default().push(entry);
    }

    /// Adds an observation about all shards of one owner.
    pub fn add_for_owner(&mut self, mesh: &MeshState, owner: &PeerId, entry: &Observation) {
        for namespace in mesh.owned_namespaces(owner) {
            self.add(namespace, of_owner(owner, entry.clone()));
        }
    }

    pub fn take(&mut self, id: &NamespaceId) -> Vec<Observation> {
        self.0.remove(id).unwrap_or_default()
    }
}

/// Limits an observation to the time in which this peer owns the keys.
pub(crate) fn of_owner(owner: &PeerId, entry: Observation) -> Observation {
    Observation {
        owner: Some(owner.clone()),
        ..entry
    }
}

/// Marks an observation as one under which the keys may still be served.
pub(crate) fn uncertain(entry: Observation) -> Observation {
    Observation {
        is_certain: false,
        ..entry
    }
}

/// Returns a peer's words with its name, within the limit of a note.
pub(crate) fn quote(peer: &PeerId, words: &str) -> String {
    let note = format!("{peer} reports: {words}");
    note.chars().take(FAILURE_CHARS_MAX).collect()
}
