//! Runs `scripts/unity-cxx.sh` on a small library, with a compiler that records what it is given.

use std::{fs, path::Path, process::Command};

/// Writes its flags and its input to the object, and counts its calls.
const COMPILER: &str = r#"#!/bin/sh
[ "$1" != --version ] || exit 0
printf . >>calls
{ echo "$*" && cat; } >object
"#;

#[test]
fn a_group_is_compiled_once_for_each_set_of_flags() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    fs::write(path("rocksdb_lib_sources.txt"), "a.cc\nb.cc\n").unwrap();
    fs::write(path("script"), COMPILER).unwrap();
    // A file that this process wrote could not run while another test's new child process still shares it.
    let installed = Command::new("install").args(["script", "compiler"].map(path)).status();
    assert!(installed.unwrap().success());
    let compile = |level, source| {
        let mut wrapper = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/unity-cxx.sh"));
        wrapper.args([level, "-o", "object", source]).current_dir(folder.path());
        wrapper.env("CXX", path("compiler")).env("MESHKIT_CACHE", path("cache"));
        assert!(wrapper.output().unwrap().status.success());
        let [object, calls] = ["object", "calls"].map(|name| fs::read_to_string(path(name)).unwrap());
        (object, calls.len())
    };
    let (group, _) = compile("-O0", "rocksdb/a.cc");
    assert!(group.starts_with("-Og ") && group.ends_with("#include \"a.cc\"\n#include \"b.cc\"\n"));
    assert!(!compile("-O0", "rocksdb/b.cc").0.contains("#include"));
    assert!(compile("-O2", "rocksdb/a.cc").0.starts_with("-O2 "));
    assert_eq!(compile("-O0", "rocksdb/a.cc"), (group, 3), "it was not in the cache");
    assert_eq!(compile("-O0", "other.cc"), ("-O0 -o object other.cc\n".to_owned(), 4));
}
