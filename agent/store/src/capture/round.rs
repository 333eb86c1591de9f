//! One round of a snapshot: it first looks at the changed names, and then brings their entries in the tree up to date.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fs, io,
    os::unix::fs::FileExt as _,
};

use rustix::{
    fs::{FileType, SeekFrom, seek},
    io::Errno,
};

use super::{
    Draft, Folder,
    files::{self, Status},
    watch::{Changed, Sweep},
};
use crate::{
    Error, ErrorKind, FileName, Result,
    error::OnDisk as _,
    tree::{BLOCK_BYTES, Block, Content, FILE_BYTES_MAX, File, Node, Size, hash},
};

const READ_BYTES: usize = 64 * 1_024;
/// Each file that a round opens adds an event, and those must not fill the kernel's queue.
const FILES_BETWEEN_NEWS: usize = 256;
const ZEROS: [u8; BLOCK_BYTES as usize] = [0; _];

/// The status of each name in a round, before any file is read.
pub(super) struct Sights {
    names: BTreeMap<FileName, Sight>,
    /// Each new file changes its folder's time, so only a sweep takes that.
    takes_times_of_folders: bool,
}

#[derive(Default)]
struct Sight {
    /// `None` if nothing that follows the key has this name.
    status: Option<Status>,
    /// False if an unchanged stamp is proof enough.
    must_read: bool,
    /// True if the listing of a folder has found it. All that is below it has then been listed too.
    is_listed: bool,
}

fn beyond_limit(limit: &str) -> Error {
    let hint = "delete files in it, or leave some behind with --exclude";
    Error::new(ErrorKind::Local, format!("the folder has more than {limit}"), hint)
}

pub(super) fn check_size(size: Size) -> Result<()> {
    size.excess(1).map_or(Ok(()), |limit| Err(beyond_limit(limit)))
}

impl Folder {
    /// Adds the file's path to the error of a call.
    fn name_failure<T, E: Into<io::Error>>(&self, name: &FileName, result: Result<T, E>) -> Result<T> {
        result.or_else(|error| Err(error).on_disk("read", &self.path.join(name.as_path())))
    }

    fn status(&self, name: &FileName) -> Result<Option<Status>> {
        let status = |name| self.name_failure(name, files::status(&self.root, name));
        if self.excluded.iter().any(|excluded| name.is_within(excluded)) {
            return Ok(None);
        }
        // SQLite keeps this index mapped, changes it at each read, and builds it anew after a crash.
        let log = name.as_bytes().strip_suffix(b"-shm");
        let log = log.and_then(|database| FileName::new(&[database, b"-wal"].concat()));
        if log.as_ref().map(status).transpose()?.flatten().is_some() {
            return Ok(None);
        }

        let follows = |found: &Status| {
            matches!(
                found.kind,
                FileType::RegularFile | FileType::Directory | FileType::Symlink
            )
        };
        let found = status(name)?.filter(follows);
        if found.is_some() && name.as_bytes().len() > FileName::BYTES_MAX {
            return Err(beyond_limit("4,000 bytes in one path"));
        }
        Ok(found)
    }

    pub(super) fn look(&mut self, changed: &Changed) -> Result<Sights> {
        let mut sights = Sights {
            names: BTreeMap::new(),
            takes_times_of_folders: changed.sweep.is_some(),
        };
        for (name, is_named) in &changed.names {
            let status = self.status(name)?;
            let sight = sights.names.entry(name.clone()).or_default();
            sight.status = status;
            sight.must_read = true;

            let is_new = *is_named || self.tree.get(name).is_none();
            if is_new && status.is_some_and(|found| found.kind == FileType::Directory) {
                self.look_below(name, false, &mut sights)?;
            }
        }

        if let Some(sweep) = changed.sweep {
            self.open_root()?;
            sights.names.values_mut().for_each(|sight| sight.is_listed = false);
            self.look_below(&FileName::root(), sweep == Sweep::Contents, &mut sights)?;
        }
        self.look_at_other_names(&mut sights)?;
        Ok(sights)
    }

    fn look_below(&mut self, top: &FileName, must_read: bool, sights: &mut Sights) -> Result<()> {
        if sights.names.get(top).is_some_and(|sight| sight.is_listed) {
            return Ok(());
        }

        let mut found = 0;
        // Most files of a large folder are unchanged, and leaving them out of the round saves most of its time.
        let mut unchanged = HashSet::new();
        let mut folders = vec![top.clone()];
        while let Some(name) = folders.pop() {
            let Some(folder) = self.name_failure(&name, files::open_folder(&self.root, &name))? else {
                continue;
            };
            if let Err(error) = self.watch.add(&folder, &name) {
                self.go_blind(error);
            }

            for child in self.name_failure(&name, files::list(folder, &name))? {
                let status = self.status(&child)?;
                if status.is_some_and(|found| found.kind == FileType::Directory) {
                    folders.push(child.clone());
                }
                found += u64::from(status.is_some());

                if !must_read && self.is_unchanged_file(&child, status) && !sights.names.contains_key(&child) {
                    unchanged.insert(child);
                    continue;
                }
                let sight = sights.names.entry(child).or_default();
                sight.status = status;
                sight.is_listed = true;
                sight.must_read |= must_read;
            }
            check_size(Size {
                entries: found,
                ..Size::default()
            })?;
        }

        // An entry that no listing has found is gone.
        for name in self.tree.names_below(top).filter(|name| !unchanged.contains(*name)) {
            sights.names.entry(name.clone()).or_default();
        }
        Ok(())
    }

    /// Returns true if a file's stamp proves its entry, and the file has no other name whose entry may depend on it.
    fn is_unchanged_file(&self, name: &FileName, status: Option<Status>) -> bool {
        let Some(found) = status else { return false };
        let Some(known) = self.tree.get(name) else { return false };

        let has_one_name = !found.has_other_names && known.file().is_some_and(|file| file.link == 0);
        found.kind == FileType::RegularFile && has_one_name && known.is_proved_by(found.stamp)
    }

    /// A write raises an event only for the name under which its file was opened.
    fn look_at_other_names(&self, sights: &mut Sights) -> Result<()> {
        let mut inodes = BTreeMap::<u64, bool>::new();
        for (name, sight) in &sights.names {
            let known = self
                .tree
                .get(name)
                .filter(|node| node.file().is_some_and(|file| file.link != 0));
            let found = sight.status.filter(|found| found.has_other_names);
            let stamps = [known.and_then(|node| node.stamp), found.map(|found| found.stamp)];
            for stamp in stamps.into_iter().flatten() {
                *inodes.entry(stamp.inode).or_default() |= sight.must_read;
            }
        }

        for (inode, must_read) in inodes {
            for name in self.tree.names_of(inode) {
                let sight = sights.names.entry(name.clone()).or_default();
                sight.status = self.status(name)?;
                sight.must_read |= must_read;
            }
        }
        Ok(())
    }

    /// Brings the entries of a round's names up to date. Returns the files that it has read, by their inodes.
    pub(super) fn update(&mut self, sights: &Sights, draft: &mut Draft) -> Result<HashMap<u64, FileName>> {
        self.check_future_size(sights)?;

        // A renamed file keeps its blocks, and its former entry may go before the new one comes.
        let mut renamed = HashMap::new();
        for (name, sight) in &sights.names {
            if let Some(found) = sight.status
                && !self.tree.names_of(found.stamp.inode).any(|known| known == name)
                && let Some(other) = self.tree.names_of(found.stamp.inode).next()
            {
                renamed.insert(name, self.tree.get(other).cloned());
            }
        }

        let mut read = HashMap::new();
        for (index, (name, sight)) in sights.names.iter().enumerate() {
            if index % FILES_BETWEEN_NEWS == FILES_BETWEEN_NEWS - 1 {
                drop(self.watch.news());
            }
            // If its folder is unknown, an event for that one follows.
            let found = match sight.status {
                Some(found) if self.tree.has_parent_of(name) => found,
                Some(_) | None => {
                    self.tree.set(name, None, &mut draft.before);
                    continue;
                }
            };
            let known = self.tree.get(name);
            let renamed = renamed.remove(name).flatten();
            let base = renamed.as_ref().or(known);

            let node = match found.kind {
                FileType::Directory => {
                    let known = known.filter(|known| known.is_folder() && !sights.takes_times_of_folders);
                    let mut node = node_of(found, Content::Folder);
                    node.modified = known.map_or(node.modified, |known| known.modified);
                    Some(node)
                }
                FileType::Symlink => {
                    let target = self.name_failure(name, files::read_link(&self.root, name))?;
                    target.map(|target| node_of(found, Content::Link(target)))
                }
                // This round has read the file under another of its names.
                _ if found.has_other_names
                    && let Some(other) = read.get(&found.stamp.inode) =>
                {
                    self.tree.get(other).cloned()
                }
                _ if !sight.must_read && base.is_some_and(|base| base.is_proved_by(found.stamp)) => {
                    let Some(renamed) = renamed else { continue };
                    Some(renamed)
                }
                _ => {
                    let file = self.read_file(name, found, base, draft)?;
                    if file.is_some() {
                        read.insert(found.stamp.inode, name.clone());
                    }
                    file.map(|file| node_of(found, Content::File(file)))
                }
            };
            self.tree.set(name, node, &mut draft.before);
        }

        for folder in BTreeSet::from_iter(sights.names.keys().map(FileName::parent)) {
            self.name_failure(&folder, files::wait_for_renames(&self.root, &folder))?;
        }
        Ok(read)
    }

    /// Refuses a folder that is too large before it is read.
    fn check_future_size(&self, sights: &Sights) -> Result<()> {
        let mut size = self.tree.size();
        for (name, sight) in &sights.names {
            size.blocks -= self.tree.get(name).map_or(0, |known| known.blocks().len() as u64);
            if let Some(found) = sight.status.filter(|found| found.kind == FileType::RegularFile) {
                size.blocks += found.bytes_on_disk.min(found.stamp.bytes).div_ceil(BLOCK_BYTES);
            }
        }
        check_size(size)
    }

    fn read_file(
        &self,
        name: &FileName,
        found: Status,
        base: Option<&Node>,
        draft: &mut Draft,
    ) -> Result<Option<File>> {
        let Some(local) = self.name_failure(name, files::open_file(&self.root, name))? else {
            return Ok(None);
        };
        let size = || self.name_failure(name, local.metadata()).map(|found| found.len());
        let is_same_file = |base: &&Node| base.stamp.is_some_and(|stamp| stamp.inode == found.stamp.inode);
        let mut file = File {
            bytes: size()?,
            link: match base.filter(is_same_file).and_then(Node::file) {
                _ if !found.has_other_names => 0,
                Some(base) if base.link != 0 => base.link,
                Some(_) | None => rand::random_range(1..=u64::MAX),
            },
            ..File::default()
        };
        if file.bytes > FILE_BYTES_MAX {
            return Err(beyond_limit("16 TiB in one file, holes included"));
        }

        let mut known = base.map_or(&[][..], Node::blocks).iter().peekable();
        let mut buffer = vec![0; READ_BYTES.min(file.bytes as usize)];
        let mut position = 0;
        while let Some(start) = self
            .name_failure(name, next_data(&local, position))?
            .filter(|start| *start < file.bytes)
        {
            let wanted = buffer.len().min((file.bytes - start) as usize);
            let length = self.name_failure(name, read_fully(&local, &mut buffer[..wanted], start))?;
            position = start + length as u64;
            if length < wanted {
                file.bytes = position;
            }
            file.is_database |= start == 0 && buffer[..length].starts_with(b"SQLite format 3\0");

            for (number, data) in ((start / BLOCK_BYTES) as u32..).zip(buffer[..length].chunks(BLOCK_BYTES as usize)) {
                if *data == ZEROS[..data.len()] {
                    continue;
                }
                let hash = hash(self.tree.seed, data);
                while known.next_if(|block| block.number < number).is_some() {}
                if let Some(same) = known.next_if(|block| block.number == number && block.hash == hash) {
                    file.blocks.push(*same);
                    continue;
                }

                let (pack_in_spool, offset) = draft.spool.add(data)?;
                file.blocks.push(Block {
                    number,
                    pack: self.tree.packs.len() as u32 + pack_in_spool,
                    offset,
                    hash,
                });
            }
            if position >= file.bytes {
                break;
            }
        }

        // The end may have looked like a hole, because a call is cutting the file.
        if position < file.bytes {
            file.bytes = size()?.clamp(position, file.bytes);
        }
        file.blocks.shrink_to_fit();
        Ok(Some(file))
    }
}

fn node_of(found: Status, content: Content) -> Node {
    Node {
        mode: found.mode,
        modified: found.stamp.modified,
        stamp: matches!(content, Content::File(_)).then_some(found.stamp),
        content,
        is_settled: found.is_settled,
    }
}

/// Returns the start of the first block from `position` on that is no hole.
fn next_data(file: &fs::File, position: u64) -> rustix::io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(position)) {
        Err(Errno::NXIO) => Ok(None),
        found => found.map(|start| Some(start - start % BLOCK_BYTES)),
    }
}

/// Fills the buffer, unless the file ends. Returns the length.
fn read_fully(file: &fs::File, buffer: &mut [u8], start: u64) -> io::Result<usize> {
    let mut length = 0;
    while length < buffer.len()
        && let more @ 1.. = file.read_at(&mut buffer[length..], start + length as u64)?
    {
        length += more;
    }
    Ok(length)
}
