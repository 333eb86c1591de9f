//! An immutable snapshot of the shard map at one revision.

mod index;
mod ranges;

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, Vector};
use proto::v1;
use statemachine_rules::hash::{key_hash, shard_of};

use self::{index::Index, ranges::range_of};
use super::{Cell, Change, Located, Miss, Reader, Token, Update};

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
    /// The elastic shards again, by first hash, so that a lookup skips `cells`. A fixed namespace computes the number.
    by_first: Index<Located>,
}

impl Table {
    fn entry(&self, shard: u32) -> Option<&Located> {
        self.cells.get(shard as usize)?.as_ref()
    }

    /// Replaces the shard that has a number.
    fn set(&mut self, shard: u32, entry: Option<Located>) {
        let old = self.entry(shard).and_then(Located::range);
        if let Some(old) = old {
            // A child that came before its parent's removal may already have this first hash.
            self.by_first.remove_if(old.first, |indexed| indexed.shard() == shard);
        }
        if let Some((new, entry)) = entry.as_ref().and_then(|entry| Some((entry.range?, entry))) {
            self.by_first.insert(new.first, entry.clone());
        }
        while self.cells.len() < shard as usize {
            self.cells.push_back(None);
        }
        match self.cells.get_mut(shard as usize) {
            Some(cell) => *cell = entry,
            None => self.cells.push_back(entry),
        }
    }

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
        let table = self.tables.entry(namespace).or_default();
        entries.for_each(|entry| table.set(entry.shard(), Some(entry)));
    }

    /// Returns true if every key of a namespace can be located.
    pub(super) fn is_complete(&self, namespace: &str) -> bool {
        self.tables.get(namespace).is_some_and(|table| match table.count {
            Some(count) => count.shards as usize == table.cells.len() && table.cells.iter().all(Option::is_some),
            None => table.covers_all_hashes(),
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
        match table.count.filter(|count| count.shards > 0) {
            Some(count) => self.lookup(table, shard_of(key, count.shards)),
            None => Ok(self.with_current_token(table.entry_at(key_hash(key)).ok_or(Miss::Count)?)),
        }
    }

    pub(super) fn shard(&self, namespace: &str, shard: u32) -> Result<Located, Miss> {
        let table = self.tables.get(namespace).ok_or(Miss::Namespace)?;
        self.lookup(table, shard)
    }

    fn lookup(&self, table: &Table, shard: u32) -> Result<Located, Miss> {
        Ok(self.with_current_token(table.entry(shard).ok_or(Miss::Shard(shard))?))
    }

    fn with_current_token(&self, entry: &Located) -> Located {
        let mut entry = entry.clone();
        let token = self.token(&entry.cell);
        if token != entry.cell.token {
            Arc::make_mut(&mut entry.cell).token = token;
        }
        entry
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

    /// Returns the endpoints of every owner and reader.
    pub(super) fn endpoints(&self) -> BTreeMap<&str, &[String]> {
        let peers = self.entries().flat_map(|entry| {
            let owner = entry.cell.owner.as_deref().map(|owner| (owner, &*entry.endpoints));
            let readers = entry.readers().iter().map(|reader| (reader.id(), reader.endpoints()));
            owner.into_iter().chain(readers)
        });
        peers.collect()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Located> {
        self.tables.values().flat_map(|table| table.cells.iter().flatten())
    }

    /// Returns the fixed namespaces that have shards but no known shard count.
    pub(super) fn uncounted(&self) -> Vec<Arc<str>> {
        let uncounted = self
            .tables
            .iter()
            .filter(|(_, table)| table.count.is_none() && !table.is_elastic());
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
            let fits = table.cells.len() <= count.shards as usize && !table.is_elastic();
            if is_same_namespace && fits && count.created > table.last_removal {
                table.count = Some(count);
            }
        }
    }

    /// Sets each fixed namespace's shard count to the number of shards in the view.
    pub(super) fn infer_counts(&mut self) {
        for namespace in self.uncounted() {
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
            Update::Revision { revision, mut changes } => {
                self.refuse_older_ranges(&mut changes, revision);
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
                let kept = self.keep_newer_ranges(&before, &shards);
                for shard in shards.into_iter().filter(|shard| !kept.contains(&shard.namespace)) {
                    let current = before.get(shard.namespace.as_str()).filter(|_| shard.range.is_none());
                    let current = current.and_then(|table| table.entry(shard.shard).cloned());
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
        // An elastic shard was already compared with the shards that had its keys.
        let current = table.and_then(|table| table.entry(shard.shard).filter(|_| shard.range.is_none()));
        let is_from_old_epoch = Token::from(shard.token).mesh_epoch < self.epoch;
        if is_from_old_epoch || current.is_some_and(|current| is_older(&shard, &current.cell, self.epoch)) {
            self.refused_older += 1;
            return;
        }
        let range = range_of(&shard);
        if range.is_none() && shard.range.is_some() {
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
        let readers = shard.reader_endpoints.into_iter().map(|reader| Reader {
            id: self.intern_name(&reader.peer),
            endpoints: self.intern_endpoints(&reader.peer, reader.endpoints),
        });
        let readers = readers.collect();
        let cell = Cell {
            namespace,
            shard: shard.shard,
            owner,
            replicas,
            status,
            token,
            created_revision: shard.created_revision,
            changed_revision: shard.changed_revision,
        };
        self.put_cell(Located::new(cell, endpoints, range, readers));
    }

    fn put_cell(&mut self, entry: Located) {
        let cell = &entry.cell;
        let table = self.tables.entry(Arc::clone(&cell.namespace)).or_default();
        let is_outside = |count: ShardCount| cell.created_revision < count.created || cell.shard >= count.shards;
        if entry.range.is_some() || table.count.is_some_and(is_outside) {
            table.count = None;
        }
        table.set(entry.shard(), Some(entry));
    }

    /// Replaces the endpoints in all shards that a peer owns or reads.
    /// This visits every shard, so that `locate` needs no second lookup.
    fn set_endpoints(&mut self, peer: &str, endpoints: Vec<String>) {
        let endpoints = self.intern_endpoints(peer, endpoints);
        let owns = |entry: &Located| entry.cell.owner.as_deref() == Some(peer);
        let reads = |entry: &Located| entry.readers().iter().any(|reader| reader.id() == peer);
        let served = self.entries().filter(|entry| owns(entry) || reads(entry));
        for mut entry in served.cloned().collect::<Vec<_>>() {
            if owns(&entry) {
                entry.endpoints = Arc::clone(&endpoints);
            }
            let readers = entry.readers.iter_mut().flat_map(Arc::make_mut);
            for reader in readers.filter(|reader| reader.id() == peer) {
                reader.endpoints = Arc::clone(&endpoints);
            }
            self.put_cell(entry);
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
        // A fixed namespace loses shards only if it is being deleted, so its count is no longer valid.
        table.count = None;
        table.last_removal = table.last_removal.max(revision);
        if table.entry(shard).is_some() {
            table.set(shard, None);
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
