//! Every source file and folder that a page names in a code span exists.

use std::collections::BTreeSet;

use super::tree::File;

/// Returns the code spans of `pages` that look like a path of the repository, but match none of `paths`.
///
/// A span counts if it ends in `.rs`, or starts with a top-level folder. It may leave out leading folders. It is checked
/// up to its first part with a placeholder, such as `<verb>.rs` or `*.proto`.
pub fn complaints(pages: &[File], paths: &[String]) -> Vec<String> {
    let top_folders: BTreeSet<_> = paths.iter().filter_map(|path| first_folder(path)).collect();
    let delimited: Vec<_> = paths.iter().map(|path| format!("/{path}/")).collect();
    let is_missing = |span: &&str| {
        let is_one_name = span.chars().all(|c| c.is_alphanumeric() || "_-./<>*".contains(c));
        let starts_at_top = first_folder(span).is_some_and(|folder| top_folders.contains(folder));
        let parts = span.split_terminator('/').take_while(|part| !part.contains(['<', '*']));
        let wanted = parts.fold("/".to_owned(), |path, part| path + part + "/");
        is_one_name && (starts_at_top || span.ends_with(".rs")) && !delimited.iter().any(|path| path.contains(&wanted))
    };
    let mut complaints = Vec::new();
    for page in pages {
        let mut in_code_block = false;
        for (number, line) in (1_usize..).zip(page.text.lines()) {
            in_code_block ^= line.trim_start().starts_with("```");
            if !in_code_block {
                let missing = line.split('`').skip(1).step_by(2).filter(is_missing);
                complaints.extend(missing.map(|span| format!("{}:{number}: no such path: {span}", page.path)));
            }
        }
    }
    complaints
}

/// Returns the first folder of a path, unless it is hidden: setup scripts generate files in those.
fn first_folder(path: &str) -> Option<&str> {
    path.split_once('/')
        .map(|(folder, _)| folder)
        .filter(|folder| !folder.starts_with('.'))
}

fn check_planted(text: &str) -> Vec<String> {
    complaints(&[File::new("a.md", text)], &["cli/src/peers/drain.rs".to_owned()])
}

#[test]
fn missing_path_is_found() {
    for span in [
        "cli/src/gone.rs",
        "cli/sr",
        "cli/gone/",
        "rain.rs",
        "cli/gone/<verb>.rs",
    ] {
        let found = check_planted(&format!("Text.\nSee `x` and `{span}`."));
        assert_eq!(found, [format!("a.md:2: no such path: {span}")]);
    }
}

#[test]
fn existing_paths_placeholders_and_other_spans_pass() {
    for text in [
        "`cli/src/peers/drain.rs`, `cli/src/`, `cli/src`, `peers/drain.rs`, `drain.rs`",
        "`cli/src/<noun>/<verb>.rs`, `cli/src/*.rs`",
        "`peer/p1`, `/meshkit/peers`, `cat gone.rs`, cli/gone",
        "```sh\necho `cli/gone`\n```",
    ] {
        assert_eq!(check_planted(text), [""; 0], "{text}");
    }
}
