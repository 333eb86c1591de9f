//! One key's objects in a store, and the origin from which each of its databases is restored.

use std::collections::BTreeMap;

use api_client::{Error, Result};
use object_store::ObjectMeta;
use statemachine_rules::is_planted;

use crate::{
    errors::damaged,
    layout::{self, CopyId, Marker, Pieces, Role},
    names::{FileName, KeyName},
    store::Store,
};

/// The objects under `keys/KEY`.
#[derive(Default)]
pub(crate) struct Listing {
    /// 0 if the key has never run.
    pub highest_run: u64,
    copies: BTreeMap<CopyId, StoredCopy>,
}

#[derive(Default)]
pub(crate) struct StoredCopy {
    marker: Option<ObjectMeta>,
    pub pieces: BTreeMap<FileName, BTreeMap<u64, ObjectMeta>>,
}

/// A database that an operator has put in, and that no run has taken yet.
#[derive(Clone)]
pub(crate) struct Put {
    pub number: u64,
    pub file: FileName,
    pub object: ObjectMeta,
}

pub(crate) enum Origin {
    /// Litestream's pieces, from the first one on and without a gap.
    Pieces(Vec<ObjectMeta>),
    /// A plain database.
    Put(ObjectMeta),
}

impl Listing {
    pub async fn read(store: &Store, key: &KeyName) -> Result<Self> {
        let mut listing = Self::default();
        for object in store.list(&layout::key_folder(key)).await? {
            if let Some((_, copy, role)) = layout::read_key_object(&object.location) {
                listing.add(copy, role, object);
            }
        }
        Ok(listing)
    }

    pub fn add(&mut self, id: CopyId, role: Role, object: ObjectMeta) {
        self.highest_run = self.highest_run.max(id.run);
        match role {
            Role::Reservation | Role::Surplus => {}
            Role::Marker => self.copies.entry(id).or_default().marker = Some(object),
            Role::Piece(file, number) => {
                let copy = self.copies.entry(id).or_default();
                copy.pieces.entry(file).or_default().insert(number, object);
            }
        }
    }

    /// Returns the highest copy that is marked ready. It has every acknowledged write.
    pub fn source(&self) -> Option<(CopyId, &StoredCopy)> {
        let is_ready = |copy: &StoredCopy| copy.marker.is_some() || is_planted("unmarked-source");
        let (id, copy) = self.copies.iter().rfind(|(_, copy)| is_ready(copy))?;
        Some((*id, copy))
    }

    /// Returns the databases that have a piece in any copy. A name may occur more than once.
    pub fn files(&self) -> impl Iterator<Item = &FileName> {
        self.copies.values().flat_map(|copy| copy.pieces.keys())
    }

    /// Returns the origin of each of the key's databases. The last of the `puts` for a file replaces it, even if it is damaged.
    pub async fn origins(&self, store: &Store, key: &KeyName, puts: &[Put]) -> Result<BTreeMap<FileName, Origin>> {
        let mut origins = BTreeMap::new();
        for put in puts {
            origins.insert(put.file.clone(), Origin::Put(put.object.clone()));
        }

        // The marker may be what is damaged, and the puts leave nothing that it could tell.
        if !puts.is_empty() && self.files().all(|file| origins.contains_key(file)) {
            return Ok(origins);
        }

        let Some((id, source)) = self.source() else {
            // A key's first run marks an empty copy before it uploads anything.
            if let Some(file) = self.files().find(|file| !origins.contains_key(file)) {
                return Err(damaged(format!("{file} has pieces, but the object `ready` is missing")));
            }
            return Ok(origins);
        };

        for (file, count) in source.expected_pieces(store).await? {
            if origins.contains_key(&file) {
                continue;
            }
            let mut chain = source.whole_chain(&file, count);
            if chain.is_err() {
                // The copy's run may have added pieces, and promised them, since this listing began.
                let mut later = Self::read(store, key).await?;
                chain = later.copies.remove(&id).unwrap_or_default().whole_chain(&file, count);
            }
            origins.insert(file, Origin::Pieces(chain?));
        }
        Ok(origins)
    }
}

impl StoredCopy {
    /// Returns the databases of this copy, each with the number of its last piece that is listed or promised.
    async fn expected_pieces(&self, store: &Store) -> Result<Pieces> {
        let mut expected = Pieces::new();
        for (file, pieces) in &self.pieces {
            expected.insert(file.clone(), pieces.keys().copied().fold(1, u64::max));
        }
        let Some(object) = &self.marker else {
            return Ok(expected);
        };

        let marker: Marker = serde_json::from_slice(&store.read(object).await?)
            .map_err(|_| damaged(format!("{} cannot be read", object.location)))?;
        if marker.format != Marker::FORMAT {
            let detail = "cannot read the key's copy: a later release has written it";
            return Err(Error::invalid(detail, "upgrade `mesh`"));
        }
        for (file, promised) in marker.pieces {
            let count = expected.entry(file).or_default();
            *count = promised.max(*count);
        }
        Ok(expected)
    }

    /// Litestream would restore a chain that lacks its end, and say nothing.
    fn whole_chain(&self, file: &FileName, count: u64) -> Result<Vec<ObjectMeta>> {
        let piece = |number| {
            let object = self.pieces.get(file).and_then(|pieces| pieces.get(&number));
            object
                .cloned()
                .ok_or_else(|| damaged(format!("piece {number} of {count} of {file} is missing")))
        };
        (1..=count).map(piece).collect()
    }
}

/// Lists the puts that wait for a key's next run, oldest first.
pub(crate) async fn read_puts(store: &Store, key: &KeyName) -> Result<Vec<Put>> {
    let mut puts = Vec::new();
    for object in store.list(&layout::puts_folder(key)).await? {
        if let Some((_, number, file)) = layout::read_put(&object.location) {
            puts.push(Put { number, file, object });
        }
    }
    puts.sort_by(|a, b| a.object.location.cmp(&b.object.location));
    Ok(puts)
}
