//! Compares the pages of the reference with what the code generates. `UPDATE_GOLDEN=1` rewrites them.

use std::fs;

use harness::root;

/// Reads a file, by its path from the repository's root.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Checks a whole page.
pub fn check(path: &str, expected: &str) {
    if read(path) != expected {
        let updates = std::env::var_os("UPDATE_GOLDEN").is_some();
        assert!(updates, "{path} is out of date; run this test with UPDATE_GOLDEN=1");
        fs::write(root().join(path), expected).unwrap();
    }
}

/// Checks the generated block at the end of a page. The text before it is written by hand.
pub fn check_block(path: &str, expected: &str) {
    const BEGIN: &str = "<!-- generated: begin -->\n";
    let page = read(path);
    let (introduction, _) = page.split_once(BEGIN).unwrap();
    check(
        path,
        &format!("{introduction}{BEGIN}{expected}\n<!-- generated: end -->\n"),
    );
}
