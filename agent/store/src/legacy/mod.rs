//! A store of 0.5.0, which has Litestream's copies of some databases. A key is read from it once, and then has pieces.
//!
//! ```text
//! users/NAMESPACE.CREATED                     the namespace that uses the store
//! keys/KEY/RUN/reserved-NONCE                 a run has taken this number
//! keys/KEY/RUN/COPY/files/FILE/…/N-N.ltx      Litestream's piece N of a database. `!` stands for each `/` in FILE
//! keys/KEY/RUN/COPY/ready                     the copy is complete, and has at least these pieces
//! puts/KEY/ID/FILE                            a database that replaces that of the copy
//! ```

mod litestream;

use std::{collections::BTreeMap, fs, path::Path};

use futures::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;

pub(crate) use self::litestream::run_as_child;
pub use self::litestream::{OUTPUT_FILE, RunProgram};
use crate::{
    Error, FileName, KeyName, Result, Store,
    error::OnDisk as _,
    layout::{in_key, within_key},
    objects::{Object, PAGE_OBJECTS},
    off_runtime,
};

const USERS: &str = "users/";
pub(crate) const PUTS: &str = "puts/";
const MARKER_BYTES_MAX: usize = 1 << 20;
/// The folder of a copy that is above all real ones.
const REFUSAL: &str = "9999999999/0000000000/";
/// 0.5.0 refuses a marker of another format. It skips the marker if puts replace all files, so there is one more file.
const REFUSAL_OBJECTS: [(&str, &str); 2] = [
    ("ready", r#"{"format":2,"pieces":{}}"#),
    ("files/upgrade-mesh/0000/0000000000000001-0000000000000001.ltx", ""),
];

/// Keeps an agent of 0.5.0 from serving a key with old data or none. It would ignore the key's pieces.
pub(crate) async fn refuse_old_agents(store: &Store, key: &KeyName) -> Result<()> {
    let write = async |(name, content): (&str, &'static str)| {
        store.write(&in_key(key, [REFUSAL, name].concat()), content).await
    };
    tokio::try_join!(write(REFUSAL_OBJECTS[0]), write(REFUSAL_OBJECTS[1])).map(drop)
}

pub(crate) async fn admit_old_agents(store: &Store, key: &KeyName) -> Result<()> {
    let names = REFUSAL_OBJECTS.map(|(name, _)| in_key(key, [REFUSAL, name].concat()));
    store.delete(names.into()).await
}

/// Returns each user as `NAMESPACE.CREATED`.
pub(crate) async fn users(store: &Store) -> Result<Vec<String>> {
    let objects = store.list(USERS).await?;
    let users = objects.iter().filter_map(|object| object.name.strip_prefix(USERS));
    let is_user = |user: &&str| {
        let is_time = |text: &str| text.len() == 13 && text.parse::<u64>().is_ok();
        !user.contains(['/', ' ']) && user.rsplit_once('.').is_some_and(|(_, created)| is_time(created))
    };
    Ok(users.filter(is_user).map(str::to_owned).collect())
}

pub(crate) async fn release(store: &Store) -> Result<()> {
    let users = users(store).await?;
    store
        .delete(Vec::from_iter(users.iter().map(|user| format!("{USERS}{user}"))))
        .await
}

/// Lists the objects of a key's runs. Their names begin with digits, so they come before all of today's.
async fn run_objects(store: &Store, key: &KeyName) -> Result<Vec<Object>> {
    let objects = store.listing(&in_key(key, ""), PAGE_OBJECTS).into_stream();
    let objects = objects.try_take_while(|object| std::future::ready(Ok(within_key(&object.name) < "9999999999")));
    objects.boxed().try_collect().await
}

async fn put_objects(store: &Store, key: &KeyName) -> Result<Vec<Object>> {
    store.list(&format!("{PUTS}{}/", key.segment())).await
}

/// Returns true if an agent of 0.5.0 may be running the key.
pub(crate) async fn has_run(store: &Store, key: &KeyName) -> Result<bool> {
    Ok(run_objects(store, key)
        .await?
        .iter()
        .any(|object| read_role(object).is_some()))
}

pub(crate) async fn delete(store: &Store, key: &KeyName) -> Result<()> {
    let (mut objects, puts) = tokio::try_join!(run_objects(store, key), put_objects(store, key))?;
    objects.retain(|object| read_role(object).is_some());
    objects.extend(puts.into_iter().filter(|object| read_put(object).is_some()));
    store
        .delete(objects.into_iter().map(|object| object.name).collect())
        .await
}

/// The numbers of a run and of its copy. A higher one is newer.
type CopyId = (u64, u64);

enum Role {
    Marker(CopyId),
    Piece(CopyId, FileName, u64),
    /// A reservation, or a file of Litestream that no restore reads.
    Other,
}

fn read_file_name(segment: &str) -> Option<FileName> {
    FileName::new(segment.replace('!', "/").as_bytes())
}

fn read_role(object: &Object) -> Option<Role> {
    let segments = Vec::from_iter(within_key(&object.name).split('/'));
    let copy = |number: &str| segments[0].parse().ok().zip(number.parse().ok());
    match segments[1..] {
        [name] if name.starts_with("reserved-") => Some(Role::Other),
        [number, "ready"] => copy(number).map(Role::Marker),
        // Litestream calls its lowest level `0000` in S3, and `ltx/0` on a disk.
        [number, "files", file, "0000", name] | [number, "files", file, "ltx", "0", name]
            if let Some((first, _)) = name.strip_suffix(".ltx").and_then(|name| name.split_once('-')) =>
        {
            let piece = u64::from_str_radix(first, 16).ok()?;
            Some(Role::Piece(copy(number)?, read_file_name(file)?, piece))
        }
        [number, "files", ..] => copy(number).map(|_| Role::Other),
        _ => None,
    }
}

fn read_put(object: &Object) -> Option<FileName> {
    let (id, file) = within_key(&object.name).split_once('/')?;
    id.split_once('-')?.0.parse::<u64>().ok()?;
    read_file_name(file)
}

#[derive(Default)]
struct OldCopy {
    marker: Option<Object>,
    pieces: BTreeMap<FileName, BTreeMap<u64, Object>>,
}

#[derive(Deserialize)]
struct Marker {
    pieces: BTreeMap<String, u64>,
}

/// The objects that 0.5.0 has stored for a key.
pub(crate) struct OldKey {
    copies: BTreeMap<CopyId, OldCopy>,
    /// Oldest first.
    puts: Vec<(FileName, Object)>,
}

/// The objects from which one database is restored.
pub(crate) struct Origin {
    /// A plain database, or else Litestream's pieces from the first one on.
    pub objects: Vec<Object>,
    pub is_put: bool,
}

impl OldKey {
    /// Returns `None` if it has stored no database.
    pub async fn find(store: &Store, key: &KeyName) -> Result<Option<Self>> {
        // A put is deleted only after a copy has taken its place, so this sequence misses neither.
        let puts = put_objects(store, key).await?.into_iter();
        let puts = Vec::from_iter(puts.filter_map(|object| Some((read_put(&object)?, object))));

        let mut copies = BTreeMap::<CopyId, OldCopy>::new();
        for object in run_objects(store, key).await? {
            match read_role(&object) {
                Some(Role::Marker(id)) => copies.entry(id).or_default().marker = Some(object),
                Some(Role::Piece(id, file, number)) => {
                    let pieces = copies.entry(id).or_default().pieces.entry(file).or_default();
                    pieces.insert(number, object);
                }
                Some(Role::Other) | None => {}
            }
        }
        Ok((!puts.is_empty() || !copies.is_empty()).then_some(Self { copies, puts }))
    }

    pub async fn origins(&self, store: &Store) -> Result<BTreeMap<FileName, Origin>> {
        let mut origins = BTreeMap::new();
        for (file, object) in &self.puts {
            let objects = vec![object.clone()];
            origins.insert(file.clone(), Origin { objects, is_put: true });
        }

        // The marker may be what is damaged, and the puts leave nothing that it could tell.
        let mut files = self.copies.values().flat_map(|copy| copy.pieces.keys());
        let unreplaced = files.find(|file| !origins.contains_key(*file));
        if unreplaced.is_none() && !origins.is_empty() {
            return Ok(origins);
        }

        // The highest copy that is marked ready has every acknowledged write.
        let mut copies = self.copies.values().rev();
        let Some((copy, marker)) = copies.find_map(|copy| Some((copy, copy.marker.as_ref()?))) else {
            return Err(Error::damaged("it has pieces, but the object `ready` is missing", None));
        };
        let unreadable = || Error::damaged(format_args!("{} cannot be read", marker.name), None);
        let content = store
            .read(&marker.name, MARKER_BYTES_MAX)
            .await?
            .ok_or_else(unreadable)?;
        let Marker { pieces } = serde_json::from_slice(&content).map_err(|_| unreadable())?;

        let mut counts = BTreeMap::new();
        for (file, count) in pieces {
            counts.insert(FileName::new(file.as_bytes()).ok_or_else(unreadable)?, count);
        }
        for (file, pieces) in &copy.pieces {
            let count = counts.entry(file.clone()).or_insert(1);
            *count = pieces.keys().copied().fold(*count, u64::max);
        }
        counts.retain(|file, _| !origins.contains_key(file));

        // Litestream would restore a chain that lacks its end, and say nothing.
        for (file, count) in counts {
            let piece = |number| {
                let object = copy.pieces.get(&file).and_then(|pieces| pieces.get(&number)).cloned();
                object
                    .ok_or_else(|| Error::damaged(format_args!("piece {number} of {count} of {file} is missing"), None))
            };
            let objects = (1..=count).map(piece).collect::<Result<_>>()?;
            origins.insert(file, Origin { objects, is_put: false });
        }
        Ok(origins)
    }

    /// Writes the databases for which `is_wanted` into a folder. It needs room for their pieces in `scratch`.
    pub async fn restore(
        &self,
        store: &Store,
        folder: &Path,
        scratch: &Path,
        run_program: &RunProgram,
        is_wanted: &(dyn Fn(&FileName) -> bool + Sync),
    ) -> Result<()> {
        let mut origins = self.origins(store).await?;
        origins.retain(|file, _| is_wanted(file));
        for (file, origin) in origins {
            let parent = folder.join(file.parent().as_path());
            off_runtime(move || fs::create_dir_all(&parent).on_disk("create", &parent)).await?;

            let path = folder.join(file.as_path());
            if origin.is_put {
                litestream::download(store, &origin.objects[0], &path).await?;
            } else {
                litestream::restore(store, origin.objects, &path, scratch, run_program).await?;
            }
        }
        Ok(())
    }

    /// Deletes the key's puts, for which agents of 0.5.0 would wake the key again and again. If this fails, the puts are
    /// deleted later, with the other old objects.
    pub async fn drop_puts(self, store: &Store) {
        store
            .delete(self.puts.into_iter().map(|(_, object)| object.name).collect())
            .await
            .ok();
    }
}
