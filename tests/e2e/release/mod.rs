//! The contract of each release, as its own programs wrote it. `scripts/fixtures.py` made the files in
//! `tests/released/<version>`, and they never change.

mod checksums;
mod contract;
mod elastic;
mod stored_files;
mod upgrade;

use std::{
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use harness::{Output, Programs, root};
use serde_json::Value;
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

/// The release whose programs `scripts/released.sh` builds.
pub const LATEST: Release = Release {
    version: "0.2.0",
    level: 3,
};

/// Defines one test per release for each of these functions, which take a [`Release`].
macro_rules! for_each_release {
    ($($(#[$attribute:meta])* $test:ident),* $(,)?) => {$(
        mod $test {
            #[test]
            $(#[$attribute])*
            fn release_0_1_0() {
                super::$test($crate::release::FIRST);
            }

            #[test]
            $(#[$attribute])*
            fn release_0_2_0() {
                super::$test($crate::release::LATEST);
            }
        }
    )*};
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

/// Returns true if `found` contains all of `wanted`, which is JSON from the release. Tokens are opaque and not
/// compared.
pub fn includes(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::Object(found), Value::Object(wanted)) => wanted
            .iter()
            .filter(|(name, _)| *name != "token")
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

/// Asserts that today's `mesh` shows the items that the release's showed. `lists` has them by command.
pub fn lists_are_kept(lists: &Value, run: impl Fn(&str) -> Output) {
    for (line, wanted) in lists.as_object().unwrap() {
        let found = run(&format!("{line} -o json")).ok().unwrap().json().unwrap();
        assert!(wanted[0].is_object(), "{line}: {wanted}");
        assert!(includes(&found["items"], wanted), "{line}: {found}\nnot {wanted}");
    }
}
