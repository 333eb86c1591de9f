//! Refuses import circles between the top-level modules of a crate. A folder counts as one module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::imports::{self, Import, Imports};
use super::tree::File;

/// Stands for the items that `lib.rs` defines itself.
const ROOT: &str = "lib.rs";

/// Maps each module to the modules that it imports, with the places of the imports.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, Vec<String>>>;

struct Source<'a> {
    file: &'a File,
    module: Vec<String>,
    imports: Imports,
}

/// Returns the shortest circle through each module of the crate in `folder`, such as `raft/src`.
pub fn complaints(files: &[File], folder: &str) -> Vec<String> {
    let sources = sources(files, folder);
    let Some(root) = sources.iter().find(|source| source.module.is_empty()) else {
        return vec![format!("cannot check {folder}: it has no lib.rs")];
    };
    let owners = owners(&sources, root);
    let mut complaints = Vec::new();
    let mut graph = Graph::new();
    for Source { file, module, imports } in &sources {
        let from = module.first().map_or(ROOT, String::as_str);
        for Import { path, binding, line } in &imports.paths {
            let Some(first) = path.first() else { continue };
            let to = owners.get(first.as_str()).copied().unwrap_or(ROOT);
            let place = || format!("{}:{line}: {}", file.path, path.join("::"));
            let is_reexport = from == ROOT && binding.is_some();
            if binding.as_deref() == Some("*") && (is_reexport || first == "*") {
                complaints.push(format!(
                    "{}: cannot follow a glob through lib.rs; name the items",
                    place()
                ));
            } else if from != to && !is_reexport {
                graph.entry(from).or_default().entry(to).or_default().push(place());
            }
        }
    }
    let circles: BTreeSet<_> = graph
        .keys()
        .filter_map(|start| shortest_circle(&graph, start))
        .collect();
    complaints.extend(circles.iter().map(|circle| describe(&graph, folder, circle)));
    complaints
}

/// Scans the files in `folder` that are not test code.
fn sources<'a>(files: &'a [File], folder: &str) -> Vec<Source<'a>> {
    let scan = |file: &'a File| {
        let path = file.path.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(".rs")?;
        let module: Vec<_> = match path.trim_end_matches("/mod") {
            "lib" => Vec::new(),
            path => path.split('/').map(str::to_owned).collect(),
        };
        let imports = imports::scan(&module, &file.text);
        Some(Source { file, module, imports })
    };
    let mut sources: Vec<_> = files.iter().filter_map(scan).collect();
    let tests: Vec<_> = sources
        .iter()
        .flat_map(|source| source.imports.test_modules.clone())
        .collect();
    sources.retain(|source| !tests.iter().any(|test| source.module.starts_with(test)));
    sources
}

/// Maps each module and re-export at the crate's root to the top-level module that defines it.
fn owners<'a>(sources: &'a [Source], root: &'a Source) -> BTreeMap<&'a str, &'a str> {
    let reexports = root
        .imports
        .paths
        .iter()
        .filter_map(|import| import.binding.as_ref().zip(import.path.first()));
    let modules = sources.iter().filter_map(|source| source.module.first());
    let names = reexports.chain(modules.map(|module| (module, module)));
    let direct: BTreeMap<_, _> = names.map(|(name, owner)| (name.as_str(), owner.as_str())).collect();
    // A re-export may start with another re-export.
    let resolve = |name| (0..direct.len()).fold(name, |name, _| direct.get(name).copied().unwrap_or(name));
    direct.keys().map(|name| (*name, resolve(*name))).collect()
}

/// Returns the shortest circle through `start`, rotated so that equal circles compare equal.
fn shortest_circle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut paths = VecDeque::from([vec![start]]);
    while let Some(mut path) = paths.pop_front() {
        for &next in graph.get(path.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                let first = (0..path.len()).min_by_key(|at| path[*at])?;
                path.rotate_left(first);
                return Some(path);
            }
            if visited.insert(next) {
                paths.push_back([&path[..], &[next]].concat());
            }
        }
    }
    None
}

fn describe(graph: &Graph, folder: &str, circle: &[&str]) -> String {
    let closed = [circle, &circle[..1]].concat();
    let mut lines = vec![format!("{folder}: import circle {}", closed.join(" -> "))];
    for step in closed.windows(2) {
        lines.extend(graph[step[0]][step[1]].iter().map(|place| format!("  {place}")));
    }
    lines.join("\n")
}

/// Checks a crate in which `high` imports `low`, with `planted` files added.
fn check_planted(planted: &[(&str, &str)]) -> Vec<String> {
    let lib = "mod high; mod low;
        pub use high::{Top, inner, inner::Deep as Alias};
        pub use inner::Chained;
        pub struct Wrapper(Top);";
    let base = [("lib.rs", lib), ("high/mod.rs", "use crate::low::Bottom;")];
    let files = base.iter().chain(planted);
    let files: Vec<_> = files
        .map(|(path, text)| File::new(&format!("src/{path}"), text))
        .collect();
    complaints(&files, "src")
}

#[test]
fn circle_is_reported_once_with_the_files_that_tie_it() {
    let planted = [("low/a.rs", "\nuse crate::side::S;"), ("side.rs", "use crate::Top;")];
    let expected = "src: import circle high -> low -> side -> high
  src/high/mod.rs:1: low::Bottom
  src/low/a.rs:2: side::S
  src/side.rs:1: Top";
    assert_eq!(check_planted(&planted), [expected]);
}

#[test]
fn circle_is_found_through_every_form_of_import() {
    for planted in [
        ("low.rs", "use crate::high::*;"),
        ("low.rs", "use crate::{low::{self, A as B},\n high::{inner::{C}},};"),
        ("low.rs", "use {std::fmt, crate::high as other};"),
        ("low.rs", "fn f() { g::<crate::high::Top>(); }"),
        ("low.rs", "mod inline { fn f() {} } fn f() { super::high::f() }"),
        ("low/mod.rs", "use super::high;"),
        ("low/a.rs", "type T = super::super::Top;"),
        ("low.rs", "use crate::Alias;"),
        ("low.rs", "use crate::Chained;"),
        ("low.rs", "use crate::Wrapper;"),
        ("low.rs", "#[cfg(test)] mod tests; use crate::Top;"),
        ("low.rs", "#[cfg(test)] mod tests { fn f() {} } use crate::Top;"),
        ("low.rs", "struct S { #[cfg(test)] a: u8, b: crate::Top }"),
        ("low.rs", "#[cfg(not(test))] use crate::Top;"),
    ] {
        let found = check_planted(&[planted]).join("\n");
        assert!(found.contains("import circle high -> low"), "{planted:?}: {found}");
    }
}

#[test]
fn comments_strings_tests_and_local_paths_tie_no_circle() {
    for text in [
        "/// [`crate::Top`]\npub(crate) const A: &str = \"crate::high\";",
        "#[cfg(test)] #[allow(unused)] mod tests { use crate::Top; }",
        "#[cfg(test)] fn f<A, B>(a: [u8; 1]) -> crate::Top { crate::high::f() }",
        "mod inline { use super::high; }",
        "use other::high::Top; pub(super) fn f() {}",
    ] {
        assert_eq!(check_planted(&[("low.rs", text)]), [""; 0], "{text}");
    }
    let test_file = [
        ("low.rs", "#[cfg(test)] mod golden;"),
        ("low/golden.rs", "use crate::Top;"),
    ];
    assert_eq!(check_planted(&test_file), [""; 0]);
}

#[test]
fn crate_that_cannot_be_checked_is_refused() {
    assert!(complaints(&[], "src")[0].contains("no lib.rs"));
    assert!(complaints(&[File::new("src/lib.rs", "pub use a::*;")], "src")[0].contains("glob"));
    assert!(check_planted(&[("low.rs", "use super::*;")])[0].contains("glob"));
}
