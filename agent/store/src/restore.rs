//! Makes a local folder of a state in the store.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::{fd::OwnedFd, unix::fs::FileExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustix::fs::{
    AtFlags, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, chmodat, linkat, mkdirat, openat, symlinkat, utimensat,
};

use crate::{
    Error, FileName, KeyName, Result, Store,
    capture::{files, open_root},
    error::OnDisk as _,
    history::{State, read_pack},
    layout::Pack,
    off_runtime,
    piece::{Flaw, split_off_data, unseal},
    tree::{BLOCK_BYTES, Content, Hash, Node, Tree, hash},
};

const DOWNLOADS_AT_ONCE: usize = 16;

/// Neighbouring blocks of one file, which are neighbours in their pack too.
struct Span {
    name: FileName,
    /// The index of the first one among the file's blocks.
    index: usize,
    position: u64,
    offset: usize,
    bytes: usize,
}

impl Span {
    /// Returns true if a block follows this span directly, both in the file and in the pack.
    fn ends_at(&self, name: &FileName, position: u64, offset: usize) -> bool {
        self.position + self.bytes as u64 == position && self.offset + self.bytes == offset && self.name == *name
    }
}

/// The local folder that a restore fills.
struct Target {
    path: PathBuf,
    root: OwnedFd,
    seed: u64,
}

/// Fills an empty folder that no process uses. Returns the tree, which then has the hashes and stamps of the files.
pub(crate) async fn restore(store: &Store, key: &KeyName, state: State, path: &Path) -> Result<Tree> {
    let State { tree, mut data, .. } = state;
    let path = path.to_owned();
    let (target, mut tree, spans) = off_runtime(move || {
        let root = open_root(&path).on_disk("open", &path)?;
        let seed = tree.seed;
        let target = Target { path, root, seed };
        let spans = target.create_files(&tree)?;
        Result::<_>::Ok((Arc::new(target), tree, spans))
    })
    .await?;

    let packs = tree.packs.iter().zip(spans).filter(|(_, spans)| !spans.is_empty());
    let packs = Vec::from_iter(packs.map(|(pack, spans)| (pack.name, data.remove(&pack.name), spans)));
    drop(data);
    let mut written = stream::iter(packs)
        .map(|(pack, data, spans)| fetch_pack(store, key, Arc::clone(&target), pack, data, spans))
        .buffer_unordered(DOWNLOADS_AT_ONCE);
    while let Some(spans) = written.try_next().await? {
        for (span, hashes) in spans {
            for (block, hash) in tree.blocks_mut(&span.name)[span.index..].iter_mut().zip(hashes) {
                block.hash = hash;
            }
        }
    }

    drop(written);
    off_runtime(move || target.finish(tree)).await
}

async fn fetch_pack(
    store: &Store,
    key: &KeyName,
    target: Arc<Target>,
    pack: Pack,
    data: Option<Bytes>,
    spans: Vec<Span>,
) -> Result<Vec<(Span, Vec<Hash>)>> {
    let _turn = store.download_turn().await;
    let object = match data {
        Some(_) => Bytes::new(),
        None => read_pack(store, key, pack).await?,
    };

    off_runtime(move || {
        let data = match (data, pack) {
            (Some(data), _) => Ok(data),
            (None, Pack::Piece(_)) => unseal(&pack.to_string(), &object).and_then(split_off_data),
            (None, Pack::Data(..) | Pack::Given(..)) => unseal(&pack.to_string(), &object),
        };
        drop(object);
        let data = data.map_err(|flaw| Error::damaged_pack(&pack, flaw))?;

        let mut hashes = Vec::new();
        for spans in spans.chunk_by(|one, next| one.name == next.name) {
            let name = &spans[0].name;
            let file = target.on_disk(name, target.open(name, OFlags::empty()))?;
            for span in spans {
                let blocks = data.get(span.offset..span.offset + span.bytes);
                let blocks = blocks.ok_or_else(|| Error::damaged_pack(&pack, Flaw::Malformed))?;
                target.on_disk(name, file.write_all_at(blocks, span.position))?;
                let blocks = blocks.chunks(BLOCK_BYTES as usize);
                hashes.push(Vec::from_iter(blocks.map(|block| hash(target.seed, block))));
            }
        }
        Ok(Vec::from_iter(spans.into_iter().zip(hashes)))
    })
    .await
}

impl Target {
    fn on_disk<T>(&self, name: &FileName, result: io::Result<T>) -> Result<T> {
        result.or_else(|error| Err(error).on_disk("write", &self.path.join(name.as_path())))
    }

    fn open(&self, name: &FileName, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(openat(&self.root, name.as_path(), flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Creates the folders, and the files as holes. Returns the spans of each of the tree's packs.
    fn create_files(&self, tree: &Tree) -> Result<Vec<Vec<Span>>> {
        let mut spans = Vec::from_iter(tree.packs.iter().map(|_| Vec::<Span>::new()));
        let mut first_names = HashMap::new();
        for (name, node) in tree.iter() {
            self.on_disk(name, self.create(name, node, &mut first_names))?;

            let Some(file) = node.file() else { continue };
            for (index, block) in file.blocks.iter().enumerate() {
                let position = u64::from(block.number) * BLOCK_BYTES;
                let offset = block.offset as usize;
                let bytes = file.bytes_of(block.number) as usize;

                let spans = &mut spans[block.pack as usize];
                match spans.last_mut() {
                    Some(last) if last.ends_at(name, position, offset) => last.bytes += bytes,
                    Some(_) | None => spans.push(Span {
                        name: name.clone(),
                        index,
                        position,
                        offset,
                        bytes,
                    }),
                }
            }
        }
        Ok(spans)
    }

    fn create(&self, name: &FileName, node: &Node, first_names: &mut HashMap<u64, FileName>) -> io::Result<()> {
        let root = &self.root;
        let path = name.as_path();
        match &node.content {
            Content::Folder => mkdirat(root, path, Mode::RWXU)?,
            // Links come last, so that no name can lead through one even on a disk that ignores case.
            Content::Link(_) => {}
            Content::File(file) => match first_names.get(&file.link) {
                Some(first) => linkat(root, first.as_path(), root, path, AtFlags::empty())?,
                None => {
                    self.open(name, OFlags::CREATE | OFlags::EXCL)?.set_len(file.bytes)?;
                    if file.link != 0 {
                        first_names.insert(file.link, name.clone());
                    }
                }
            },
        }
        Ok(())
    }

    fn finish(&self, mut tree: Tree) -> Result<Tree> {
        // A folder gets its mode and its time after all that is in it.
        for (name, node) in tree.iter().rev() {
            self.on_disk(name, self.describe(name, node))?;
        }

        let files = tree.iter().filter(|(_, node)| node.file().is_some());
        for name in Vec::from_iter(files.map(|(name, _)| name.clone())) {
            let found = self.on_disk(&name, files::status(&self.root, &name).map_err(Into::into))?;
            // Any write gives the file a later time than the one that it has now.
            let node = tree.replace(&name, None).map(|node| Node {
                stamp: found.map(|found| found.stamp),
                is_settled: true,
                ..node
            });
            tree.replace(&name, node);
        }
        Ok(tree)
    }

    /// Gives an entry its mode and its time, and creates it if it is a symbolic link.
    fn describe(&self, name: &FileName, node: &Node) -> io::Result<()> {
        let root = &self.root;
        let path = name.as_path();
        match &node.content {
            Content::Link(target) => symlinkat(&target[..], root, path)?,
            Content::Folder | Content::File(_) => {
                chmodat(root, path, Mode::from_raw_mode(node.mode & 0o3777), AtFlags::empty())?;
            }
        }

        let times = Timestamps {
            last_access: Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_OMIT,
            },
            last_modification: Timespec {
                tv_sec: node.modified.0,
                tv_nsec: node.modified.1.into(),
            },
        };
        Ok(utimensat(root, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}
