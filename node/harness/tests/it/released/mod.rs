//! The contract of the latest release, as its own programs wrote it. `scripts/fixtures.py` made the files in
//! `tests/released/<version>`, and they never change.

mod contract;

use std::{collections::BTreeSet, fs, io::Read as _, path::PathBuf, process::Command};

use serde_json::Value;

/// The latest release.
pub const VERSION: &str = "0.1.0";

/// Returns the path of a file of the release.
pub fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(VERSION)
        .join(name)
}

/// Returns the content of the compressed file `<name>.gz`.
pub fn unpacked(name: &str) -> Vec<u8> {
    let packed = fs::read(path(&format!("{name}.gz"))).unwrap();
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&packed[..])
        .read_to_end(&mut bytes)
        .unwrap();
    bytes
}

/// Returns the text of a compressed file of the release.
pub fn text(name: &str) -> String {
    String::from_utf8(unpacked(name)).unwrap()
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
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn released_files_are_unchanged_and_complete() {
    let folder = path("");
    let sums = fs::read_to_string(folder.join("SHA256SUMS")).unwrap();
    let listed: BTreeSet<&str> = sums.lines().map(|line| line.split_once("  ").unwrap().1).collect();
    let files = fs::read_dir(&folder).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let found: BTreeSet<String> = names.filter(|name| name != "SHA256SUMS").collect();
    assert!(
        found.iter().map(String::as_str).eq(listed.iter().copied()),
        "{found:?}, not {listed:?}"
    );
    let check = Command::new("sha256sum")
        .args(["--check", "--strict", "--quiet", "SHA256SUMS"])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stdout));
}
