//! Every error code has a page that says what happened and what to do.

use harness::root;
use proto::codes::Code;

/// Returns every error code: the general ones, and the state machine's rejection codes.
pub fn codes() -> Vec<String> {
    let general = Code::ALL
        .into_iter()
        .filter(|code| *code != Code::Rule)
        .map(|code| code.as_str().to_owned());
    let rules = statemachine::REJECTION_CODES.iter().map(|code| (*code).to_owned());
    let mut codes: Vec<_> = general.chain(rules).collect();
    codes.sort();
    codes.dedup();
    assert!(codes.len() > 20, "only {} codes were found", codes.len());
    codes
}

pub fn without_page(codes: &[String], pages: &[String]) -> Vec<String> {
    let missing = codes.iter().filter(|code| !pages.contains(code));
    missing
        .map(|code| format!("docs/errors/{code}.md is missing"))
        .collect()
}

#[test]
fn every_error_code_has_its_page() {
    let pages = std::fs::read_dir(root().join("docs/errors")).unwrap();
    let pages: Vec<String> = pages
        .map(|page| page.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned())
        .collect();
    assert_eq!(without_page(&codes(), &pages), Vec::<String>::new());
}

#[test]
fn missing_page_is_found() {
    let (codes, pages) = (
        ["not_found".to_owned(), "compacted".to_owned()],
        ["not_found".to_owned()],
    );
    assert_eq!(
        without_page(&codes, &pages),
        vec!["docs/errors/compacted.md is missing"]
    );
}
