//! Runs `scripts/rustc-wrapper.sh` with `echo` as the compiler.

use std::{fs, path::Path, process::Command};

const UNIT: &str = "--crate-name one -C extra-filename=-1 --out-dir . -C opt-level=1";

fn compile(folder: &Path, kind: &str) -> String {
    let mut wrapper = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/rustc-wrapper.sh"));
    let arguments = format!("echo {UNIT} -C incremental=data {kind}");
    let output = wrapper.args(arguments.split(' ')).current_dir(folder).output();
    let printed = String::from_utf8(output.unwrap().stdout).unwrap();
    printed.strip_prefix(UNIT).unwrap().trim().to_owned()
}

#[test]
fn tests_and_lints_are_incremental_from_their_second_run_on() {
    let folder = tempfile::tempdir().unwrap();
    let (library, lint) = ("--emit=dep-info,metadata,link", "--emit=dep-info,metadata");
    let test = "--test -C opt-level=0";
    let compile = |kind| compile(folder.path(), kind);
    assert_eq!(compile(library), format!("-C incremental=data {library}"));
    assert_eq!([compile(lint), compile("--test")], [lint, test]);
    fs::write(folder.path().join("one-1.d"), "").unwrap();
    let second = [lint, test].map(|kind| format!("{kind} -C incremental=data"));
    assert_eq!([compile(lint), compile("--test")], second);
}
