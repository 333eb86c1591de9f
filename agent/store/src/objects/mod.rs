//! The calls to a store. Each has a deadline, and an error that names its cause and no credential.

mod address;
mod bucket;
mod credentials;
mod local;
mod profile;
mod upload;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream, stream::BoxStream};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

pub use self::credentials::is_credential_variable;
use self::{address::Address, bucket::Bucket, local::Local, upload::Speed};
use crate::{Error, ErrorKind, Result, buffer::Buffer, layout::IDENTITY};

/// A sync and the call after it fail within the default `--hold`, so the requests that wait learn the cause.
const CALL_WITHIN: Duration = Duration::from_secs(4);
/// These bound the memory and the share of the network that all keys of an agent take for large objects.
pub(crate) const UPLOADS_AT_ONCE: usize = 8;
const DOWNLOADS_AT_ONCE: usize = 32;
/// Some servers delete the objects of one call one by one, and a longer call would miss its deadline.
const DELETIONS_IN_CALL: usize = 20;
const DELETING_CALLS_AT_ONCE: usize = 4;
/// The most that S3 lists in one call.
pub(crate) const PAGE_OBJECTS: usize = 1_000;
const HINT: &str = "check the store's URL and credentials, and that its server runs";

/// A kind of store. Names are relative to the store's URL.
#[async_trait]
pub(crate) trait Backend: Send + Sync {
    /// Returns the folder, or the bucket with the prefix. Machines may reach one bucket at different endpoints.
    fn place(&self) -> String;

    /// Makes the store ready for its first object.
    async fn prepare(&self) -> Result<()> {
        Ok(())
    }

    /// The object appears only once it is whole, and outlasts a power cut once this has returned.
    async fn put(&self, name: &str, content: Bytes) -> Result<()>;

    /// Returns `None` only if the store is there, and lacks the object.
    async fn get(&self, name: &str) -> Result<Option<BoxStream<'static, Result<Bytes>>>>;

    async fn list(&self, query: &Query) -> Result<Page>;

    /// An object that is gone already is no error.
    async fn delete(&self, names: &[String]) -> Result<()>;
}

/// One call that lists objects in the order of their names.
#[derive(Clone)]
pub(crate) struct Query {
    /// It ends with `/`.
    pub folder: String,
    /// True to list only the folders directly in it, each as an object without the final `/`.
    pub is_for_folders: bool,
    pub objects_max: usize,
    /// The `next` of the page before.
    pub token: Option<String>,
}

#[derive(Default)]
pub(crate) struct Page {
    pub objects: Vec<Object>,
    pub next: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub name: String,
    pub bytes: u64,
    pub written_at: SystemTime,
}

impl Object {
    pub fn named(name: String) -> Self {
        Self {
            name,
            bytes: 0,
            written_at: UNIX_EPOCH,
        }
    }
}

/// The objects under the URL of `--store`.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    backend: Box<dyn Backend>,
    clock: Box<dyn Fn() -> SystemTime + Send + Sync>,
    uploads: Semaphore,
    downloads: Semaphore,
    /// The end of the last call, unless it has failed.
    responded_at: Mutex<Option<Instant>>,
    /// The last measurement of the uplink. Its lock is held during the next one.
    speed: tokio::sync::Mutex<Option<Speed>>,
    refuses_deletions: AtomicBool,
}

impl Store {
    /// Prepares the use of a store. It makes no call to a server yet.
    ///
    /// # Errors
    /// The URL or the credentials are incomplete, or the folder of a `file://` store is missing.
    pub fn open(url: &str) -> Result<Self> {
        if let Address::Folder(path) = Address::parse(url)?
            && !path.is_dir()
        {
            let detail = format!("cannot use the store: {} is no folder", path.display());
            return Err(Error::new(ErrorKind::Invalid, detail, local::HINT));
        }
        Self::open_or_create(url)
    }

    /// Prepares the use of a store whose folder may be missing. The first agent or order that is accepted creates it.
    ///
    /// # Errors
    /// The URL or the credentials are incomplete.
    pub fn open_or_create(url: &str) -> Result<Self> {
        Ok(match Address::parse(url)? {
            Address::Folder(path) => Self::of(Local::new(path), SystemTime::now),
            Address::Bucket(address) => Self::of(Bucket::connect(&address)?, SystemTime::now),
        })
    }

    pub(crate) fn of(backend: impl Backend + 'static, clock: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared {
            backend: Box::new(backend),
            clock: Box::new(clock),
            uploads: Semaphore::new(UPLOADS_AT_ONCE),
            downloads: Semaphore::new(DOWNLOADS_AT_ONCE),
            responded_at: Mutex::new(Some(Instant::now())),
            speed: tokio::sync::Mutex::default(),
            refuses_deletions: AtomicBool::new(false),
        }))
    }

    pub(crate) fn place(&self) -> String {
        self.0.backend.place()
    }

    /// Returns the time in ms since 1970, as the names of objects have it.
    pub(crate) fn now_ms(&self) -> u64 {
        crate::layout::to_ms((self.0.clock)())
    }

    /// Returns true if the last deletion has failed although the store has responded to other calls.
    pub(crate) fn refuses_deletions(&self) -> bool {
        self.0.refuses_deletions.load(Ordering::Relaxed)
    }

    /// Waits until one more large object may be in memory, and on its way to the store.
    pub(crate) async fn upload_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.0.uploads.acquire().await.ok()
    }

    pub(crate) async fn download_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.0.downloads.acquire().await.ok()
    }

    async fn call<T>(&self, action: &str, limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = timeout(limit, work).await.unwrap_or_else(|_| {
            let why = format!("it has not responded within {limit:?}");
            Err(Error::new(ErrorKind::Store, why, HINT))
        });
        *self.0.responded_at.lock() = result.is_ok().then(Instant::now);
        result.map_err(|error| {
            let detail = format!("cannot {action} the store: {error}");
            Error::new(ErrorKind::Store, detail, error.hint())
        })
    }

    pub(crate) async fn prepare(&self) -> Result<()> {
        self.call("create", CALL_WITHIN, self.0.backend.prepare()).await
    }

    async fn ask_for_sign_of_life(&self) -> Result<()> {
        self.listing(IDENTITY, 1).next_page().await.map(drop)
    }

    /// Returns the parts of an object as they arrive, or `None` if it is missing.
    pub(crate) async fn read_parts(&self, name: &str) -> Result<Option<impl Stream<Item = Result<Bytes>>>> {
        let parts = self.call("read from", CALL_WITHIN, self.0.backend.get(name)).await?;
        Ok(parts.map(|parts| {
            stream::try_unfold(parts, async |mut parts| {
                let part = self.call("read from", CALL_WITHIN, parts.try_next()).await?;
                Ok(part.map(|part| (part, parts)))
            })
        }))
    }

    /// Returns `None` if the object is missing. It stops reading soon after `bytes_max`.
    pub(crate) async fn read(&self, name: &str, bytes_max: usize) -> Result<Option<Bytes>> {
        let Some(parts) = self.read_parts(name).await? else {
            return Ok(None);
        };
        let mut parts = std::pin::pin!(parts);
        let mut content = Buffer::default();
        while content.len() <= bytes_max
            && let Some(part) = parts.try_next().await?
        {
            content.extend_from_slice(&part);
        }
        Ok(Some(content.into()))
    }

    /// Lists the objects in a folder and below it. The first call fetches at most `first_page`.
    pub(crate) fn listing(&self, folder: &str, first_page: usize) -> Listing {
        Listing {
            store: self.clone(),
            unread: VecDeque::new(),
            query: Some(Query {
                folder: folder.to_owned(),
                is_for_folders: false,
                objects_max: first_page,
                token: None,
            }),
        }
    }

    /// Lists the folders in a folder.
    pub(crate) fn folders(&self, folder: &str) -> Listing {
        let mut listing = self.listing(folder, PAGE_OBJECTS);
        if let Some(query) = &mut listing.query {
            query.is_for_folders = true;
        }
        listing
    }

    /// Lists a folder that has few objects.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<Object>> {
        self.listing(folder, PAGE_OBJECTS).into_stream().try_collect().await
    }

    /// Deletes objects, in any order.
    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let delete_some = |names| self.call("delete from", CALL_WITHIN, self.0.backend.delete(names));
        let calls = Vec::from_iter(names.chunks(DELETIONS_IN_CALL).map(delete_some));
        let calls = stream::iter(calls).buffer_unordered(DELETING_CALLS_AT_ONCE);
        let result = calls.try_collect::<()>().await;

        if result.is_ok() || self.ask_for_sign_of_life().await.is_ok() {
            self.0.refuses_deletions.store(result.is_err(), Ordering::Relaxed);
        }
        result
    }
}

/// Objects that are fetched page by page.
pub(crate) struct Listing {
    store: Store,
    unread: VecDeque<Object>,
    /// `None` after the last page.
    query: Option<Query>,
}

impl Listing {
    /// Returns `None` after the last page. Any page may be empty.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Object>>> {
        let Some(query) = &self.query else { return Ok(None) };
        let page = self.store.0.backend.list(query);
        let Page { objects, next } = self.store.call("list", CALL_WITHIN, page).await?;

        self.query = self.query.take().zip(next).map(|(query, token)| Query {
            objects_max: PAGE_OBJECTS,
            token: Some(token),
            ..query
        });
        Ok(Some(objects))
    }

    pub fn into_stream(self) -> BoxStream<'static, Result<Object>> {
        let objects = stream::try_unfold(self, |mut this| async move {
            while this.unread.is_empty()
                && let Some(page) = this.next_page().await?
            {
                this.unread = page.into();
            }
            Ok(this.unread.pop_front().map(|object| (object, this)))
        });
        objects.boxed()
    }
}
