//! The calls to an object store. Each has a deadline, and an error that names its cause and no credential.

use std::{
    error::Error as StdError,
    fs::{self, File},
    io::{Read as _, Write as _},
    sync::Arc,
    time::Duration,
};

use api_client::{Error, Result};
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, buffered::BufWriter, path::Path};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use crate::{
    address::Address,
    errors::{on_disk, unavailable, with_disk},
};

/// A sync and the call after it fail within the default `--hold`, so the requests that wait learn the cause.
const CALL_WITHIN: Duration = Duration::from_secs(4);
/// A transfer that is slower than this counts as failed.
const BYTES_PER_SECOND_MIN: u64 = 500_000;
/// The part of a file that is in memory during a transfer.
const CHUNK_BYTES: usize = 1 << 20;
/// Some servers delete the objects of one call one by one, and a longer call would miss its deadline.
const DELETIONS_AT_ONCE: usize = 20;
const HINT: &str = "check the store's URL and credentials, and that its server runs";
const HINTS_BY_CAUSE: [(&str, &str); 2] = [
    ("NoSuchBucket", "create the bucket, or correct its name in --store"),
    (
        "403 Forbidden",
        "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and that they may use the bucket",
    ),
];

/// Returns the time that a call may take, if it transfers this much.
pub(crate) fn time_for(bytes: u64) -> Duration {
    CALL_WITHIN + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

/// The objects under the URL of `--store`.
#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    pub(crate) address: Address,
}

impl Store {
    /// Prepares the use of a store. It makes no call to a server yet.
    ///
    /// # Errors
    /// The URL or the credentials are incomplete, or the folder of a `file://` store is missing.
    pub fn open(url: &str) -> Result<Self> {
        Self::at(Address::parse(url)?)
    }

    /// Does what [`Store::open`] does, but creates a missing folder.
    ///
    /// # Errors
    /// The URL or the credentials are incomplete, or the folder cannot be created.
    pub fn open_or_create(url: &str) -> Result<Self> {
        let address = Address::parse(url)?;
        if let Address::Folder(path) = &address {
            fs::create_dir_all(path).map_err(|error| on_disk("create", path, &error))?;
        }
        Self::at(address)
    }

    fn at(address: Address) -> Result<Self> {
        let objects = address.connect();
        let objects =
            objects.map_err(|error| Error::invalid(format!("cannot use the store: {}", cause(&error)), HINT))?;
        Ok(Self { objects, address })
    }

    #[cfg(test)]
    pub(crate) fn of(objects: impl ObjectStore) -> Self {
        Self {
            objects: Arc::new(objects),
            address: Address::Folder("/".into()),
        }
    }

    /// Lists the objects in a folder and below it, in any order.
    pub(crate) fn walk(&self, folder: &Path) -> impl Stream<Item = Result<ObjectMeta>> + use<> {
        stream::try_unfold(self.objects.list(Some(folder)), |mut objects| async move {
            let next = call("list", 0, objects.try_next()).await?;
            Ok(next.map(|object| (object, objects)))
        })
    }

    pub(crate) async fn list(&self, folder: &Path) -> Result<Vec<ObjectMeta>> {
        self.walk(folder).try_collect().await
    }

    pub(crate) async fn write(&self, path: &Path, content: impl Into<Bytes>) -> Result<()> {
        let written = self.objects.put(path, content.into().into());
        call("write to", 0, written).await.map(drop)
    }

    pub(crate) async fn read(&self, object: &ObjectMeta) -> Result<Bytes> {
        let content = async { self.objects.get(&object.location).await?.bytes().await };
        call("read from", object.size, content).await
    }

    /// Deletes objects, in any order. One that is gone already is no error.
    pub(crate) async fn delete(&self, paths: Vec<Path>) -> Result<()> {
        for batch in paths.chunks(DELETIONS_AT_ONCE) {
            let results = self.objects.delete_stream(stream::iter(batch.to_vec()).map(Ok).boxed());
            let deleted = results.map(|result| match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
            });
            call("delete from", 0, deleted.try_collect::<()>()).await?;
        }
        Ok(())
    }

    /// Copies an object to a new file.
    pub(crate) async fn download(&self, object: &ObjectMeta, to: &std::path::Path) -> Result<()> {
        let mut content = call("read from", 0, self.objects.get(&object.location))
            .await?
            .into_stream();
        let mut chunk = Vec::new();
        while let Some(bytes) = call("read from", 0, content.try_next()).await? {
            chunk.extend_from_slice(&bytes);
            if chunk.len() >= CHUNK_BYTES {
                append(to, std::mem::take(&mut chunk)).await?;
            }
        }
        append(to, chunk).await
    }

    /// Copies a file to an object, which appears only once it is complete.
    pub(crate) async fn upload(&self, from: &std::path::Path, to: &Path) -> Result<()> {
        let mut file = File::open(from).map_err(|error| on_disk("read", from, &error))?;
        let mut object = BufWriter::new(Arc::clone(&self.objects), to.clone()).with_max_concurrency(2);
        let mut total = 0;
        loop {
            let mut chunk = Vec::new();
            let read = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            if read.map_err(|error| on_disk("read", from, &error))? == 0 {
                break;
            }
            total += chunk.len() as u64;
            call("write to", total, object.put(chunk.into())).await?;
        }
        call("write to", total, async { Ok(object.shutdown().await) })
            .await?
            .map_err(|error| failure("write to", &error))
    }
}

async fn append(path: &std::path::Path, bytes: Vec<u8>) -> Result<()> {
    with_disk("write", path, move |path| {
        File::options().create(true).append(true).open(path)?.write_all(&bytes)
    })
    .await
}

async fn call<T>(action: &str, bytes: u64, work: impl Future<Output = object_store::Result<T>>) -> Result<T> {
    let limit = time_for(bytes);
    match timeout(limit, work).await {
        Ok(result) => result.map_err(|error| failure(action, &error)),
        Err(_) => Err(unavailable(
            format!("cannot {action} the store: it has not responded within {limit:?}"),
            HINT,
        )),
    }
}

fn failure(action: &str, error: &(dyn StdError + 'static)) -> Error {
    let cause = cause(error);
    let known = HINTS_BY_CAUSE.iter().find(|(sign, _)| cause.contains(sign));
    unavailable(
        format!("cannot {action} the store: {cause}"),
        known.map_or(HINT, |(_, hint)| hint),
    )
}

/// Returns the innermost cause. Of a response it keeps the status and S3's code, because the rest can repeat a credential.
fn cause(mut error: &(dyn StdError + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    let text = error.to_string();
    let Some((_, response)) = text.split_once("status code: ") else {
        return text.split(['<', '\n']).next().unwrap_or_default().trim().to_owned();
    };

    let status = response.split(':').next().unwrap_or_default();
    match response.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')) {
        Some((code, _)) => format!("it responded with {status} ({code})"),
        None => format!("it responded with {status}"),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn cause_of_a_refusal_repeats_no_credential() {
        let body = "<?xml?><Error><Code>InvalidAccessKeyId</Code><AWSAccessKeyId>AKIA1</AWSAccessKeyId></Error>";
        let error = io::Error::other(format!("Server returned non-2xx status code: 403 Forbidden: {body}"));
        assert_eq!(cause(&error), "it responded with 403 Forbidden (InvalidAccessKeyId)");
        assert!(failure("list", &error).hint().contains("AWS_ACCESS_KEY_ID"));
    }
}
