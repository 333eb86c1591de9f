//! The stored files of each release, and the contract of the latest one, as their own programs wrote them.
//! `scripts/fixtures.py` made the files in `tests/released/<version>`, and they never change.
//!
//! Only the tests in [`upgrade`] run the latest release's programs.

mod checksums;
mod contract;
mod layer;
mod one_node;
mod stored_files;
mod upgrade;

use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use harness::{Output, Programs, root};
use serde_json::Value;
use statemachine::{
    FEATURE_LEVEL_MIN,
    backup::{Decoder, Part},
    rows::Table,
};
use tempfile::TempDir;

/// A release, and its files.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    pub version: &'static str,
    /// The highest feature level that it supports.
    pub level: u32,
}

pub const FIRST: Release = Release {
    version: "0.1.0",
    level: 2,
};

pub const SECOND: Release = Release {
    version: "0.2.0",
    level: 3,
};

pub const THIRD: Release = Release {
    version: "0.3.0",
    level: 4,
};

pub const FOURTH: Release = Release {
    version: "0.4.0",
    level: 5,
};

pub const FIFTH: Release = Release {
    version: "0.5.0",
    level: 6,
};

/// The release whose programs `scripts/released.sh` builds.
pub const LATEST: Release = FIFTH;

/// Defines one test per release for each of these functions, which take a [`Release`].
/// `from SECOND:` leaves out the earlier releases.
macro_rules! for_each_release {
    (@FIRST $($test:tt)*) => {
        $crate::release::for_each_release!(@one release_0_1_0 FIRST $($test)*);
        $crate::release::for_each_release!(@SECOND $($test)*);
    };
    (@SECOND $($test:tt)*) => {
        $crate::release::for_each_release!(@one release_0_2_0 SECOND $($test)*);
        $crate::release::for_each_release!(@THIRD $($test)*);
    };
    (@THIRD $($test:tt)*) => {
        $crate::release::for_each_release!(@one release_0_3_0 THIRD $($test)*);
        $crate::release::for_each_release!(@FOURTH $($test)*);
    };
    (@FOURTH $($test:tt)*) => {
        $crate::release::for_each_release!(@one release_0_4_0 FOURTH $($test)*);
        $crate::release::for_each_release!(@FIFTH $($test)*);
    };
    (@FIFTH $($test:tt)*) => {
        $crate::release::for_each_release!(@one release_0_5_0 FIFTH $($test)*);
    };
    (@one $name:ident $release:ident $(#[$attribute:meta])* $test:ident) => {
        #[test]
        $(#[$attribute])*
        fn $name() {
            super::$test($crate::release::$release);
        }
    };
    (from $first:ident: $($(#[$attribute:meta])* $test:ident),* $(,)?) => {$(
        mod $test {
            $crate::release::for_each_release!(@$first $(#[$attribute])* $test);
        }
    )*};
    ($($tests:tt)*) => {
        $crate::release::for_each_release!(from FIRST: $($tests)*);
    };
}
pub(crate) use for_each_release;

impl Release {
    /// Returns the path of a file of the release.
    pub fn path(self, name: &str) -> PathBuf {
        root().join("tests/released").join(self.version).join(name)
    }

    /// Returns the content of the compressed file `<name>.gz`.
    pub fn unpacked(self, name: &str) -> Vec<u8> {
        let packed = fs::read(self.path(&format!("{name}.gz"))).unwrap();
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&packed[..])
            .read_to_end(&mut bytes)
            .unwrap();
        bytes
    }

    /// Returns the text of a compressed file of the release.
    pub fn text(self, name: &str) -> String {
        String::from_utf8(self.unpacked(name)).unwrap()
    }

    /// Unpacks the archives `<name>.tar.gz` into a new folder.
    pub fn folder(self, archives: &[&str]) -> TempDir {
        let folder = tempfile::Builder::new().prefix("meshkit-test-").tempdir().unwrap();
        for name in archives {
            let packed = fs::File::open(self.path(&format!("{name}.tar.gz"))).unwrap();
            let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(packed));
            archive.unpack(folder.path()).unwrap();
        }
        folder
    }
}

/// Returns true if `found` contains all of `wanted`, which is JSON from the release. It does not compare tokens, which
/// are opaque, or sentences, which a release may reword.
pub fn includes(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::Object(found), Value::Object(wanted)) => wanted
            .iter()
            .filter(|(name, _)| !["token", "detail", "doc"].contains(&name.as_str()))
            .all(|(name, wanted)| found.get(name).is_some_and(|found| includes(found, wanted))),
        // Named items, such as settings, are a set that later releases add to.
        (Value::Array(found), Value::Array(wanted))
            if wanted.first().is_some_and(|item| item.get("name").is_some()) =>
        {
            let named = |wanted: &Value| found.iter().find(|found| found.get("name") == wanted.get("name"));
            wanted
                .iter()
                .all(|wanted| named(wanted).is_some_and(|found| includes(found, wanted)))
        }
        (Value::Array(found), Value::Array(wanted)) => {
            found.len() == wanted.len() && found.iter().zip(wanted).all(|(found, wanted)| includes(found, wanted))
        }
        (found, wanted) => found == wanted,
    }
}

/// Returns the current text of a file, by its path from the repository's root.
fn today(name: &str) -> String {
    let path = root().join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The id of the mesh that wrote the files.
pub const RELEASED_MESH_ID: &str = "shop";

/// Returns a token that is signed with the released key.
pub fn signed(folder: &Path, subject: &str, scope: &str) -> String {
    let (key, out) = (folder.join("jwt.key"), folder.join(format!("{subject}.signed")));
    let paths = [&key, &out].map(|path| path.to_str().unwrap().to_owned());
    let line = [
        "certs",
        "token",
        "--key",
        &paths[0],
        "--out",
        &paths[1],
        "--mesh",
        RELEASED_MESH_ID,
    ];
    let line = line.into_iter().chain(["--subject", subject, "--scope", scope]);
    Programs::find().unwrap().node(line).ok().unwrap();
    fs::read_to_string(out).unwrap().trim().to_owned()
}

/// Asserts that a serving mesh with a release's data has raised its level by itself, if that was too low, and no further
/// than it had to.
pub fn level_is_raised_only_as_needed(release: Release, run: impl Fn(&str) -> Output) {
    let json = |line: &str| run(&format!("{line} -o json")).ok().unwrap().json().unwrap();
    assert_eq!(
        json("upgrade status")["featureLevel"],
        release.level.max(FEATURE_LEVEL_MIN)
    );

    let raises = json("audit list --action upgrade.finalize --actor system:upgrade");
    let count = raises["items"].as_array().unwrap().len();
    assert_eq!(count, usize::from(release.level < FEATURE_LEVEL_MIN), "{raises}");
}

/// Asserts that today's `mesh` shows the items that the release's showed. `lists` has them by command.
pub fn lists_are_kept(lists: &Value, run: impl Fn(&str) -> Output) {
    for (line, wanted) in lists.as_object().unwrap() {
        let found = run(&format!("{line} -o json")).ok().unwrap().json().unwrap();
        let (found, wanted) = (without_deletions(&found["items"]), without_deletions(wanted));
        let wanted = Value::from_iter(wanted.into_iter().map(without_pending_verdict));
        let found = Value::from(found);
        assert!(wanted[0].is_object(), "{line}: {wanted}");
        assert!(includes(&found, &wanted), "{line}: {found}\nnot {wanted}");
    }
}

/// Leaves out a namespace that is being deleted. Today's node completes that deletion after a lease.
fn without_deletions(items: &Value) -> Vec<Value> {
    let items = items.as_array().unwrap().iter();
    items.filter(|item| item["phase"] != "DELETING").cloned().collect()
}

/// Removes the fields of a suspect peer that change when today's node declares it dead, after its lease.
fn without_pending_verdict(mut item: Value) -> Value {
    if item["health"] == "SUSPECT" {
        let fields = item.as_object_mut().unwrap();
        for name in ["health", "version", "etag", "changedAt", "changedRevision"] {
            fields.remove(name);
        }
    }
    item
}

/// Asserts that a manifest which the release exported still describes its mesh: there is nothing to apply, and today's
/// export has the same values. `folder` is the working folder of `run`.
pub fn manifest_changes_nothing(manifest: &str, folder: &Path, run: impl Fn(&str) -> Output) {
    fs::write(folder.join("released.yaml"), manifest).unwrap();
    run("diff -f released.yaml --prune").ok().unwrap();
    let applied = run("apply -f released.yaml --prune -o json").ok().unwrap();
    assert_eq!(applied.json().unwrap()["items"], Value::Array(Vec::new()));

    let exported = run("export").ok().unwrap().stdout;
    let mut today = exported.lines();
    assert!(manifest.lines().count() > 10, "{manifest}");
    for line in manifest.lines() {
        assert!(today.any(|found| found == line), "`{line}` is missing:\n{exported}");
    }
}

/// Returns the history rows of a backup by key. Each has a revision's canonical bytes, chain hash and digest.
fn history(backup: &[u8]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut decoder = Decoder::new();
    decoder.push(backup);
    let mut history = BTreeMap::new();
    while let Some(part) = decoder.next_part().unwrap() {
        if let Part::Rows(rows) = part {
            let rows = rows.into_iter().filter(|row| row.table() == Some(Table::History));
            history.extend(rows.map(|row| (row.key, row.value)));
        }
    }
    decoder.finish().unwrap();
    history
}
