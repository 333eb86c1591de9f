//! Reads the audit trail, from the API and from the files of a node.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use proto::v1::audit_record::Outcome;
use serde_json::Value;

use super::clients::{client, wait};
use crate::Mesh;

/// Returns the whole audit trail, oldest first.
pub fn audit(mesh: &Mesh) -> Vec<proto::v1::AuditRecord> {
    let client = client(mesh, "observe");
    let mut records = Vec::new();
    let mut cursor = String::new();
    loop {
        let request = proto::v1::ListAuditRecordsRequest {
            limit: 500,
            cursor,
            ..Default::default()
        };
        let page = wait(client.list_audit_records(request)).unwrap().message;
        records.extend(page.items);
        if page.next_cursor.is_empty() {
            return records;
        }
        cursor = page.next_cursor;
    }
}

/// Asserts that `mesh audit verify` passes on every node.
pub fn verify_audit(mesh: &Mesh) {
    for node in mesh.ids() {
        mesh.mesh_at(node, ["audit", "verify"]).unwrap().ok().unwrap();
    }
}

/// Returns how often each peer was registered, by the audit trail.
pub fn registered(mesh: &Mesh) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    for record in audit(mesh) {
        if record.action == "peers.register" && record.outcome() == Outcome::Applied {
            let id = record.target.strip_prefix("peer/").unwrap().to_owned();
            *found.entry(id).or_default() += 1;
        }
    }
    found
}

/// Returns the folder of a node's audit files.
pub fn audit_folder(mesh: &Mesh, node: u64) -> PathBuf {
    mesh.node(node).unwrap().data.join("audit")
}

/// Returns the lines of a node's audit files, oldest first.
pub fn audit_lines(directory: &Path) -> Vec<Value> {
    let mut files: Vec<PathBuf> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    let text = match files.iter().map(fs::read_to_string).collect::<io::Result<String>>() {
        // The node rotated a file away after it was listed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return audit_lines(directory),
        text => text.unwrap(),
    };
    // The last line may be incomplete.
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
