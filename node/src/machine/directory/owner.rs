//! Keeps root from writing into the data directory of another user, whose node could not open root's files.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use super::directory_failure;
use crate::exit::Failure;

/// The files that a node and a witness replace as they run. Their owner is the user that last ran the service.
const SERVICE_FILES: [&str; 2] = ["IDENTITY", "WITNESS"];

/// Makes a command that runs as root continue as the directory's user. Does nothing for other users.
///
/// Only this thread and those that it starts afterwards change their user, so call this before a store is opened.
///
/// # Errors
/// Exit 3 if the system forbids the change.
pub fn become_owner(path: &Path) -> Result<(), Failure> {
    let Some(owned) = owned_by_another_user(path) else {
        return Ok(());
    };
    let user = Uid::from_raw(owned.uid());
    let group = Gid::from_raw(owned.gid());

    // The user comes last, because only root may change the groups.
    set_thread_groups(&[])
        .and_then(|()| set_thread_res_gid(group, group, group))
        .and_then(|()| set_thread_res_uid(user, user, user))
        .map_err(|_| refusal(path, &owned))
}

/// Fails if this process runs as root, and the directory is another user's.
pub(super) fn refuse_root(path: &Path) -> Result<(), Failure> {
    owned_by_another_user(path).map_or(Ok(()), |owned| Err(refusal(path, &owned)))
}

fn refusal(path: &Path, owned: &Metadata) -> Failure {
    let user = owned.uid();
    let why = format!(
        "cannot use it as root: it belongs to user {user}, whose node could not open root's files. Run the command \
         with `sudo -u '#{user}'`. If the node is meant to run as root, give root the directory with `chown -R`"
    );
    directory_failure(path, &why)
}

/// Returns the metadata that names the directory's user, if this process would create root's files there instead.
fn owned_by_another_user(path: &Path) -> Option<Metadata> {
    if !geteuid().is_root() {
        return None;
    }

    // A directory that does not exist yet is meant for the user of its parent.
    let path = std::path::absolute(path).ok()?;
    let folder = path.ancestors().find(|ancestor| ancestor.exists())?;
    let service_file = SERVICE_FILES.iter().find_map(|name| fs::metadata(path.join(name)).ok());
    let owned = service_file.or_else(|| fs::metadata(folder).ok())?;

    (owned.uid() != 0 && !maps_root_to_another_user(folder)).then_some(owned)
}

/// Returns true for a file system that gives root's new files to another user, as NFS does with `root_squash`.
fn maps_root_to_another_user(folder: &Path) -> bool {
    let nameless = tempfile::tempfile_in(folder).and_then(|file| file.metadata());
    nameless.is_ok_and(|file| file.uid() != 0)
}
