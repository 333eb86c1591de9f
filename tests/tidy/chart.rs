//! The Helm chart has its own, current copies of the alert rules and the dashboards.

use std::{collections::BTreeMap, fs, path::Path};

use super::tree::Tree;

/// Returns the text of each regular file in a folder, by name. Like Flux, it follows no symbolic link.
fn regular_files(folder: &Path) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    if folder.is_symlink() {
        return files;
    }

    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_file() {
            let name = entry.file_name().into_string().unwrap();
            files.insert(name, fs::read_to_string(entry.path()).unwrap());
        }
    }
    files
}

#[test]
fn chart_has_copies_of_the_rules_and_dashboards_instead_of_links() {
    let tree = Tree::load();
    for (source, copy) in [
        ("deploy/prometheus/rules", "deploy/helm/meshkit/files/rules"),
        ("deploy/grafana/dashboards", "deploy/helm/meshkit/files/dashboards"),
    ] {
        let is_current = regular_files(&tree.root().join(source)) == regular_files(&tree.root().join(copy));
        assert!(is_current, "{copy} is not a copy of {source}: run scripts/manifests.sh");
    }
}
