//! Finds silent peers that later joiners have replaced. Their silence is no sign of a network failure.

use std::collections::BTreeSet;

use crate::{
    MeshState, PeerId,
    record::{Health, Peer},
};

#[derive(Default)]
struct Service<'a> {
    /// The mesh times at which its live peers joined.
    joins_ms: Vec<u64>,
    /// The mesh times at which its peers were declared dead.
    deaths_ms: Vec<u64>,
    /// Its suspect peers, each with the earliest join that can replace it.
    silent: Vec<(u64, &'a Peer)>,
}

/// Returns the replaced peers. Each live peer replaces at most one of its service that fell silent before it joined.
pub(super) fn replaced_peers(mesh: &MeshState) -> BTreeSet<&PeerId> {
    // Records hold the time of the verdict, and not that of the last heartbeat. A second covers the leader's delay.
    let until_suspect_ms = mesh.settings().presence_suspect_after_ms + 1_000;
    let services = mesh.services_with_suspects();
    services
        .flat_map(|peers| Service::of(peers, until_suspect_ms).find_replaced())
        .collect()
}

impl<'a> Service<'a> {
    fn of(peers: impl Iterator<Item = &'a Peer>, until_suspect_ms: u64) -> Self {
        let mut service = Self::default();
        for peer in peers {
            let Some(joined) = peer.joined.as_deref().filter(|joined| !joined.has_left()) else {
                continue;
            };
            match peer.health {
                Health::Alive => service.joins_ms.push(joined.at.mesh_time_ms),
                Health::Suspect => service
                    .silent
                    .push((peer.health_since_ms.saturating_sub(until_suspect_ms), peer)),
                Health::Dead => service.deaths_ms.push(peer.health_since_ms),
                Health::Unknown => {}
            }
        }
        service
    }

    fn find_replaced(mut self) -> Vec<&'a PeerId> {
        self.joins_ms.sort_unstable();
        self.deaths_ms.sort_unstable();
        self.silent.sort_by_key(|(since_ms, _)| *since_ms);
        let mut silent = self.silent.into_iter().peekable();
        let mut deaths_ms = self.deaths_ms.into_iter();
        let mut replaced = Vec::new();
        for join_ms in self.joins_ms {
            // A joiner that is followed by a death has already replaced that peer. Otherwise one joiner would replace
            // every peer in turn.
            if silent.peek().is_some_and(|(since_ms, _)| *since_ms <= join_ms)
                && !deaths_ms.any(|death_ms| death_ms > join_ms)
            {
                replaced.extend(silent.next().map(|(_, peer)| &peer.id));
            }
        }
        replaced
    }
}
