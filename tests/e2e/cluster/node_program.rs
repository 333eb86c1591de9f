//! `meshkit-node` by itself: configuration, data directory, exit codes.

mod keys;
mod lone;
mod process;
mod saved_files;
mod service_user;

use std::{
    fs,
    path::{Path, PathBuf},
};

use self::lone::Lone;

#[test]
fn the_printed_defaults_can_be_used() {
    let lone = Lone::new();
    let defaults = lone.run(&["config", "print-default"], 0).stdout;
    fs::write(lone.path("defaults.toml"), &defaults).unwrap();
    // The file is valid, but the files that it names do not exist here.
    let refused = lone.run(&["--check-config", "--config", &lone.path("defaults.toml")], 2);
    assert!(!refused.stderr.contains("unknown"), "{}", refused.stderr);
    lone.run(&["--check-config", "--config", &lone.path("node.toml")], 0);
}

#[test]
fn configuration_errors_show_their_position() {
    let lone = Lone::new();
    lone.configure("[raft2]\n");
    lone.refuses(2, &["unknown section `[raft2]`", "did you mean `[raft]`", "node.toml:"]);
    lone.configure("[limits]\nbody_bytes_maximum = 1\n");
    lone.refuses(2, &["body_bytes_max", "^"]);
    fs::copy(lone.path("ca.crt"), lone.path("node.crt")).unwrap();
    lone.configure("");
    lone.refuses(2, &["node.crt"]);
    lone.run(&[], 2);
    lone.run(&["--no-such-flag"], 2);
}

#[test]
fn empty_node_waits_and_logs_the_next_step() {
    let lone = Lone::new();
    lone.boot_until("meshkit-node init --config FILE");
    // After it has waited to be added, the node can no longer initialize a mesh.
    let refused = lone.run(&["init", "--config", &lone.path("node.toml")], 3);
    assert!(refused.stderr.contains("already"), "{}", refused.stderr);
}

#[test]
fn initialized_node_creates_its_mesh_and_reopens_it() {
    let lone = Lone::new();
    lone.run(&["init", "--config", &lone.path("node.toml")], 0);
    lone.boot_until("the mesh is initialized");
    lone.boot_until("the node runs");
    lone.run(&["init", "--config", &lone.path("node.toml")], 3);
}

#[test]
fn damage_is_found_and_named() {
    let lone = Lone::new();
    lone.run(&["init", "--config", &lone.path("node.toml")], 0);
    lone.boot_until("the mesh is initialized");

    let marker = lone.data().join("IDENTITY");
    let good = fs::read(&marker).unwrap();
    fs::write(&marker, &good[..good.len() - 9]).unwrap();
    lone.refuses(4, &["IDENTITY"]);
    let mut flipped = good.clone();
    flipped[30] ^= 4;
    fs::write(&marker, &flipped).unwrap();
    lone.refuses(4, &["IDENTITY", "checksum"]);
    fs::remove_file(&marker).unwrap();
    lone.refuses(4, &["IDENTITY", "missing"]);
    fs::write(&marker, &good).unwrap();

    let file = newest(&lone.data().join("log"), "MANIFEST");
    let manifest = fs::read(&file).unwrap();
    let mut flipped = manifest.clone();
    flipped[manifest.len() / 2] ^= 4;
    fs::write(&file, &flipped).unwrap();
    lone.refuses(4, &["log"]);
    fs::write(&file, &manifest).unwrap();
    lone.boot_until("the node runs");
}

#[test]
fn directory_of_another_cluster_is_refused() {
    let lone = Lone::new();
    lone.run(&["init", "--config", &lone.path("node.toml")], 0);
    let text = fs::read_to_string(lone.path("node.toml"))
        .unwrap()
        .replace("cluster = \"c\"", "cluster = \"d\"");
    fs::write(lone.path("node.toml"), text).unwrap();
    let (ca, ca_key, out) = (lone.path("ca.crt"), lone.path("ca.key"), lone.path("node"));
    let identity = [
        "--mesh",
        "m",
        "--cluster",
        "d",
        "--node",
        "1",
        "--host",
        "127.0.0.1",
        "--force",
    ];
    let mut arguments = vec!["certs", "node", "--ca", &ca, "--ca-key", &ca_key, "--out", &out];
    arguments.extend(identity);
    lone.run(&arguments, 0);
    lone.refuses(3, &["belongs to cluster c"]);
}

fn newest(directory: &Path, prefix: &str) -> PathBuf {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = files
        .filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix))
        .collect();
    found.sort();
    found
        .pop()
        .unwrap_or_else(|| panic!("no {prefix} in {}", directory.display()))
}
