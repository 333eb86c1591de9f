//! A file with end-to-end tests exports nothing: shared code belongs to the harness, or to a file without tests.

use super::imports;
use super::tree::File;

/// Lines that start with one of these define tests.
const TEST_MARKS: [&str; 4] = ["#[test]", "#[tokio::test", "on_one_mesh!", "for_each_release!"];

fn module_of(file: &File) -> Option<Vec<String>> {
    let path = file.path.strip_prefix("tests/e2e/")?.strip_suffix(".rs")?;
    Some(path.trim_end_matches("/mod").split('/').map(str::to_owned).collect())
}

fn has_tests(file: &File) -> bool {
    let mut lines = file.text.lines();
    lines.any(|line| TEST_MARKS.iter().any(|mark| line.starts_with(mark)))
}

/// Returns the places that import from another file with tests.
pub fn complaints(files: &[File]) -> Vec<String> {
    let modules: Vec<_> = files.iter().filter_map(|file| Some((module_of(file)?, file))).collect();
    if !modules.iter().any(|(_, file)| has_tests(file)) {
        return vec!["cannot check tests/e2e: it has no tests".to_owned()];
    }
    let mut complaints = Vec::new();
    for (module, file) in &modules {
        for import in imports::scan(module, &file.text).paths {
            let outer = modules.iter().filter(|(outer, _)| import.path.starts_with(outer));
            if let Some((owner, source)) = outer.max_by_key(|(outer, _)| outer.len())
                && owner != module
                && has_tests(source)
                // A lone name in code that equals a module's is a variable or a function.
                && (import.binding.is_some() || import.path != *owner)
            {
                complaints.push(format!(
                    "{}:{}: imports from {}, which has tests. Move the item to tests/harness, or to a file without tests",
                    file.path, import.line, source.path
                ));
            }
        }
    }
    complaints
}

fn check_planted(path: &str, text: &str) -> usize {
    let files = [
        ("storage/mod.rs", "mod backup; mod data;"),
        (
            "storage/backup.rs",
            "mod files;\n#[test]\nfn saves() { files::list(); }",
        ),
        ("storage/backup/files.rs", ""),
        ("storage/data.rs", ""),
        ("cli/flags.rs", "on_one_mesh! { options; parses, }"),
        (path, text),
    ];
    complaints(&files.map(|(path, text)| File::new(&format!("tests/e2e/{path}"), text))).len()
}

#[test]
fn import_from_a_file_with_tests_is_found() {
    for (path, text) in [
        ("storage/a.rs", "use super::{backup::Load, data::copy};"),
        ("storage/a.rs", "use super::backup as other;"),
        ("storage/backup/a.rs", "use super::Load;"),
        ("watch/a.rs", "fn f() { crate::cli::flags::options(); }"),
    ] {
        assert_eq!(check_planted(path, text), 1, "{text}");
    }
}

#[test]
fn import_from_a_file_without_tests_is_allowed() {
    for (path, text) in [
        ("storage/a.rs", "use super::{Shared, data::copy};"),
        ("storage/backup/a.rs", "use super::files::list;"),
        ("cli/mod.rs", "mod flags; fn f(flags: u8) {}"),
        ("watch/a.rs", "use harness::storage::backup; // crate::cli::flags"),
    ] {
        assert_eq!(check_planted(path, text), 0, "{text}");
    }
}
