//! The dependencies that an application gets with the crate `meshkit`, and those of the shipped programs.

use std::{collections::BTreeSet, process::Command};

use super::{
    source::{code, mentions, without_tests},
    tree::{File, Tree},
};

const AUDIT_ONLY: [&str; 4] = ["meshkit-statemachine", "meshkit-api-records", "bincode", "x509-parser"];

/// Returns the names of the packages that a package needs if it is built alone.
fn packages(package: &str, features: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--frozen",
            "--package",
            package,
            "--edges=no-dev",
            "--prefix=none",
            "--features",
            features,
        ])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines()
        .filter_map(|line| Some(line.split_once(' ')?.0.to_owned()))
        .collect()
}

#[test]
fn only_the_audit_feature_brings_the_state_machine() {
    let (plain, audit) = (packages("meshkit", ""), packages("meshkit", "audit"));
    for name in AUDIT_ONLY {
        assert!(!plain.contains(name), "see `cargo tree -p meshkit -i {name}`");
        assert!(audit.contains(name), "{name}");
    }
}

#[test]
fn the_tower_layer_brings_neither_sqlite_nor_an_s3_client() {
    let (layer, programs) = (packages("meshkit", "tower"), packages("meshkit-cli", ""));
    for name in [
        "libsqlite3-sys",
        "object_store",
        "reqwest",
        "clap",
        "meshkit-agent-keeper",
    ] {
        assert!(!layer.contains(name), "see `cargo tree -p meshkit -F tower -i {name}`");
        assert!(programs.contains(name), "{name}");
    }
}

#[test]
fn only_the_simulation_brings_the_planted_bugs() {
    let has_switch = |package| packages(package, "").contains("meshkit-chaos-plants");
    assert!(has_switch("meshkit-chaos"));
    for package in ["meshkit", "meshkit-node", "meshkit-cli", "meshkit-bench"] {
        assert!(!has_switch(package), "{package}");
    }
}

/// Returns true if a source file is compiled without the feature `audit`, yet names something that needs it.
fn needs_audit(file: &File) -> bool {
    let module = file
        .path
        .strip_prefix("api/client/src/")
        .and_then(|path| path.split(['/', '.']).next());
    let is_plain = module.is_some_and(|module| !["audit", "backup", "tail"].contains(&module)) && !file.is_test();
    is_plain && {
        let code = code(without_tests(&file.text));
        let crates = ["statemachine", "api_records", "x509_parser"];
        crates.iter().any(|name| !mentions(&code, name).is_empty())
            || ["audit::", "backup::", "tail::"].iter().any(|path| code.contains(path))
    }
}

/// The workspace always builds the SDK with `audit`, so its build would not notice such a file.
#[test]
fn the_plain_sdk_names_nothing_of_the_audit_feature() {
    assert!(needs_audit(&File::new(
        "api/client/src/router.rs",
        "use statemachine::Hash;"
    )));
    for file in Tree::load().sources() {
        assert!(!needs_audit(&file), "{}", file.path);
    }
}
