//! Shows and fetches the keys of a store, while their owners go on writing.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    Error, ErrorKind, FileName, KeyName, Result, Store, cache,
    error::OnDisk as _,
    history::{Pieces, State, Step, explain_damage},
    layout::{KEYS, Kind, ORDERS, OrderId, Pack, from_ms, moment_text, to_ms},
    legacy::{self, OldKey},
    orders::{self, COMPANIONS},
    restore::restore,
    tree::{Before, Tree},
};

const KEYS_AT_ONCE: usize = 32;
/// A put costs no more in a store with many keys.
const SAMPLE_KEYS: usize = 20;
/// A key's owner may delete the objects that a reader has chosen.
const READS_MAX: usize = 5;
/// Writes with a longer pause between them belong to different periods.
const PAUSE_IN_PERIOD_MAX: Duration = Duration::from_secs(60);

/// A key's folder, with its waiting orders applied.
pub struct Summary {
    /// Its SQLite databases.
    pub databases: Vec<Database>,
    /// The number of its files.
    pub files: u64,
    /// Their size, without their holes.
    pub bytes: u64,
    /// The time of its last change.
    pub written_at: SystemTime,
    /// True if no agent has taken its last order yet.
    pub is_waiting: bool,
}

/// A SQLite database in a key's folder.
pub struct Database {
    /// Its path inside `{dir}`.
    pub name: FileName,
    /// Its size, with its log.
    pub bytes: u64,
    /// True if an operator has put it in, and no agent has taken it yet.
    pub is_waiting: bool,
}

/// A time in which a key was written without a long pause.
pub struct Period {
    /// The moment of its first state.
    pub first: SystemTime,
    /// The moment of its last state.
    pub last: SystemTime,
    /// The number of its states.
    pub writes: u64,
}

/// A key's state, as its next run would find it.
struct View {
    state: State,
    /// Present if the files that `state` lacks come from 0.5.0.
    old: Option<OldKey>,
    /// The waiting orders, if there are any.
    waiting: Option<BTreeSet<OrderId>>,
}

fn not_found(detail: &str, hint: &str) -> Error {
    Error::new(ErrorKind::NotFound, detail, hint)
}

/// Names the moment as it was understood, because a person may have written it as `2h`, or in local time.
async fn explain_missing_moment(store: &Store, key: &KeyName, at_ms: u64) -> Error {
    let periods = match history(store, key).await {
        Ok(periods) => periods,
        Err(error) => return error,
    };
    let earliest = match periods.last() {
        Some(oldest) => format!("its earliest one is {}", moment_text(oldest.first)),
        None => "it has none yet".to_owned(),
    };

    let wanted = moment_text(from_ms(at_ms));
    let detail = format!("the key's history does not have the moment {wanted}: {earliest}");
    not_found(&detail, "`mesh databases history KEY` shows the moments that it has")
}

impl View {
    /// Returns `None` if the key has no state.
    async fn read(store: &Store, key: &KeyName, at: Option<SystemTime>) -> Result<Option<Self>> {
        match at {
            Some(at) => Self::of_moment(store, key, to_ms(at)).await,
            None => Self::of_now(store, key).await,
        }
    }

    async fn of_now(store: &Store, key: &KeyName) -> Result<Option<Self>> {
        // An order is deleted only after it is taken, so this sequence misses none.
        let orders = orders::of_key(store, key).await?;
        let mut pieces = Pieces::list(store, key).await?;
        let mut old = None;
        if pieces.head.is_none() {
            old = OldKey::find(store, key).await?;
        }

        let mut state = State::default();
        let read = State::of_head(store, key, &mut pieces).await.map(|read| {
            state.data = read.data;
            read.tree
        });
        let tree = orders::base(read, &orders)?;
        let due = Vec::from_iter(orders.into_iter().filter(|order| tree.is_due(order.id)));
        state.tree = orders::apply(store, tree, &due).await?;

        if due.iter().any(orders::replaces_all) {
            old = None;
        }
        let waiting = (!due.is_empty()).then(|| BTreeSet::from_iter(due.iter().map(|order| order.id)));
        let is_blank = pieces.head.is_none_or(|head| head.kind == Kind::Deletion) && old.is_none();
        Ok((!is_blank || state.tree.size().entries > 0).then_some(Self { state, old, waiting }))
    }

    async fn of_moment(store: &Store, key: &KeyName, at_ms: u64) -> Result<Option<Self>> {
        let mut pieces = Pieces::list(store, key).await?;
        let is_blank = pieces.head.is_none_or(|head| head.kind == Kind::Deletion);
        if is_blank && Self::of_now(store, key).await?.is_none() {
            return Ok(None);
        }

        // Below a missing piece, no name tells until when a state has lasted.
        let step = pieces.find(|piece| piece.time_ms <= at_ms).await?;
        let step = step.filter(|step| step.missing.is_none() || step.piece.time_ms == at_ms);
        let Some(piece) = step.map(|step| step.piece).filter(|piece| piece.kind != Kind::Deletion) else {
            return Err(explain_missing_moment(store, key, at_ms).await);
        };
        let chain = match pieces.chain_of(piece).await {
            Err(error) if error.kind() == ErrorKind::Damaged => {
                return Err(explain_missing_moment(store, key, at_ms).await);
            }
            chain => chain?,
        };
        Ok(Some(Self {
            state: State::read(store, key, chain).await?,
            old: None,
            waiting: None,
        }))
    }

    async fn summarize(&self, store: &Store) -> Result<Summary> {
        let tree = &self.state.tree;
        let mut summary = Summary {
            databases: Vec::new(),
            files: 0,
            bytes: tree.needed_bytes().iter().sum(),
            written_at: from_ms(tree.changed_ms),
            is_waiting: self.waiting.is_some(),
        };
        let is_waiting = |pack: u32| match tree.packs[pack as usize].name {
            Pack::Given(order, _) => self.waiting.as_ref().is_some_and(|waiting| waiting.contains(&order)),
            Pack::Piece(_) | Pack::Data(..) => false,
        };

        let mut databases = BTreeMap::new();
        for (name, file) in tree.iter().filter_map(|(name, node)| Some((name, node.file()?))) {
            summary.files += 1;
            if file.is_database {
                let log = tree.get(&name.with_ending("-wal")).and_then(|log| log.file());
                let is_waiting = file.blocks.first().is_some_and(|block| is_waiting(block.pack));
                databases.insert(name.clone(), (file.bytes + log.map_or(0, |log| log.bytes), is_waiting));
            }
        }

        if let Some(old) = &self.old {
            let mut origins = old.origins(store).await?;
            origins.retain(|name, _| tree.get(name).is_none());
            for (name, origin) in origins {
                let bytes = origin.objects.iter().map(|object| object.bytes).sum::<u64>();
                let written_at = origin.objects.iter().map(|object| object.written_at).max();
                summary.written_at = summary.written_at.max(written_at.unwrap_or(UNIX_EPOCH));
                summary.files += 1;
                summary.bytes += bytes;
                summary.is_waiting |= origin.is_put;
                databases.insert(name, (bytes, origin.is_put));
            }
        }
        let databases = databases.into_iter();
        summary.databases = databases
            .map(|(name, (bytes, is_waiting))| Database {
                name,
                bytes,
                is_waiting,
            })
            .collect();
        Ok(summary)
    }
}

/// Repeats a read that may have failed only because the key has moved on meanwhile.
async fn read_steadily<T, Read: Future<Output = Result<T>>>(
    store: &Store,
    key: &KeyName,
    read: impl Fn() -> Read,
) -> Result<T> {
    let mut last_head = None;
    for _ in 1..READS_MAX {
        match read().await {
            Err(error) if error.kind() == ErrorKind::Damaged || error.is_overtaken => {
                let head = Some(Pieces::list(store, key).await?.head);
                if std::mem::replace(&mut last_head, head) == head {
                    return Err(explain_damage(store, key, error).await);
                }
            }
            result => return result,
        }
    }
    read().await
}

/// Describes a key, now or at an earlier moment. Returns `None` if the store has no such key.
///
/// # Errors
/// The store fails, the key is damaged, or its history lacks the moment.
pub async fn summary(store: &Store, key: &KeyName, at: Option<SystemTime>) -> Result<Option<Summary>> {
    let read = || async {
        match View::read(store, key, at).await? {
            Some(view) => view.summarize(store).await.map(Some),
            None => Ok(None),
        }
    };
    read_steadily(store, key, read).await
}

async fn keys_in(store: &Store, folder: &'static str, count: usize) -> Result<Vec<KeyName>> {
    let folders = store.folders(folder).into_stream();
    let keys = folders.try_filter_map(async |found| Ok(found.name.strip_prefix(folder).and_then(KeyName::parse)));
    keys.take(count).try_collect().await
}

async fn summaries(store: &Store, keys: BTreeSet<KeyName>) -> Result<Vec<(KeyName, Result<Summary>)>> {
    let summaries = stream::iter(keys).map(async |key| match summary(store, &key, None).await {
        Err(error) if error.kind() != ErrorKind::Damaged => Err(error),
        summary => Ok(summary.transpose().map(|summary| (key, summary))),
    });
    let summaries: Vec<_> = summaries.buffered(KEYS_AT_ONCE).try_collect().await?;
    Ok(summaries.into_iter().flatten().collect())
}

/// Describes all keys, in the order of their names. A damaged one has its error.
///
/// # Errors
/// The store fails.
pub async fn list(store: &Store) -> Result<Vec<(KeyName, Result<Summary>)>> {
    let mut keys = BTreeSet::new();
    for folder in [ORDERS, legacy::PUTS, KEYS] {
        keys.extend(keys_in(store, folder, usize::MAX).await?);
    }
    summaries(store, keys).await
}

/// Returns the names of the databases that a sample of the keys has.
///
/// # Errors
/// The store fails.
pub async fn usual_databases(store: &Store) -> Result<Vec<FileName>> {
    let keys = keys_in(store, KEYS, SAMPLE_KEYS).await?;
    let summaries = summaries(store, BTreeSet::from_iter(keys)).await?.into_iter();
    let databases = summaries
        .flat_map(|(_, summary)| summary)
        .flat_map(|summary| summary.databases);
    let taken = databases.filter(|database| !database.is_waiting);
    Ok(Vec::from_iter(BTreeSet::from_iter(taken.map(|database| database.name))))
}

/// Lists the periods whose states the store still has, newest first.
///
/// # Errors
/// The store fails.
pub async fn history(store: &Store, key: &KeyName) -> Result<Vec<Period>> {
    let mut periods = Vec::<Period>::new();
    let mut add = |moment: SystemTime| match periods.last_mut() {
        Some(period) if moment + PAUSE_IN_PERIOD_MAX > period.first => {
            period.first = moment;
            period.writes += 1;
        }
        Some(_) | None => periods.push(Period {
            first: moment,
            last: moment,
            writes: 1,
        }),
    };

    let mut pieces = Pieces::list(store, key).await?;
    // The moments of the states that can be restored only if their chain turns out to be whole.
    let mut moments = Vec::new();
    // An index of a run with a process repeats the state before it, and counts only if the history begins with it.
    let mut oldest_index = None;
    let mut has_gap = false;
    while let Some(Step { piece, missing }) = pieces.next_in_history().await?
        && piece.kind != Kind::Deletion
    {
        if missing.is_some() {
            moments.clear();
            has_gap = true;
        }
        let is_write = piece.kind == Kind::Change || (piece.kind == Kind::Index && piece.place.number == 0);
        if is_write {
            moments.push(piece.time_ms);
        }

        // A key's first piece may stay for its data long after its moment has expired. No index does.
        if piece.kind == Kind::Index || (piece.is_base() && !has_gap) {
            moments.drain(..).map(from_ms).for_each(&mut add);
            oldest_index = (!is_write).then_some(piece.time_ms);
        }
    }
    oldest_index.into_iter().map(from_ms).for_each(add);
    Ok(periods)
}

/// Writes a key's folder, or `only` one database with its log, into an empty folder.
///
/// Without `at`, it has every write that was acknowledged before this call.
///
/// # Errors
/// The folder is not empty, the store has no such key or moment, the key is damaged, or the store or the disk fails.
pub async fn fetch(
    store: &Store,
    key: &KeyName,
    at: Option<SystemTime>,
    only: Option<&FileName>,
    into: &Path,
) -> Result<()> {
    let is_wanted = |name: &FileName| {
        only.is_none_or(|only| {
            only.is_within(name) || COMPANIONS.iter().any(|ending| only.with_ending(ending) == *name)
        })
    };
    if fs::read_dir(into).on_disk("read", into)?.next().is_some() {
        return Err(io::ErrorKind::DirectoryNotEmpty).on_disk("write to", into);
    }

    let read = || async {
        let view = View::read(store, key, at).await?;
        let no_key = || not_found("the store has no such key", "`mesh databases list` shows the keys");
        let View { mut state, old, .. } = view.ok_or_else(no_key)?;
        keep_only(&mut state.tree, is_wanted);

        // An earlier attempt may have left files.
        cache::empty(into)?;
        let tree = restore(store, key, state, into).await?;
        let Some(old) = old else { return Ok(()) };
        let is_missing = |name: &FileName| is_wanted(name) && tree.get(name).is_none();
        old.restore(store, into, &env::temp_dir(), &legacy::run_as_child(), &is_missing)
            .await
    };
    read_steadily(store, key, read).await
}

fn keep_only(tree: &mut Tree, is_wanted: impl Fn(&FileName) -> bool) {
    let names = tree.iter().map(|(name, _)| name);
    for name in Vec::from_iter(names.filter(|name| !is_wanted(name)).cloned()) {
        tree.set(&name, None, &mut Before::new());
    }
}
