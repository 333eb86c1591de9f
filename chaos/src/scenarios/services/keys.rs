//! The keys by which a run is judged. Unlike a shard's number, a key outlasts splits and merges.

use std::{fmt, sync::Arc};

use proto::v1::CreateNamespaceRequest;
use statemachine::{MeshState, record::Shard};
use statemachine_rules::hash::{key_hash, shard_of};

/// The number of keys of an elastic namespace: two for each of its first shards.
const ELASTIC_KEYS: u32 = 32;

/// A key of one namespace. Keys are ordered by namespace and hash.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub namespace: Arc<str>,
    pub hash: u64,
    pub text: Arc<str>,
    pub service: Arc<str>,
    pub is_elastic: bool,
}

impl Key {
    /// Returns keys that are spread evenly over the hashes, in order. A fixed namespace gets one for each shard.
    pub fn spread_over(namespace: &CreateNamespaceRequest) -> Vec<Self> {
        let is_elastic = namespace.shards == 0;
        let count = if is_elastic { ELASTIC_KEYS } else { namespace.shards };
        let (id, service): (Arc<str>, Arc<str>) = (namespace.id.as_str().into(), namespace.service.as_str().into());
        let key = |part| {
            let mut texts = (0..u32::MAX).map(|number| format!("key-{number}"));
            let text = texts.find(|text| shard_of(text.as_bytes(), count) == part)?;
            Some(Self {
                namespace: Arc::clone(&id),
                hash: key_hash(text.as_bytes()),
                text: text.into(),
                service: Arc::clone(&service),
                is_elastic,
            })
        };
        (0..count).filter_map(key).collect()
    }

    /// Returns true if a shard, which may no longer exist, has the key.
    pub fn is_in(&self, shard: &Shard, mesh: &MeshState) -> bool {
        *self.namespace == *shard.id.namespace.as_str()
            && mesh.range_of(shard).is_some_and(|range| range.contains(self.hash))
    }

    /// Returns the shard that has the key now.
    pub fn shard_in<'a>(&self, mesh: &'a MeshState) -> Option<&'a Shard> {
        mesh.shard_at(mesh.namespace(&self.namespace.parse().ok()?)?, self.hash)
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.text)
    }
}
