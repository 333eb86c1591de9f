//! The order of histories, and epochs that no two clusters can both pick.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Epoch;

/// The number of slots. An epoch's remainder by this number names the cluster that picked it.
const SLOTS: u64 = 1024;
/// The first slot of restored clusters, which pick their own. Lower slots are assigned by the active cluster.
pub(crate) const FIRST_RESTORED_SLOT: u16 = 512;

/// The period in which one cluster is active. The history with the higher term wins.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Term {
    /// The mesh's fencing epoch.
    pub epoch: Epoch,
    /// The number of planned hand-overs within the epoch.
    pub turn: u32,
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}, turn {}", self.epoch, self.turn)
    }
}

/// Returns an epoch higher than `above` that only the cluster with this slot can pick.
#[must_use]
pub fn next_epoch(above: Epoch, slot: u16) -> Epoch {
    Epoch((above.0 / SLOTS + 1).saturating_mul(SLOTS).saturating_add(slot.into()))
}

impl Epoch {
    /// Returns the slot of the cluster that may pick this epoch.
    pub(crate) fn slot(self) -> u16 {
        (self.0 % SLOTS) as u16
    }
}
