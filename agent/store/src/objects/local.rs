//! A store in a folder, which is private to its user.
//!
//! `object_store` has one too. But it lists a whole history to find the newest name, and would go on writing into the
//! empty folder that a lost mount leaves.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, stream, stream::BoxStream};
use tempfile::NamedTempFile;

use super::{Backend, Object, Page, Query};
use crate::{Error, ErrorKind, Result, buffer::Buffer, off_runtime};

pub(super) const HINT: &str =
    "check the store's path, and that its disk is mounted, has free space, and belongs to this user";
/// The folder of unfinished objects. Only `prepare` creates it, so no write succeeds where the store is not mounted.
const INCOMING: &str = ".incoming";
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);
const PART_BYTES: usize = 2 << 20;
/// A deletion may remove an empty folder just after a write has created it.
const RENAMES_MAX: usize = 10;

pub(super) struct Local(Arc<Path>);

impl Local {
    pub fn new(root: PathBuf) -> Self {
        Self(root.into())
    }

    async fn with_root<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let root = Arc::clone(&self.0);
        off_runtime(move || work(&root)).await.map_err(failure)
    }
}

fn failure(error: io::Error) -> Error {
    Error::new(ErrorKind::Store, error.to_string(), HINT)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

#[async_trait]
impl Backend for Local {
    fn place(&self) -> String {
        PathBuf::from_iter(self.0.components()).display().to_string()
    }

    async fn prepare(&self) -> Result<()> {
        self.with_root(prepare).await
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<()> {
        let name = name.to_owned();
        self.with_root(move |root| put(root, &name, &content)).await
    }

    async fn get(&self, name: &str) -> Result<Option<BoxStream<'static, Result<Bytes>>>> {
        let name = name.to_owned();
        let file = self.with_root(move |root| {
            let file = unless_missing(File::open(root.join(&name)))?;
            if file.is_none() {
                // The whole store is missing, unless the object's top folder is there.
                fs::metadata(root.join(name.split('/').next().unwrap_or_default()))?;
            }
            Ok(file)
        });

        let next_part = |file: File| {
            off_runtime(move || {
                let mut part = Buffer::zeroed(PART_BYTES);
                let length = (&file).read(&mut part).map_err(failure)?;
                part.truncate(length);
                Ok((!part.is_empty()).then(|| (part.into(), file)))
            })
        };
        Ok(file.await?.map(|file| stream::try_unfold(file, next_part).boxed()))
    }

    async fn list(&self, query: &Query) -> Result<Page> {
        let query = query.clone();
        self.with_root(move |root| {
            let mut page = Page::default();
            if query.is_for_folders {
                let names = sorted_names(root, &query.folder)?;
                let folders = names.iter().filter_map(|name| name.strip_suffix('/'));
                page.objects.extend(folders.map(|name| Object::named(name.to_owned())));
            } else {
                fill_page(root, &query.folder, &query, &mut page)?;
            }
            Ok(page)
        })
        .await
    }

    async fn delete(&self, names: &[String]) -> Result<()> {
        let names = names.to_vec();
        self.with_root(move |root| {
            for name in names {
                unless_missing(fs::remove_file(root.join(&name)))?;
                let folders = Path::new(&name).ancestors().skip(1);
                for inner_folder in folders.filter(|folder| folder.components().count() > 1) {
                    // Only an empty folder can be removed.
                    if fs::remove_dir(root.join(inner_folder)).is_err() {
                        break;
                    }
                }
            }
            Ok(())
        })
        .await
    }
}

fn prepare(root: &Path) -> io::Result<()> {
    let incoming = root.join(INCOMING);
    DirBuilder::new().recursive(true).mode(0o700).create(&incoming)?;
    if let Some(parent) = root.parent() {
        // Not every user may read that folder.
        File::open(parent).and_then(|parent| parent.sync_all()).ok();
    }
    // 0.5.0 has let other users read these.
    for folder in ["keys", "puts"] {
        unless_missing(fs::set_permissions(root.join(folder), Permissions::from_mode(0o700)))?;
    }

    for entry in fs::read_dir(incoming)?.flatten() {
        let written_at = entry.metadata().and_then(|found| found.modified());
        if written_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
            unless_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

fn put(root: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(root.join(INCOMING))?;
    file.write_all(content)?;
    file.as_file().sync_all()?;

    let path = root.join(name);
    let mut file = file.into_temp_path();
    for _ in 0..RENAMES_MAX {
        match file.persist(&path) {
            // Another write may have created a folder on the way, and not synced it yet.
            Ok(()) => return sync_folders(root, &path),
            Err(failed) if failed.error.kind() == io::ErrorKind::NotFound => file = failed.path,
            Err(failed) => return Err(failed.error),
        }
        fs::metadata(&file)?;
        let folder = path.parent().unwrap_or(root);
        unless_missing(DirBuilder::new().recursive(true).mode(0o700).create(folder))?;
    }
    Err(io::ErrorKind::NotFound.into())
}

fn sync_folders(root: &Path, path: &Path) -> io::Result<()> {
    let mut folders = path.ancestors().skip(1).take_while(|folder| folder.starts_with(root));
    folders.try_for_each(|folder| File::open(folder)?.sync_all())
}

/// Returns the names in a folder as S3 would sort them, each folder with a final `/`.
fn sorted_names(root: &Path, folder: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in unless_missing(fs::read_dir(root.join(folder)))?.into_iter().flatten() {
        let entry = entry?;
        let is_folder = unless_missing(entry.file_type())?.is_some_and(|kind| kind.is_dir());
        if let Some(name) = entry.file_name().to_str() {
            names.push(format!("{folder}{name}{}", if is_folder { "/" } else { "" }));
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Opens only the folders that the page needs. A page's token is its last name.
fn fill_page(root: &Path, folder: &str, query: &Query, page: &mut Page) -> io::Result<()> {
    let after = query.token.as_deref().unwrap_or_default();
    for name in sorted_names(root, folder)? {
        if page.next.is_some() {
            break;
        }
        if name.ends_with('/') {
            if *name > *after || after.starts_with(&name) {
                fill_page(root, &name, query, page)?;
            }
        } else if *name > *after
            && let Some(found) = unless_missing(fs::metadata(root.join(&name)))?
        {
            page.next = (page.objects.len() + 1 == query.objects_max).then(|| name.clone());
            page.objects.push(Object {
                name,
                bytes: found.len(),
                written_at: found.modified()?,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;

    use super::*;
    use crate::Store;

    #[tokio::test]
    async fn folder_lists_in_order_by_pages_and_takes_no_write_without_its_mount() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("store");
        let store = Store::open_or_create(&format!("file://{}", root.display())).unwrap();
        store.prepare().await.unwrap();

        let names = ["k/1.x", "k/1/a/1", "k/1/a/2", "k/1/b/1", "k/2.x"];
        for name in names.iter().rev() {
            store.write(name, *name).await.unwrap();
        }
        for first_page in 1..=6 {
            let listed = store.listing("k/", first_page).into_stream();
            let listed: Vec<_> = listed.map_ok(|object| object.name).try_collect().await.unwrap();
            assert_eq!(listed, names);
        }
        assert_eq!(store.read("k/2.x", 9).await.unwrap().unwrap(), "k/2.x");
        assert_eq!(store.read("k/3.x", 9).await.unwrap(), None);

        fs::rename(&root, parent.path().join("away")).unwrap();
        fs::create_dir(&root).unwrap();
        assert!(store.write("k/3.x", "").await.is_err());
        assert!(store.read("k/2.x", 9).await.is_err());
    }
}
