//! Stand-ins for the temporary folder and the home folder, if a hidden path freezes these. Servers create files in both.

use std::{
    env,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::fs::{Access, CWD, Mode, OFlags, access, mkdirat, openat, symlinkat};

use super::boundary::{Boundary, for_each_name, resolve};

const TEMPORARY_FOLDERS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
/// It lies in the home folder, so that its files are on the disk on which their server expects them.
const HOME_STAND_IN: &str = ".meshkit-home";

/// Returns the variables that name the stand-ins, for the folders that need one and can have one.
pub(super) fn prepare(boundary: &Boundary) -> impl Iterator<Item = (&'static str, PathBuf)> + use<> {
    let temporary = temporary_folder(boundary).map(|folder| ("TMPDIR", folder));
    let home = home_folder(boundary).map(|folder| ("HOME", folder));
    temporary.into_iter().chain(home)
}

fn temporary_folder(boundary: &Boundary) -> Option<PathBuf> {
    let is_limited = |folder: &Path| boundary.cause_of_limit(&resolve(folder, |_| {})).is_some();
    if !is_limited(&env::temp_dir()) {
        return None;
    }

    let mut folders = TEMPORARY_FOLDERS.into_iter().map(PathBuf::from);
    folders.find(|folder| !is_limited(folder) && access(folder, Access::WRITE_OK).is_ok())
}

/// The stand-in has a link to each entry of the home folder. Only the entries that a command adds are in the stand-in alone.
fn home_folder(boundary: &Boundary) -> Option<PathBuf> {
    let home = resolve(&env::home_dir()?, |_| {});
    if !boundary.is_frozen(&home) || home.parent().is_none() {
        return None;
    }

    let stand_in = home.join(HOME_STAND_IN);
    link_entries(boundary, &home, make_folder(CWD, &stand_in)?.as_fd());
    Some(stand_in)
}

fn link_entries(boundary: &Boundary, folder: &Path, stand_in: BorrowedFd<'_>) {
    let mut path = folder.to_owned();

    // The rules are made next, and they report a folder that cannot be read to its end.
    for_each_name(folder, |_, name, _| {
        path.push(name);

        // Servers also create entries in `.config` and `.local`.
        let needs_stand_in = name.as_encoded_bytes().starts_with(b".") && boundary.is_frozen(&path);
        if needs_stand_in {
            if let Some(below) = make_folder(stand_in, Path::new(name)) {
                link_entries(boundary, &path, below.as_fd());
            }
        } else if name != HOME_STAND_IN && !boundary.is_hidden(&path) {
            // The link usually exists, from an earlier start.
            symlinkat(&path, stand_in, name).ok();
        }
        path.pop();
    })
    .ok();
}

/// Follows no link, because a command could point one at a hidden folder.
fn make_folder(parent: BorrowedFd<'_>, path: &Path) -> Option<OwnedFd> {
    // The folder usually exists. If it cannot be made, the next call fails too.
    mkdirat(parent, path, Mode::RWXU).ok();

    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, path, flags, Mode::empty()).ok()
}
