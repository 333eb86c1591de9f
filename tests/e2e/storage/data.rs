//! Fills and copies data directories.

use std::{fs, path::Path};

use harness::{
    Mesh,
    api::{
        clients::{client, wait},
        records::{register, unique},
    },
};
use proto::v1::PatchPeerRequest;

/// Writes enough data for a snapshot to take several seconds at 1 MiB/s.
pub fn write_some_mib(mesh: &Mesh) {
    let id = unique("large");
    register(mesh, &id);
    let sdk = client(mesh, "operate");
    for n in 0..300 {
        let metadata = (0..40).map(|k| (format!("k{k}"), format!("{n}-").repeat(50)));
        wait(sdk.patch_peer(PatchPeerRequest {
            id: id.clone(),
            metadata: metadata.collect(),
            ..Default::default()
        }))
        .unwrap();
    }
}

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), &target).unwrap();
        }
    }
}
