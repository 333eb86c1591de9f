//! The shard map's cache file, from which the next process starts.
//!
//! The layout is `MKSHARDS`, the format version, the payload's length, its SHA-256, and the payload. An invalid file is
//! rejected.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::Path,
    sync::Arc,
};

use api_input::file::ReplaceOptions;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use prost::Message as _;
use proto::v1;

use super::{
    Cell, HashRange, Located, Reader,
    table::{ShardCount, View},
};

const MAGIC: &[u8; 8] = b"MKSHARDS";
/// The version of the file. A test compares it with the table of formats in the state machine.
pub(super) const VERSION: u32 = 1;
/// The version of a file that has elastic shards.
const VERSION_ELASTIC: u32 = 2;
const HEADER_BYTES: usize = 8 + 4 + 8 + 32;
/// Maximum size of the file. It is more than 200,000 shards need, so a larger file is not a shard map.
const BYTES_MAX: u64 = 256 << 20;

/// The payload of the file.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Saved {
    /// The mesh's id.
    #[prost(string, tag = "1")]
    pub(super) mesh: String,
    /// The map's namespace; empty for all namespaces.
    #[prost(string, tag = "2")]
    pub(super) namespace: String,
    /// The watch's resume token.
    #[prost(string, tag = "3")]
    pub(super) token: String,
    #[prost(uint64, tag = "4")]
    pub(super) revision: u64,
    #[prost(uint64, tag = "5")]
    pub(super) epoch: u64,
    /// The time at which a node last confirmed that the map is complete, in ms since the Unix epoch.
    #[prost(uint64, tag = "6")]
    pub(super) heard_ms: u64,
    #[prost(message, repeated, tag = "7")]
    pub(super) counts: Vec<SavedCount>,
    #[prost(message, repeated, tag = "8")]
    shards: Vec<SavedShard>,
    /// Owners and readers by id. Files of release 0.1.0 lack this field.
    #[prost(btree_map = "string, message", tag = "9")]
    owners: BTreeMap<String, SavedOwner>,
}

/// The fields of `v1::Shard` that a map needs, under their tags. Names are `Bytes`, so decoding them does not allocate.
#[derive(Clone, PartialEq, prost::Message)]
struct SavedShard {
    #[prost(bytes = "bytes", tag = "1")]
    namespace: Bytes,
    #[prost(uint32, tag = "2")]
    shard: u32,
    #[prost(bytes = "bytes", tag = "3")]
    owner: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    replicas: Vec<Bytes>,
    #[prost(enumeration = "v1::shard::Status", tag = "5")]
    status: i32,
    #[prost(message, optional, tag = "6")]
    token: Option<v1::FencingToken>,
    #[prost(uint64, tag = "13")]
    created_revision: u64,
    #[prost(uint64, tag = "14")]
    changed_revision: u64,
    /// The first and the last hash of an elastic shard. `v1::Shard` has them as text, under another tag.
    #[prost(fixed64, repeated, tag = "100")]
    range: Vec<u64>,
    #[prost(bytes = "bytes", repeated, tag = "21")]
    readers: Vec<Bytes>,
}

/// The data that all shards of one peer share.
#[derive(Clone, PartialEq, prost::Message)]
struct SavedOwner {
    #[prost(string, repeated, tag = "1")]
    endpoints: Vec<String>,
}

/// A namespace's shard count.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct SavedCount {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(uint32, tag = "2")]
    pub(super) shards: u32,
    #[prost(uint64, tag = "3")]
    pub(super) created: u64,
}

impl Saved {
    /// Builds the payload from a view.
    pub(super) fn from_view(view: &View, mesh: &str, namespace: &str, token: &str, heard_ms: u64) -> Self {
        let count = |(namespace, count): (Arc<str>, ShardCount)| SavedCount {
            namespace: namespace.to_string(),
            shards: count.shards,
            created: count.created,
        };
        let bytes = |name: &Arc<str>| Bytes::copy_from_slice(name.as_bytes());
        let shards = view.entries().map(|entry @ Located { cell, .. }| SavedShard {
            namespace: bytes(&cell.namespace),
            shard: cell.shard,
            owner: cell.owner.as_ref().map(bytes).unwrap_or_default(),
            replicas: cell.replicas.iter().map(bytes).collect(),
            status: cell.status.into(),
            token: Some(view.token(cell).into()),
            created_revision: cell.created_revision,
            changed_revision: cell.changed_revision,
            range: entry.range.iter().flat_map(|range| [range.first, range.last]).collect(),
            readers: entry.readers().iter().map(|reader| bytes(&reader.id)).collect(),
        });
        let owners = view.endpoints().into_iter().map(|(id, endpoints)| {
            let endpoints = endpoints.to_vec();
            (id.to_owned(), SavedOwner { endpoints })
        });
        Self {
            mesh: mesh.to_owned(),
            namespace: namespace.to_owned(),
            token: token.to_owned(),
            revision: view.revision(),
            epoch: view.epoch(),
            heard_ms,
            counts: view.counts().into_iter().map(count).collect(),
            shards: shards.collect(),
            owners: owners.collect(),
        }
    }

    /// Restores the view.
    pub(super) fn to_view(&self) -> View {
        let mut view = View::restored(self.epoch, self.revision);
        let mut peers = HashMap::new();
        let mut peer = |id| peers.entry(id).or_insert_with(|| self.peer(id)).clone();
        for shards in self.shards.chunk_by(|one, next| one.namespace == next.namespace) {
            let namespace: Arc<str> = String::from_utf8_lossy(&shards[0].namespace).into();
            let entries = shards.iter().map(|shard| {
                let (owner, endpoints) = peer(&shard.owner);
                let cell = Cell {
                    namespace: Arc::clone(&namespace),
                    shard: shard.shard,
                    owner: (!owner.is_empty()).then_some(owner),
                    replicas: shard.replicas.iter().map(|id| peer(id).0).collect(),
                    status: shard.status(),
                    token: shard.token.into(),
                    created_revision: shard.created_revision,
                    changed_revision: shard.changed_revision,
                };
                let range = match shard.range[..] {
                    [first, last] if first <= last => Some(HashRange { first, last }),
                    _ => None,
                };
                let readers = shard.readers.iter().map(|id| {
                    let (id, endpoints) = peer(id);
                    Reader { id, endpoints }
                });
                Located::new(cell, endpoints, range, readers.collect())
            });
            view.restore(Arc::clone(&namespace), entries);
        }
        for SavedCount {
            namespace,
            shards,
            created,
        } in &self.counts
        {
            let (shards, created) = (*shards, *created);
            view.set_count(namespace, ShardCount { shards, created });
        }
        view
    }

    /// Returns a peer's id and endpoints.
    fn peer(&self, id: &Bytes) -> (Arc<str>, Arc<[String]>) {
        let id = String::from_utf8_lossy(id);
        let owner = self.owners.get(&*id).cloned().unwrap_or_default();
        (id.into(), owner.endpoints.into())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let payload = self.encode_to_vec();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
        bytes.extend_from_slice(MAGIC);
        let is_elastic = self.shards.iter().any(|shard| !shard.range.is_empty());
        bytes.extend_from_slice(&if is_elastic { VERSION_ELASTIC } else { VERSION }.to_be_bytes());
        bytes.extend_from_slice(&(payload.len() as u64).to_be_bytes());
        bytes.extend_from_slice(digest(&SHA256, &payload).as_ref());
        bytes.extend_from_slice(&payload);
        bytes
    }

    /// # Errors
    /// A description of the damage.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (Some(head), Some(payload)) = (bytes.get(..HEADER_BYTES), bytes.get(HEADER_BYTES..)) else {
            return Err(format!("{} bytes are too few", bytes.len()));
        };
        if &head[..8] != MAGIC {
            return Err("it is not a shard map".to_owned());
        }
        let version = head[8..12]
            .iter()
            .fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
        if ![VERSION, VERSION_ELASTIC].map(u64::from).contains(&version) {
            return Err(format!(
                "the shard map has version {version}, and this program reads up to version {VERSION_ELASTIC}: another release wrote it"
            ));
        }
        let length = head[12..20]
            .iter()
            .fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
        if length != payload.len() as u64 {
            return Err(format!(
                "it should have {length} bytes after its header, but has {}",
                payload.len()
            ));
        }
        if digest(&SHA256, payload).as_ref() != &head[20..HEADER_BYTES] {
            return Err("its checksum does not match: it is damaged".to_owned());
        }
        Self::decode_payload(payload).map_err(|error| format!("it cannot be read: {error}"))
    }

    fn decode_payload(payload: &[u8]) -> Result<Self, prost::DecodeError> {
        <Self as prost::Message>::decode(Bytes::copy_from_slice(payload))
    }
}

/// Reads the file. Returns `None` if it does not exist.
///
/// # Errors
/// The reason why the file is unusable.
pub(super) fn load(path: &Path) -> Result<Option<Saved>, String> {
    let describe = |error: io::Error| format!("{}: {error}", path.display());
    let length = match fs::metadata(path) {
        Ok(file) => file.len(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(describe(error)),
    };
    if length > BYTES_MAX {
        return Err(format!(
            "{}: {length} bytes are too many for a shard map",
            path.display()
        ));
    }
    let bytes = fs::read(path).map_err(describe)?;
    let saved = Saved::decode(&bytes).map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(Some(saved))
}

/// Writes the file atomically.
pub(super) fn store(path: &Path, saved: &Saved) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    api_input::file::replace(
        path,
        &path.with_file_name(name),
        &saved.encode(),
        ReplaceOptions::SYNCED,
    )
}
