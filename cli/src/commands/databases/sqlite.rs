//! Whole SQLite databases, which need none of the files beside them.
//!
//! <https://www.sqlite.org/fileformat2.html> describes the header.

use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use agent_store::FileName;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::{Connection, ErrorCode, OpenFlags};
use tokio::task::spawn_blocking;

use super::scratch::{Scratch, disk_failure, make_writable};
use crate::failure::Failure;

/// The endings of the files in which SQLite keeps a part of a database's content.
const LOGS: [&str; 2] = ["-wal", "-journal"];

/// A whole database in a temporary folder.
pub struct WholeDatabase {
    path: PathBuf,
}

impl WholeDatabase {
    /// Copies an operator's file or pipe into `scratch`, and checks it.
    pub async fn import(source: &Path, scratch: &Scratch) -> Result<Self, Failure> {
        let source = source.to_owned();
        let path = scratch.path().join("database");
        let imported = spawn_blocking(move || copy_and_check(&source, &path).map(|()| Self { path }));
        imported.await.map_err(io::Error::other)?
    }

    /// Takes the database `name` out of a fetched `folder` in `scratch`, and recovers it as after a power cut.
    pub async fn recover(folder: &Path, name: &FileName, scratch: &Scratch) -> Result<Self, Failure> {
        let path = scratch.path().join("database");
        take_out(folder, name, &path).map_err(|error| disk_failure("move a file out of", folder, &error))?;
        if Header::read(&path).is_none() {
            return Err(Failure::usage(
                format!("cannot get {name}: it is no SQLite database"),
                "get the key's whole folder with --folder",
            ));
        }

        let name = name.clone();
        let recovered = spawn_blocking(move || apply_logs(&path, &name).map(|()| Self { path }));
        recovered.await.map_err(io::Error::other)?
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Moves the database into a temporary `folder`, where it replaces the one called `name` with its logs.
    pub fn move_into(self, folder: &Path, name: &FileName) -> Result<(), Failure> {
        check_place(folder, name)?;
        let target = folder.join(name.as_path());
        replace(&self.path, &target).map_err(|error| disk_failure("write", &target, &error))
    }
}

/// Returns the path of the file that SQLite keeps beside `database` under this ending.
pub fn companion(database: &Path, ending: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

/// Returns the ending of a log beside `database` that is not empty.
pub fn log_beside(database: &Path) -> Option<&'static str> {
    LOGS.into_iter()
        .find(|ending| size_of(&companion(database, ending)) > 0)
}

fn size_of(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |found| found.len())
}

/// Fails if a database called `name` would replace a folder, or would need a folder in place of a file or a link.
pub fn check_place(folder: &Path, name: &FileName) -> Result<(), Failure> {
    let is_folder = folder
        .join(name.as_path())
        .symlink_metadata()
        .is_ok_and(|found| found.is_dir());
    let why = match parent_that_is_no_folder(folder, name) {
        Some(parent) => format!("the key's {} is no folder", parent.display()),
        None if is_folder => "the key has a folder of that name".to_owned(),
        None => return Ok(()),
    };
    Err(Failure::usage(
        format!("cannot put {name} in: {why}"),
        "give --sqlite the whole path that your server opens inside {dir}",
    ))
}

/// Finds a file or a link among the parents of `name`. A link could lead out of `folder`.
fn parent_that_is_no_folder<'a>(folder: &Path, name: &'a FileName) -> Option<&'a Path> {
    let mut parents = name.as_path().ancestors().skip(1);
    parents.find(|parent| {
        folder
            .join(parent)
            .symlink_metadata()
            .is_ok_and(|found| !found.is_dir())
    })
}

fn replace(database: &Path, target: &Path) -> io::Result<()> {
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    for ending in LOGS {
        match fs::remove_file(companion(target, ending)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    fs::rename(database, target)
}

/// Moves a database with its logs to `target`. Links stay behind, because they can name any file of this machine.
fn take_out(folder: &Path, name: &FileName, target: &Path) -> io::Result<()> {
    if parent_that_is_no_folder(folder, name).is_some() {
        return Ok(());
    }
    make_writable(folder)?;

    for ending in [""].into_iter().chain(LOGS) {
        let file = companion(&folder.join(name.as_path()), ending);
        if file.symlink_metadata().is_ok_and(|found| found.is_file()) {
            fs::set_permissions(&file, Permissions::from_mode(0o600))?;
            fs::rename(&file, companion(target, ending))?;
        }
    }
    Ok(())
}

/// Lets SQLite roll back an unfinished transaction, and move the WAL's commits into the database.
fn apply_logs(database: &Path, name: &FileName) -> Result<(), Failure> {
    if log_beside(database).is_none() {
        return Ok(());
    }

    // This pragma does not parse the schema, which may need an extension of the service. Closing is the checkpoint.
    let applied = Connection::open_with_flags(database, OpenFlags::SQLITE_OPEN_READ_WRITE).and_then(|connection| {
        connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
        connection.close().map_err(|(_, error)| error)
    });
    match applied {
        Err(error) if is_damage(&error) => Err(Failure::new(
            "backup_damaged",
            format!("cannot get {name}: SQLite finds it damaged: {error}"),
            "get an earlier state with --at, or the files as they are with --folder",
        )),
        Err(error) => Err(disk_failure("recover", database, &error)),
        // SQLite reports no failure of that checkpoint, but it keeps the WAL then.
        Ok(()) if size_of(&companion(database, "-wal")) > 0 => {
            let error = io::Error::other("SQLite cannot write the WAL's commits to it");
            Err(disk_failure("recover", database, &error))
        }
        Ok(()) => Ok(()),
    }
}

fn copy_and_check(source: &Path, copy: &Path) -> Result<(), Failure> {
    let refuse = |why: &str, hint: &str| Failure::usage(format!("cannot use {}: {why}", source.display()), hint);
    let copy_it = "make a whole copy with `sqlite3 FILE '.backup COPY'`, and put that in";

    let mut file =
        File::open(source).map_err(|error| refuse(&error.to_string(), "name a SQLite database or a folder"))?;
    // A pipe has no real path, and no log.
    if let Some(ending) = source.canonicalize().ok().and_then(|path| log_beside(&path)) {
        let why = format!("some of its content may be in the `{ending}` file beside it");
        return Err(refuse(&why, copy_it));
    }
    let copied = File::create(copy).and_then(|mut copy| io::copy(&mut file, &mut copy));
    let bytes = copied.map_err(|error| disk_failure("copy the database to", copy, &error))?;

    match Header::read(copy) {
        None => Err(refuse(
            "it is no SQLite database",
            "name the database itself, and no dump or archive of it, or name a whole folder",
        )),
        Some(header) if bytes < header.bytes() => Err(refuse("its end is missing", copy_it)),
        Some(_) if is_damaged(copy) => Err(refuse(
            "it is damaged",
            "`sqlite3 FILE 'PRAGMA quick_check'` shows the damage, and `.recover` may save its content",
        )),
        Some(_) => Ok(()),
    }
}

/// Lets SQLite check the pages. A database that needs an extension of its service cannot be checked, and passes.
fn is_damaged(database: &Path) -> bool {
    // Without `immutable`, SQLite would leave a WAL and its index beside the file.
    let path = percent_encode(database.as_os_str().as_bytes(), NON_ALPHANUMERIC);
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let verdict = Connection::open_with_flags(format!("file:{path}?immutable=1"), flags)
        .and_then(|connection| connection.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)));
    match verdict {
        // Other findings are rows that break a constraint, with which a service can live.
        Ok(finding) => finding.starts_with("***"),
        Err(error) => is_damage(&error),
    }
}

fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    )
}

/// The header of a database file.
struct Header([u8; 100]);

impl Header {
    /// Returns `None` if the file is missing, empty, or no SQLite database.
    fn read(database: &Path) -> Option<Self> {
        let mut bytes = [0; 100];
        File::open(database).ok()?.read_exact_at(&mut bytes, 0).ok()?;
        bytes.starts_with(b"SQLite format 3\0").then_some(Self(bytes))
    }

    /// Returns the size that the file must have at least.
    fn bytes(&self) -> u64 {
        let pages = u32::from_be_bytes([self.0[28], self.0[29], self.0[30], self.0[31]]);
        let page_bytes = match u16::from_be_bytes([self.0[16], self.0[17]]) {
            1 => 65_536,
            bytes => u64::from(bytes),
        };
        u64::from(pages) * page_bytes
    }
}
