//! The record of mesh-wide properties.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Meta;
use crate::{Epoch, MeshId, Revision, Timeline};

/// The singleton record of mesh-wide properties.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mesh {
    /// The mesh's name; also the audience of its tokens.
    pub id: MeshId,
    /// All timelines, from the first to the current one.
    pub timelines: Vec<Timeline>,
    /// The oldest revision whose history is kept.
    pub floor: Revision,
    /// The feature level that every node must support.
    pub feature_level: u32,
    /// The record's version and timestamps.
    pub meta: Meta,
    /// None until the first forwarding key is requested. Since feature level 6.
    #[serde(skip)]
    pub secret: Option<MeshSecret>,
}

/// Random bytes, from which the forwarding keys of all namespaces derive.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshSecret(pub [u8; 32]);

impl fmt::Debug for MeshSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MeshSecret(..)")
    }
}

impl Mesh {
    /// Returns the current timeline.
    #[must_use]
    pub fn timeline(&self) -> Option<&Timeline> {
        self.timelines.last()
    }

    /// Returns the mesh's current fencing epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.timeline().map_or(Epoch(0), |timeline| timeline.epoch)
    }
}
