//! Checks of the repository's conventions.
//!
//! Each rule is a function from files to complaints. Each has a test with a planted violation, so that a broken rule is
//! noticed.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod alerts;
mod arrows;
mod banned;
mod changed;
mod chart;
mod circles;
mod dashboards;
mod doc_paths;
mod imports;
mod inputs;
mod plain_english;
mod plants;
mod promql;
mod rustc_wrapper;
mod sdk_tree;
mod skips;
mod source;
mod test_files;
mod tree;
mod unity_build;

use tree::Tree;

/// Fails with all complaints at once.
fn none(complaints: &[String]) {
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn dependencies_point_one_way() {
    none(&arrows::complaints(&Tree::load().manifests()));
}

#[test]
fn no_crate_has_an_import_circle() {
    let tree = Tree::load();
    none(&circles::complaints(&tree.sources(), &tree.manifests()));
}

#[test]
fn no_file_with_end_to_end_tests_is_imported() {
    none(&test_files::complaints(&Tree::load().sources()));
}

#[test]
fn replication_uses_nothing_that_a_simulation_cannot_replace() {
    none(&banned::unsimulated(&Tree::load().sources()));
}

#[test]
fn the_pure_core_is_pure() {
    none(&banned::impure(&Tree::load().sources()));
}

#[test]
fn openraft_and_rocksdb_are_named_only_under_raft() {
    let tree = Tree::load();
    none(&banned::outside_raft(&tree.sources()));
    none(&arrows::outside_raft(&tree.manifests()));
}

#[test]
fn bincode_stays_in_one_module() {
    none(&banned::second_bincode(&Tree::load().sources()));
}

#[test]
fn no_test_passes_by_returning_early() {
    none(&skips::complaints(&Tree::load().sources()));
}

#[test]
fn files_are_small_enough_to_read() {
    none(&source::too_long(&Tree::load().sources()));
}

#[test]
fn comments_and_documents_are_in_plain_english() {
    let files = Tree::load().matching(plain_english::is_checked);
    none(&plain_english::complaints(&files, plain_english::EXCEPTIONS));
}

#[test]
fn paths_that_pages_name_exist() {
    let tree = Tree::load();
    let pages = tree.matching(|path| path.ends_with(".md") && plain_english::is_checked(path));
    none(&doc_paths::complaints(&pages, &tree.paths()));
}

#[test]
fn every_alert_has_a_test_and_a_runbook() {
    none(&alerts::complaints(&Tree::load().docs_and_rules()));
}

#[test]
fn dashboard_panels_are_described_and_read_documented_metrics() {
    none(&dashboards::complaints(&Tree::load().docs_and_rules()));
}
