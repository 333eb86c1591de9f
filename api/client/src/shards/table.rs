//! An immutable snapshot of the shard map at one revision.

use std::{cmp::Ordering, collections::BTreeMap, fmt, sync::Arc};

use imbl::{OrdMap, Vector};
use proto::v1::{self, shard::Status};
use statemachine_rules::hash::shard_of;

use super::{Change, Token, Update};

/// The routing data of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// Its namespace.
    pub namespace: Arc<str>,
    /// Its number.
    pub shard: u32,
    /// Its owner, if it has one.
    pub owner: Option<Arc<str>>,
    /// The peers that hold its replicas.
    pub replicas: Vec<Arc<str>>,
    /// Its status. A disabled shard is not served.
    pub status: Status,
    /// Its fencing token.
    pub token: Token,
    /// The revision of its creation. It distinguishes shards of a namespace that was deleted and recreated.
    pub created_revision: u64,
    /// The revision of its last change.
    pub changed_revision: u64,
}

/// The shard of a key, with its owner and token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    cell: Arc<Cell>,
    endpoints: Arc<[String]>,
}

impl Located {
    pub(super) fn new(cell: Cell, endpoints: Arc<[String]>) -> Self {
        let cell = Arc::new(cell);
        Self { cell, endpoints }
    }

    /// Returns the shard's number.
    pub fn shard(&self) -> u32 {
        self.cell.shard
    }

    /// Returns the peer that serves the shard, or `None` if it has no owner or is disabled.
    pub fn owner(&self) -> Option<&str> {
        match self.cell.status {
            Status::Disabled => None,
            Status::Unspecified | Status::Active | Status::Moving | Status::Paused => self.cell.owner.as_deref(),
        }
    }

    /// Returns the registered endpoints of [`Located::owner`].
    /// Empty if there is no owner, or if the map comes from a node or a file of release 0.1.0.
    pub fn endpoints(&self) -> &[String] {
        self.owner().map_or(&[], |_| &self.endpoints)
    }

    /// Returns the token to send with every write.
    pub fn token(&self) -> Token {
        self.cell.token
    }

    /// Returns all routing data of the shard.
    pub fn cell(&self) -> &Arc<Cell> {
        &self.cell
    }
}

/// The reason why a lookup failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// The namespace does not exist, or the map has not received it yet.
    Namespace,
    /// The namespace's shard count is not known yet.
    Count,
    /// The map has the namespace, but not yet or no longer this shard.
    Shard(u32),
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Namespace => f.write_str("the map has no such namespace"),
            Self::Count => f.write_str("the map does not know yet how many shards the namespace has"),
            Self::Shard(shard) => write!(f, "the map has no shard {shard} of the namespace"),
        }
    }
}

impl std::error::Error for Miss {}

/// A namespace's shard count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShardCount {
    pub(super) shards: u32,
    /// The namespace's creation revision.
    pub(super) created: u64,
}

#[derive(Debug, Clone, Default)]
struct Table {
    count: Option<ShardCount>,
    /// The revision of the last shard removal. A namespace created before it is an earlier one with the same name.
    last_removal: u64,
    cells: Vector<Option<Located>>,
}

impl Table {
    fn created_revision(&self) -> Option<u64> {
        self.cells
            .iter()
            .flatten()
            .next()
            .map(|entry| entry.cell.created_revision)
    }
}

/// Maximum number of interned peer names: twice the number of peers that a mesh can have.
const NAMES_MAX: usize = 20_000;

/// The map at one revision.
#[derive(Debug, Clone, Default)]
pub(super) struct View {
    epoch: u64,
    revision: u64,
    tables: OrdMap<Arc<str>, Table>,
    /// Interned peer names.
    peers: OrdMap<Arc<str>, Arc<str>>,
    /// The latest endpoints of owners, so that their shards share one copy.
    endpoints: OrdMap<Arc<str>, Arc<[String]>>,
    refused_older: u64,
}

impl View {
    /// Creates an empty view at the position of a cache file.
    pub(super) fn restored(epoch: u64, revision: u64) -> Self {
        Self {
            epoch,
            revision,
            ..Self::default()
        }
    }

    /// Adds a namespace from a file in one pass. `entries` are in order of shard number.
    pub(super) fn restore(&mut self, namespace: Arc<str>, entries: impl Iterator<Item = Located>) {
        let cells = &mut self.tables.entry(namespace).or_default().cells;
        for entry in entries {
            while cells.len() < entry.shard() as usize {
                cells.push_back(None);
            }
            cells.push_back(Some(entry));
        }
    }

    /// Returns true if every key of a namespace can be located.
    pub(super) fn is_complete(&self, namespace: &str) -> bool {
        self.tables.get(namespace).is_some_and(|Table { count, cells, .. }| {
            count.is_some_and(|count| count.shards as usize == cells.len()) && cells.iter().all(Option::is_some)
        })
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn refused_older(&self) -> u64 {
        self.refused_older
    }

    pub(super) fn locate(&self, namespace: &str, key: &[u8]) -> Result<Located, Miss> {
        let table = self.tables.get(namespace).ok_or(Miss::Namespace)?;
        let count = table.count.ok_or(Miss::Count)?;
        if count.shards == 0 {
            return Err(Miss::Count);
        }
        self.lookup(table, shard_of(key, count.shards))
    }

    pub(super) fn shard(&self, namespace: &str, shard: u32) -> Result<Located, Miss> {
        let table = self.tables.get(namespace).ok_or(Miss::Namespace)?;
        self.lookup(table, shard)
    }

    fn lookup(&self, table: &Table, shard: u32) -> Result<Located, Miss> {
        let entry = table.cells.get(shard as usize).and_then(Option::clone);
        let mut entry = entry.ok_or(Miss::Shard(shard))?;
        let token = self.token(&entry.cell);
        if token != entry.cell.token {
            Arc::make_mut(&mut entry.cell).token = token;
        }
        Ok(entry)
    }

    /// Returns a shard's token with the current mesh epoch, even if the shard has not changed in that epoch.
    pub(super) fn token(&self, cell: &Cell) -> Token {
        Token {
            mesh_epoch: cell.token.mesh_epoch.max(self.epoch),
            ..cell.token
        }
    }

    pub(super) fn cells(&self) -> Vec<Arc<Cell>> {
        self.entries().map(|entry| Arc::clone(&entry.cell)).collect()
    }

    /// Returns the endpoints of every owner.
    pub(super) fn owners(&self) -> BTreeMap<&str, &[String]> {
        let owners = self
            .entries()
            .filter_map(|entry| Some((entry.cell.owner.as_deref()?, &*entry.endpoints)));
        owners.collect()
    }

    fn entries(&self) -> impl Iterator<Item = &Located> {
        self.tables.values().flat_map(|table| table.cells.iter().flatten())
    }

    /// Returns the namespaces that have shards but no known shard count.
    pub(super) fn uncounted(&self) -> Vec<Arc<str>> {
        let uncounted = self.tables.iter().filter(|(_, table)| table.count.is_none());
        uncounted.map(|(namespace, _)| Arc::clone(namespace)).collect()
    }

    pub(super) fn counts(&self) -> Vec<(Arc<str>, ShardCount)> {
        let counted = self
            .tables
            .iter()
            .filter_map(|(id, table)| Some((Arc::clone(id), table.count?)));
        counted.collect()
    }

    /// Raises the mesh epoch.
    pub(super) fn raise_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Returns the creation revision of a namespace's first shard, if any. It distinguishes namespaces that had the
    /// same name.
    pub(super) fn created_revision(&self, namespace: &str) -> Option<u64> {
        self.tables.get(namespace)?.created_revision()
    }

    /// Records a namespace's shard count. Ignores the count of an earlier or later namespace with the same name; the
    /// keeper then requests it again.
    pub(super) fn set_count(&mut self, namespace: &str, count: ShardCount) {
        if let Some(table) = self.tables.get_mut(namespace) {
            let is_same_namespace = table
                .cells
                .iter()
                .flatten()
                .all(|entry| entry.cell.created_revision >= count.created);
            let fits = table.cells.len() <= count.shards as usize;
            if is_same_namespace && fits && count.created > table.last_removal {
                table.count = Some(count);
            }
        }
    }

    /// Sets each namespace's shard count to the number of shards in the view.
    pub(super) fn infer_counts(&mut self) {
        let namespaces: Vec<_> = self.tables.keys().cloned().collect();
        for namespace in namespaces {
            if let Some(table) = self.tables.get_mut(&namespace) {
                let shards = u32::try_from(table.cells.len()).unwrap_or(u32::MAX);
                table.count = Some(ShardCount { shards, created: 0 });
            }
        }
    }

    /// Applies an update. Ignores shards that are older than those in the view.
    pub(super) fn apply_update(&mut self, update: Update) {
        match update {
            Update::Reached { revision } => self.revision = self.revision.max(revision),
            Update::Revision { revision, changes } => {
                for change in changes {
                    match change {
                        Change::Is(shard) => self.put(shard),
                        Change::Gone { namespace, shard } => self.remove_shard(&namespace, shard, revision),
                        Change::Endpoints { peer, endpoints } => self.set_endpoints(&peer, endpoints),
                    }
                }
                self.revision = self.revision.max(revision);
            }
            Update::Whole { revision, shards } => {
                let before = std::mem::take(&mut self.tables);
                self.peers.clear();
                self.endpoints.clear();
                // The first shard may raise the epoch, but all existing shards belong to the epoch before the snapshot.
                let previous_epoch = self.epoch;
                for shard in shards {
                    let current = before.get(shard.namespace.as_str());
                    let current = current.and_then(|table| table.cells.get(shard.shard as usize)?.clone());
                    match current.filter(|current| is_older(&shard, &current.cell, previous_epoch)) {
                        Some(current) => {
                            self.refused_older += 1;
                            self.put_cell(current);
                        }
                        None => self.put(shard),
                    }
                }
                for (namespace, old) in before {
                    // The namespace may have been recreated since it was counted.
                    let same = self.created_revision(&namespace) == old.created_revision();
                    if let Some(count) = old.count.filter(|_| same) {
                        self.set_count(&namespace, count);
                    }
                }
                // A snapshot sets the revision, which may be lower in a new epoch.
                self.revision = revision;
            }
        }
    }

    fn put(&mut self, shard: v1::Shard) {
        let table = self.tables.get(shard.namespace.as_str());
        let current = table.and_then(|table| table.cells.get(shard.shard as usize)?.as_ref());
        let is_from_old_epoch = Token::from(shard.token).mesh_epoch < self.epoch;
        if is_from_old_epoch || current.is_some_and(|current| is_older(&shard, &current.cell, self.epoch)) {
            self.refused_older += 1;
            return;
        }
        let status = shard.status();
        let token = Token::from(shard.token);
        self.epoch = self.epoch.max(token.mesh_epoch);
        let owner = (!shard.owner.is_empty()).then(|| self.intern_name(&shard.owner));
        let replicas = shard.replicas.iter().map(|peer| self.intern_name(peer)).collect();
        let namespace = match self.tables.get_key_value(shard.namespace.as_str()) {
            Some((namespace, _)) => Arc::clone(namespace),
            None => Arc::from(shard.namespace.as_str()),
        };
        let endpoints = self.intern_endpoints(&shard.owner, shard.owner_endpoints);
        let cell = Arc::new(Cell {
            namespace,
            shard: shard.shard,
            owner,
            replicas,
            status,
            token,
            created_revision: shard.created_revision,
            changed_revision: shard.changed_revision,
        });
        self.put_cell(Located { cell, endpoints });
    }

    fn put_cell(&mut self, entry: Located) {
        let cell = &entry.cell;
        let index = cell.shard as usize;
        let table = self.tables.entry(Arc::clone(&cell.namespace)).or_default();
        while table.cells.len() <= index {
            table.cells.push_back(None);
        }
        if table
            .count
            .is_some_and(|count| cell.created_revision < count.created || cell.shard >= count.shards)
        {
            table.count = None;
        }
        table.cells.set(index, Some(entry));
    }

    /// Replaces the endpoints in all shards of an owner. This visits every shard, so that `locate` needs no second lookup.
    fn set_endpoints(&mut self, owner: &str, endpoints: Vec<String>) {
        let endpoints = self.intern_endpoints(owner, endpoints);
        let owned = self
            .entries()
            .filter(|entry| entry.cell.owner.as_deref() == Some(owner));
        let cells: Vec<_> = owned.map(|entry| Arc::clone(&entry.cell)).collect();
        for cell in cells {
            let endpoints = Arc::clone(&endpoints);
            self.put_cell(Located { cell, endpoints });
        }
    }

    fn intern_endpoints(&mut self, owner: &str, endpoints: Vec<String>) -> Arc<[String]> {
        if let Some(known) = self.endpoints.get(owner).filter(|known| known[..] == endpoints) {
            return Arc::clone(known);
        }
        let (owner, endpoints) = (self.intern_name(owner), Arc::from(endpoints));
        self.endpoints.insert(owner, Arc::clone(&endpoints));
        endpoints
    }

    fn remove_shard(&mut self, namespace: &str, shard: u32, revision: u64) {
        let Some(table) = self.tables.get_mut(namespace) else {
            return;
        };
        // Only a namespace that is being deleted loses shards, so its count is no longer valid.
        table.count = None;
        table.last_removal = table.last_removal.max(revision);
        let index = shard as usize;
        if index < table.cells.len() {
            table.cells.set(index, None);
        }
        while table.cells.last().is_some_and(Option::is_none) {
            table.cells.pop_back();
        }
        if table.cells.is_empty() {
            self.tables.remove(namespace);
        }
    }

    /// Returns the interned copy of a peer's name.
    fn intern_name(&mut self, peer: &str) -> Arc<str> {
        if let Some(known) = self.peers.get(peer) {
            return Arc::clone(known);
        }
        // Nothing signals that a name is unused, so clear the table when it is full. Existing references stay valid.
        if self.peers.len() >= NAMES_MAX {
            self.peers.clear();
            self.endpoints.clear();
        }
        let name: Arc<str> = Arc::from(peer);
        self.peers.insert(Arc::clone(&name), Arc::clone(&name));
        name
    }
}

/// Returns true if a record is older than `current`, given the mesh's `epoch`. A shard that was created later is a
/// different shard, regardless of its shard epoch.
fn is_older(shard: &v1::Shard, current: &Cell, epoch: u64) -> bool {
    let token = Token::from(shard.token);
    let current_token = Token {
        mesh_epoch: current.token.mesh_epoch.max(epoch),
        ..current.token
    };
    match shard.created_revision.cmp(&current.created_revision) {
        Ordering::Greater => token.mesh_epoch < epoch,
        Ordering::Less => token.mesh_epoch <= current_token.mesh_epoch,
        Ordering::Equal => {
            token < current_token || (token == current_token && shard.changed_revision < current.changed_revision)
        }
    }
}
