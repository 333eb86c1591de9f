//! A file that an operator wants to put into a store.

use std::{
    env,
    fs::{self, File},
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use api_client::{Error, Result};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::{Connection, ErrorCode, OpenFlags};

use crate::{
    home::Home,
    sqlite::{self, Header},
};

/// A whole SQLite database that needs none of the files beside it.
pub struct LocalDatabase {
    path: PathBuf,
    /// Present if `path` is a copy of what a pipe has delivered.
    _home: Option<Home>,
}

impl LocalDatabase {
    /// Checks a file, or reads a pipe to its end. It blocks.
    ///
    /// # Errors
    /// It cannot be read, or is no whole database.
    pub fn read(path: &Path) -> Result<Self> {
        let refuse = |why: &str, hint: &str| Error::invalid(format!("cannot use {}: {why}", path.display()), hint);
        let database = if path.is_file() {
            path.canonicalize().map(|path| Self { path, _home: None })
        } else {
            Self::copy(path, Home::create(&env::temp_dir())?)
        };
        let database = database.map_err(|error| refuse(&error.to_string(), "name a SQLite database"))?;

        let size_of = |path: &Path| fs::metadata(path).map_or(0, |found| found.len());
        let copy_it = "make a whole copy with `sqlite3 FILE '.backup COPY'`, and put that in";
        for ending in ["-wal", "-journal"] {
            if size_of(&sqlite::companion(&database.path, ending)) > 0 {
                return Err(refuse(
                    &format!("some of its content may be in the `{ending}` file beside it"),
                    copy_it,
                ));
            }
        }
        match Header::read(&database.path) {
            None => Err(refuse(
                "it is no SQLite database",
                "name the database itself, and no dump or archive of it",
            )),
            Some(header) if size_of(&database.path) < header.bytes() => Err(refuse("its end is missing", copy_it)),
            Some(_) if is_damaged(&database.path) => Err(refuse(
                "it is damaged",
                "`sqlite3 FILE 'PRAGMA quick_check'` shows the damage, and `.recover` may save its content",
            )),
            Some(_) => Ok(database),
        }
    }

    fn copy(pipe: &Path, home: Home) -> io::Result<Self> {
        let path = home.path().join("database");
        io::copy(&mut File::open(pipe)?, &mut File::create(&path)?)?;
        Ok(Self {
            path,
            _home: Some(home),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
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
        Err(error) => matches!(
            error.sqlite_error_code(),
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
        ),
    }
}
