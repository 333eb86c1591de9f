//! Warnings about the way in which a service uses `{dir}`. All keys run the same service, so each is logged only once.

use std::{collections::BTreeSet, fs, path::Path};

use parking_lot::Mutex;

use crate::{
    names::{FileName, KeyName},
    sqlite::{COMPANIONS, Header},
};

/// A service may give each file a new name, so the warnings end after this many.
const WARNINGS_MAX: usize = 20;
/// The search for strays looks at no more entries than this.
const ENTRIES_MAX: usize = 100;

/// The subjects of the warnings so far.
#[derive(Default)]
pub(crate) struct Advice(Mutex<BTreeSet<String>>);

impl Advice {
    fn is_new(&self, subject: String) -> bool {
        let mut given = self.0.lock();
        given.len() < WARNINGS_MAX && given.insert(subject)
    }

    pub fn warn_of_journal_mode(&self, key: &KeyName, file: &FileName, path: &Path) {
        if Header::read(path).is_some_and(|header| !header.is_in_wal_mode()) && self.is_new(format!("mode of {file}")) {
            tracing::warn!(
                key = key.as_str(),
                file = file.as_str(),
                "switching the database to WAL mode, which Litestream needs; if the service then reports `database is \
                 locked`, let it set `PRAGMA journal_mode = WAL` and a `busy_timeout`"
            );
        }
    }

    pub fn warn_of_strays(&self, key: &KeyName, folder: &Path, files: &BTreeSet<FileName>) {
        for name in list_strays(folder, files) {
            if self.is_new(format!("stray {name}")) {
                tracing::warn!(
                    key = key.as_str(),
                    file = name,
                    "this file in {{dir}} does not follow the key, and is lost when its process stops: if it is a SQLite \
                     database, name it with --sqlite; otherwise keep its content in a database or in shared storage"
                );
            }
        }
    }
}

/// Returns the name of a SQLite database that does not follow the key.
pub(super) fn find_stray_database(folder: &Path, files: &BTreeSet<FileName>) -> Option<String> {
    let mut strays = list_strays(folder, files).into_iter();
    strays.find(|name| {
        // Opening a named pipe would block.
        let path = folder.join(name);
        path.is_file() && Header::read(&path).is_some()
    })
}

/// Returns the files that do not follow the key. SQLite's own files count as part of their database.
fn list_strays(folder: &Path, files: &BTreeSet<FileName>) -> Vec<String> {
    let mut names = list_files(folder);
    names.retain(|name| {
        COMPANIONS.iter().all(|ending| !name.ends_with(ending)) && files.iter().all(|file| file.as_str() != name)
    });
    names
}

/// Returns the relative paths of the files in a folder and below it.
fn list_files(folder: &Path) -> Vec<String> {
    let mut names = Vec::new();
    let mut open = vec![folder.to_owned()];
    let mut budget = ENTRIES_MAX;
    while let Some(next) = open.pop() {
        for entry in fs::read_dir(next).into_iter().flatten().flatten().take(budget) {
            budget -= 1;
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                open.push(path);
            } else if let Ok(relative) = path.strip_prefix(folder) {
                names.push(relative.to_string_lossy().into_owned());
            }
        }
    }
    names
}
