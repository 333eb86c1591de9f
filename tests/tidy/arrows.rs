//! Dependencies between the crates point one way.

use std::collections::{BTreeMap, BTreeSet};

use super::tree::File;

/// The folders that each folder may depend on directly. Their own dependencies are allowed too.
const ARROWS: &[(&str, &[&str])] = &[
    ("proto", &[]),
    // Only with the feature `plants`.
    ("statemachine/rules", &["chaos/plants"]),
    ("statemachine", &["statemachine/rules"]),
    ("statemachine/serving", &["statemachine"]),
    ("raft", &["statemachine", "proto"]),
    ("raft/rocksdb", &["raft"]),
    ("controllers", &["raft", "statemachine/serving", "api/input"]),
    ("api/input", &[]),
    ("api/manual", &[]),
    ("api/https", &["api/input"]),
    ("api/records", &["proto", "statemachine", "api/input"]),
    ("api/quic", &[]),
    (
        "api/server",
        &[
            "raft",
            "statemachine/serving",
            "api/records",
            "api/quic",
            "api/https",
            "api/manual",
        ],
    ),
    ("replication", &["raft", "api/records"]),
    ("api/client", &["api/records", "api/quic"]),
    ("api/meshkit", &["agent/relay"]),
    (
        "node",
        &["controllers", "replication", "api/server", "api/quic", "raft/rocksdb"],
    ),
    ("tests/harness", &["api/client"]),
    ("tests/e2e", &["tests/harness"]),
    ("tests/tidy", &[]),
    ("agent/store", &["statemachine/rules"]),
    ("agent/keeper", &[]),
    ("agent/relay", &["api/client"]),
    ("agent/supervisor", &["agent/keeper", "agent/relay", "agent/store"]),
    ("agent", &["agent/supervisor"]),
    ("cli", &["agent", "api/https", "api/manual"]),
    ("tests/fleet", &["node", "tests/harness"]),
    ("chaos", &["tests/fleet", "raft", "statemachine", "tests/harness"]),
    // Any crate may use it, but only in tests.
    ("chaos/fuzz", &[]),
    ("chaos/plants", &[]),
    ("jepsen-style-tests", &["api/client", "tests/harness"]),
    ("samples/scorer", &["node"]),
    ("samples/lease", &["api/meshkit"]),
    ("bench", &["api/client", "tests/harness"]),
];

/// The tables of a manifest that name what a crate needs without its tests.
pub const BUILD_TABLES: [&str; 2] = ["dependencies", "build-dependencies"];

/// Only these manifests may name openraft or rocksdb.
const STORAGE: [&str; 2] = ["raft/Cargo.toml", "raft/rocksdb/Cargo.toml"];

fn package_of(folder: &str) -> String {
    if folder == "api/meshkit" {
        return "meshkit".to_owned();
    }
    format!("meshkit-{}", short_name(folder))
}

/// Returns `raft-rocksdb` for `raft/rocksdb`, and `harness` for `tests/harness`.
pub fn short_name(folder: &str) -> String {
    folder.trim_start_matches("tests/").replace('/', "-")
}

fn allowed(folder: &str) -> BTreeSet<&'static str> {
    let mut allowed = BTreeSet::new();
    let mut open = vec![folder.to_owned()];
    while let Some(next) = open.pop() {
        for (from, to) in ARROWS {
            if *from == next {
                for to in *to {
                    if allowed.insert(*to) {
                        open.push((*to).to_owned());
                    }
                }
            }
        }
    }
    allowed
}

/// Returns the package names of a manifest's dependencies, without dev-dependencies.
fn dependencies(manifest: &File, aliases: &BTreeMap<String, String>) -> Vec<String> {
    packages_in(manifest, &BUILD_TABLES, aliases)
}

/// Returns the folders of the workspace's crates that these tables of a manifest name.
pub fn crates_in(manifest: &File, table_names: &[&str]) -> Vec<&'static str> {
    let packages = packages_in(manifest, table_names, &aliases());
    let folders = ARROWS.iter().map(|(folder, _)| *folder);
    folders
        .filter(|folder| packages.contains(&package_of(folder)))
        .collect()
}

fn packages_in(manifest: &File, table_names: &[&str], aliases: &BTreeMap<String, String>) -> Vec<String> {
    let parsed: toml::Table = manifest.text.parse().unwrap();
    let mut tables = Vec::new();
    for &table in table_names {
        tables.extend(parsed.get(table));
        for target in parsed
            .get("target")
            .and_then(toml::Value::as_table)
            .into_iter()
            .flat_map(toml::Table::values)
        {
            tables.extend(target.get(table));
        }
    }
    let mut found = Vec::new();
    for table in tables {
        for (name, value) in table.as_table().unwrap() {
            let package = value.get("package").and_then(toml::Value::as_str).unwrap_or(name);
            found.push(aliases.get(package).map_or(package, String::as_str).to_owned());
        }
    }
    found
}

/// Returns the workspace's short names for its own packages.
fn aliases() -> BTreeMap<String, String> {
    ARROWS
        .iter()
        .map(|(folder, _)| (short_name(folder), package_of(folder)))
        .collect()
}

pub fn complaints(manifests: &[File]) -> Vec<String> {
    let aliases = aliases();
    let mut complaints = Vec::new();
    for manifest in manifests {
        let folder = manifest.path.trim_end_matches("/Cargo.toml");
        let Some((folder, _)) = ARROWS.iter().find(|(known, _)| *known == folder) else {
            complaints.push(format!(
                "{}: a crate whose place in the order of dependencies is unknown",
                manifest.path
            ));
            continue;
        };
        let allowed = allowed(folder);
        for dependency in dependencies(manifest, &aliases) {
            if let Some((to, _)) = ARROWS.iter().find(|(to, _)| package_of(to) == dependency)
                && !allowed.contains(to)
            {
                complaints.push(format!("{}: {folder} must not depend on {to}", manifest.path));
            }
        }
    }
    complaints
}

pub fn outside_raft(manifests: &[File]) -> Vec<String> {
    let mut complaints = Vec::new();
    for manifest in manifests
        .iter()
        .filter(|manifest| !STORAGE.contains(&manifest.path.as_str()))
    {
        for dependency in dependencies(manifest, &aliases()) {
            if dependency.starts_with("openraft") || dependency.contains("rocksdb-sys") || dependency == "rocksdb" {
                complaints.push(format!("{}: {dependency} belongs under raft/", manifest.path));
            }
        }
    }
    complaints
}

#[test]
fn forbidden_dependency_is_found() {
    let turned = |path: &str, text: &str| complaints(&[File::new(path, text)]);
    assert_eq!(
        turned("statemachine/Cargo.toml", "[dependencies]\nraft.workspace = true").len(),
        1
    );
    assert_eq!(
        turned(
            "controllers/Cargo.toml",
            "[dependencies]\napi-server = { workspace = true }"
        )
        .len(),
        1
    );
    assert_eq!(
        turned(
            "api/server/Cargo.toml",
            "[dependencies]\nc = { package = \"meshkit-controllers\" }"
        )
        .len(),
        1
    );
    assert_eq!(
        turned(
            "raft/Cargo.toml",
            "[target.'cfg(unix)'.dependencies]\nnode.workspace = true"
        )
        .len(),
        1
    );
    assert_eq!(
        turned("cli/Cargo.toml", "[build-dependencies]\nchaos.workspace = true").len(),
        1
    );
    assert_eq!(turned("attic/Cargo.toml", "").len(), 1);
    assert!(turned("raft/Cargo.toml", "[dev-dependencies]\nraft-rocksdb.workspace = true").is_empty());
    assert!(
        turned(
            "cli/Cargo.toml",
            "[dependencies]\nproto.workspace = true\napi-client.workspace = true"
        )
        .is_empty()
    );
}

#[test]
fn storage_dependency_outside_raft_is_found() {
    let strange = File::new(
        "node/Cargo.toml",
        "[dependencies]\nrocksdb.workspace = true\nopenraft = \"1\"",
    );
    assert_eq!(outside_raft(&[strange]).len(), 2);
    assert!(outside_raft(&[File::new("raft/Cargo.toml", "[dependencies]\nopenraft = \"1\"")]).is_empty());
}
