//! The files of a release never change.

use std::{collections::BTreeSet, fs, process::Command};

use super::{Release, for_each_release};

for_each_release!(released_files_are_unchanged_and_complete);

fn released_files_are_unchanged_and_complete(release: Release) {
    let folder = release.path("");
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
