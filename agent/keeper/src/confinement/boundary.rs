//! The line between the hidden paths and the rest of the file system.

use std::{
    ffi::OsStr,
    fs, io,
    mem::MaybeUninit,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{self, Component, Path, PathBuf},
};

use rustix::fs::{FileType, Mode, OFlags, RawDir, Stat, fstat, open, openat, stat};

/// A command does not start if a frozen folder has more entries. Each rule takes time, and memory of the kernel.
pub(super) const ENTRIES_MAX: usize = 100_000;
/// Linux follows no more symbolic links in one path.
const LINKS_MAX: usize = 40;

/// All its paths are absolute, and free of symbolic links.
pub(super) struct Boundary {
    hidden: Vec<PathBuf>,
    /// Each frozen folder, with the index of the first hidden path to which it leads.
    frozen: Vec<(PathBuf, usize)>,
}

impl Boundary {
    pub fn new(hidden: &[PathBuf]) -> Self {
        let mut boundary = Self {
            hidden: Vec::new(),
            frozen: Vec::new(),
        };
        boundary.freeze(Path::new("/"));

        for path in hidden {
            // A command that could replace a link on the way could give the agent a file of its own.
            let resolved = resolve(path, |holder_of_link| boundary.freeze(holder_of_link));
            if let Some(parent) = resolved.parent() {
                boundary.freeze(parent);
            }
            boundary.hidden.push(resolved);
        }

        let is_hidden = |folder: &Path| boundary.hidden.iter().any(|hidden| folder.starts_with(hidden));
        boundary.frozen.retain(|(folder, _)| !is_hidden(folder));
        boundary
    }

    /// Freezes a folder and its ancestors, for the hidden path that is added next.
    fn freeze(&mut self, folder: &Path) {
        for ancestor in folder.ancestors() {
            if self.is_frozen(ancestor) {
                return;
            }
            self.frozen.push((ancestor.to_owned(), self.hidden.len()));
        }
    }

    pub fn frozen(&self) -> impl Iterator<Item = &Path> {
        self.frozen.iter().map(|(folder, _)| folder.as_path())
    }

    pub fn is_frozen(&self, folder: &Path) -> bool {
        self.frozen().any(|frozen| frozen.as_os_str() == folder.as_os_str())
    }

    pub fn is_hidden(&self, path: &Path) -> bool {
        self.hidden.iter().any(|hidden| path.starts_with(hidden))
    }

    /// Returns the hidden path because of which a command cannot create a file in this folder, if there is one.
    pub fn cause_of_limit(&self, folder: &Path) -> Option<&PathBuf> {
        match self.frozen.iter().find(|(frozen, _)| frozen == folder) {
            Some((_, index)) => self.hidden.get(*index),
            None => self.hidden.iter().find(|hidden| folder.starts_with(hidden)),
        }
    }

    /// A hidden path that does not exist yet may become a folder.
    pub fn leads_to_hidden_folder(&self, folder: &Path) -> bool {
        self.hidden
            .iter()
            .any(|hidden| hidden.starts_with(folder) && !hidden.is_file())
    }

    /// Calls `allow` for each entry of a frozen folder that is neither hidden nor frozen itself.
    pub fn for_each_open_entry(&self, mut allow: impl FnMut(BorrowedFd<'_>)) -> io::Result<()> {
        let closed = Vec::from_iter(self.hidden.iter().map(PathBuf::as_path).chain(self.frozen()));

        // A rule belongs to a file, and not to its name. So a hard link or a bind mount must not get one either.
        let identity = |file: Stat| (file.st_dev, file.st_ino);
        let closed_files = Vec::from_iter(closed.iter().filter_map(|path| stat(*path).ok().map(identity)));

        for folder in self.frozen() {
            let closed_here = closed.iter().filter(|path| path.parent() == Some(folder));
            let closed_names = Vec::from_iter(closed_here.filter_map(|path| path.file_name()));

            for_each_name(folder, |parent, name, kind| {
                // The rules of a link's target decide.
                if kind == FileType::Symlink || closed_names.contains(&name) {
                    return;
                }
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                if let Ok(entry) = openat(parent, name, flags, Mode::empty())
                    && fstat(&entry).is_ok_and(|file| !closed_files.contains(&identity(file)))
                {
                    allow(entry.as_fd());
                }
            })?;
        }
        Ok(())
    }
}

/// Calls `visit` with the folder and each of its entries. A folder that is missing or cannot be listed has none.
///
/// It allocates nothing, because each page that a keeper touches stays with it.
pub(super) fn for_each_name(folder: &Path, mut visit: impl FnMut(BorrowedFd<'_>, &OsStr, FileType)) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(parent) = open(folder, flags, Mode::empty()) else {
        return Ok(());
    };

    let mut buffer = [MaybeUninit::uninit(); 2_048];
    let mut entries = RawDir::new(&parent, &mut buffer);
    for _ in 0..ENTRIES_MAX {
        let Some(entry) = entries.next().transpose()? else {
            return Ok(());
        };
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name != "." && name != ".." {
            visit(parent.as_fd(), name, entry.file_type());
        }
    }
    Err(io::Error::other(format!(
        "{} leads to a hidden path, and has over {ENTRIES_MAX} entries",
        folder.display()
    )))
}

/// Follows the symbolic links in a path that need not exist. Calls `on_link` with the folder of each link.
pub(super) fn resolve(path: &Path, mut on_link: impl FnMut(&Path)) -> PathBuf {
    let mut resolved = PathBuf::from("/");
    let mut rest = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut links_left = LINKS_MAX;

    'rest: loop {
        let mut components = rest.components();
        while let Some(component) = components.next() {
            match component {
                Component::ParentDir => drop(resolved.pop()),
                Component::CurDir => continue,
                Component::RootDir | Component::Prefix(_) | Component::Normal(_) => resolved.push(component),
            }

            if links_left > 0
                && let Ok(target) = fs::read_link(&resolved)
            {
                links_left -= 1;
                resolved.pop();
                on_link(&resolved);
                rest = target.join(components.as_path());
                continue 'rest;
            }
        }
        return resolved;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn folders_of_links_are_frozen_and_other_names_of_a_hidden_file_stay_closed() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        for name in ["links", "secrets", "open", "state/folders"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        for name in ["secrets/token", "secrets/public", "state/folders/other"] {
            fs::write(root.join(name), "").unwrap();
        }
        symlink("../secrets/token", root.join("links/token")).unwrap();
        symlink("loop", root.join("links/loop")).unwrap();
        fs::hard_link(root.join("secrets/token"), root.join("copy")).unwrap();

        let hidden = ["links/token", "links/loop", "state/folders/key", "state", "later/file"];
        let boundary = Boundary::new(&hidden.map(|name| root.join(name)));
        let frozen = Vec::from_iter(
            boundary
                .frozen()
                .filter_map(|path| path.strip_prefix(&root).ok()?.to_str()),
        );
        assert_eq!(frozen, ["links", "", "secrets", "later"]);

        let mut open = Vec::new();
        let note = |file: Stat| (file.st_dev, file.st_ino);
        boundary
            .for_each_open_entry(|entry| open.push(note(fstat(entry).unwrap())))
            .unwrap();
        let is_open = |name: &str| {
            let file = root.join(name).metadata().unwrap();
            open.contains(&(file.dev(), file.ino()))
        };
        assert!(["open", "secrets/public"].into_iter().all(is_open));
        assert!(
            !["", "copy", "secrets", "state", "state/folders/other"]
                .into_iter()
                .any(is_open)
        );
    }
}
