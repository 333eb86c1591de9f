//! Refuses import circles in every crate. A folder counts as one module, together with the file of the same name.
//!
//! At the top of a crate, no files and folders may form a circle, and the items of `lib.rs` count as one more module.
//! Inside a folder, no circle may pass through a subfolder. The folder's plain files may import each other, and all its
//! entries may use the items of its own `mod.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::imports::{self, Import, Imports};
use super::tree::File;

/// Stands for the items that the crate's root file defines itself.
const ROOT: &str = "crate";

/// Maximum length of a chain of re-exports. It ends the lookup of `use name::name`, which refers to itself.
const ALIAS_HOPS_MAX: usize = 8;

/// Maps each entry of a folder to the entries that it imports, with the places of the imports.
type Graph = BTreeMap<String, BTreeMap<String, Vec<String>>>;

struct Source<'a> {
    file: &'a File,
    module: Vec<String>,
    imports: Imports,
}

/// Returns the circles of every crate that has one of `manifests`.
pub fn complaints(files: &[File], manifests: &[File]) -> Vec<String> {
    let folders = manifests.iter().map(|file| file.path.replace("Cargo.toml", "src"));
    folders.flat_map(|folder| check_crate(files, &folder)).collect()
}

/// Returns the shortest circle through each module of the crate in `folder`, such as `raft/src`.
fn check_crate(files: &[File], folder: &str) -> Vec<String> {
    let sources = sources(files, folder);
    if sources.is_empty() {
        return Vec::new();
    }
    let Some(root) = sources.iter().find(|source| source.module.is_empty()) else {
        return vec![format!("cannot check {folder}: it has no lib.rs or main.rs")];
    };
    let names = Names::of(&sources, root);
    let mut complaints = Vec::new();
    let mut graphs = BTreeMap::<&[String], Graph>::new();
    for Source { file, module, imports } in &sources {
        for import in &imports.paths {
            let place = || format!("{}:{}: {}", file.path, import.line, import.path.join("::"));
            if names.is_ambiguous_glob(module, import) {
                complaints.push(format!(
                    "{}: cannot follow a glob through the crate's root; name the items",
                    place()
                ));
            } else if let Some((depth, from, to)) = names.edge(module, import) {
                let graph = graphs.entry(&module[..depth]).or_default();
                graph.entry(from).or_default().entry(to).or_default().push(place());
            }
        }
    }
    for (parent, graph) in &graphs {
        let is_checked = |entry: &&String| parent.is_empty() || names.is_folder(parent, entry);
        let starts = graph.keys().filter(is_checked);
        let circles: BTreeSet<_> = starts.filter_map(|start| shortest_circle(graph, start)).collect();
        let folder = parent.iter().fold(folder.to_owned(), |path, name| path + "/" + name);
        complaints.extend(circles.iter().map(|circle| describe(graph, &folder, circle)));
    }
    complaints
}

/// Scans the files in `folder` that are not test code.
fn sources<'a>(files: &'a [File], folder: &str) -> Vec<Source<'a>> {
    let has_library = files.iter().any(|file| file.path == format!("{folder}/lib.rs"));
    let root = if has_library { "lib" } else { "main" };
    let scan = |file: &'a File| {
        let path = file.path.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(".rs")?;
        let module: Vec<_> = match path.trim_end_matches("/mod") {
            path if path == root => Vec::new(),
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

/// The modules of a crate, and the names that its `use` items bind. All paths start at the crate's root.
struct Names<'a> {
    modules: BTreeSet<&'a [String]>,
    /// Maps each bound name to the path that it stands for.
    aliases: BTreeMap<Vec<String>, &'a [String]>,
    /// The names that occur in the root file.
    in_root: BTreeSet<&'a String>,
    /// The module whose names the root re-exports with a glob. It has every name that does not occur in the root file.
    root_glob: Option<&'a [String]>,
}

impl<'a> Names<'a> {
    fn of(sources: &'a [Source], root: &'a Source) -> Self {
        let (mut modules, mut aliases) = (BTreeSet::new(), BTreeMap::new());
        for Source { module, imports, .. } in sources {
            modules.extend((1..=module.len()).map(|length| &module[..length]));
            for Import { path, binding, .. } in &imports.paths {
                if let Some(name) = binding {
                    aliases.insert([&module[..], std::slice::from_ref(name)].concat(), &path[..]);
                }
            }
        }
        let paths = root.imports.paths.iter().map(|import| &import.path[..]);
        let in_root = paths.clone().filter_map(<[String]>::first).collect();
        let mut globs = paths.filter_map(glob_source);
        let root_glob = globs.find(|source| source.get(..1).is_some_and(|first| modules.contains(first)));
        Self {
            modules,
            aliases,
            in_root,
            root_glob,
        }
    }

    fn is_folder(&self, parent: &[String], entry: &str) -> bool {
        let path = [parent, &[entry.to_owned()]].concat();
        let is_inside = |module: &&[String]| module.len() > path.len() && module.starts_with(&path);
        self.modules.iter().any(is_inside)
    }

    /// Returns true for a glob of the root's names, and for the root's second glob of a module's names.
    fn is_ambiguous_glob(&self, module: &[String], import: &Import) -> bool {
        match glob_source(&import.path) {
            None => false,
            Some([]) => true,
            Some(source) => module.is_empty() && self.modules.contains(&source[..1]) && self.root_glob != Some(source),
        }
    }

    /// Finds the folder in which the paths of `module` and of its import part.
    ///
    /// Returns that folder's depth, the entry that imports and the entry that is imported.
    fn edge(&self, module: &[String], import: &Import) -> Option<(usize, String, String)> {
        // In the root, a re-export is no dependency, and a lone name that equals a module's is a variable or a function.
        if module.is_empty() && (import.binding.is_some() || self.modules.contains(&import.path[..])) {
            return None;
        }
        let mut path = import.path.clone();
        // An enclosing module may re-export the name, and a re-export may start with another one.
        for hop in 0..ALIAS_HOPS_MAX {
            let depth = module.iter().zip(&path).take_while(|(own, other)| own == other).count();
            let (name, from) = (path.get(..=depth)?, module.get(depth).map(String::as_str));
            if self.modules.contains(name) {
                let from = from.or((depth == 0).then_some(ROOT))?;
                return Some((depth, from.to_owned(), name[depth].clone()));
            }
            // The file's own `use` items are imports of their own.
            let alias = self.aliases.get(name).filter(|_| from.is_some() || depth == 0);
            match alias {
                Some(target) => path = [target, &path[depth + 1..]].concat(),
                None if depth > 0 || hop > 0 => return None,
                None => match self.root_glob.filter(|_| !self.in_root.contains(&path[0])) {
                    Some(source) => path = [source, &path].concat(),
                    None => return Some((0, from?.to_owned(), ROOT.to_owned())),
                },
            }
        }
        None
    }
}

/// Returns the path before the `*` of a glob.
fn glob_source(path: &[String]) -> Option<&[String]> {
    path.split_last()
        .filter(|(last, _)| *last == "*")
        .map(|(_, source)| source)
}

/// Returns the shortest circle through `start`, rotated so that equal circles compare equal.
fn shortest_circle<'a>(graph: &'a Graph, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut paths = VecDeque::from([vec![start]]);
    while let Some(mut path) = paths.pop_front() {
        for next in graph.get(*path.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                let first = (0..path.len()).min_by_key(|at| path[*at])?;
                path.rotate_left(first);
                return Some(path);
            }
            if visited.insert(next) {
                paths.push_back([&path[..], &[next.as_str()]].concat());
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
        pub use high::all::*;
        pub struct Wrapper(Top);";
    let base = [("lib.rs", lib), ("high/mod.rs", "use crate::low::Bottom;")];
    let files = base.iter().chain(planted);
    let files: Vec<_> = files
        .map(|(path, text)| File::new(&format!("src/{path}"), text))
        .collect();
    check_crate(&files, "src")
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
        ("low.rs", "use crate::Globbed;"),
        ("low.rs", "#[cfg(test)] mod tests; use crate::Top;"),
        ("low.rs", "#[cfg(test)] mod tests { fn f() {} } use crate::Top;"),
        ("low.rs", "struct S { #[cfg(test)] a: u8, b: crate::Top }"),
        ("low.rs", "#[cfg(not(test))] use crate::Top;"),
    ] {
        let found = check_planted(&[planted]).join("\n");
        assert!(found.contains("high -> low"), "{planted:?}: {found}");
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
fn circle_between_a_top_level_file_and_a_folder_is_found_in_every_crate() {
    let mut files = vec![File::new("only-tests/tests/it.rs", "")];
    for (folder, root) in [("library", "lib"), ("samples/program", "main")] {
        for (path, text) in [
            (root, "mod args; mod dev;"),
            ("args", "use crate::dev::Options;"),
            ("dev/options", "use crate::args::path;"),
        ] {
            files.push(File::new(&format!("{folder}/src/{path}.rs"), text));
        }
    }
    let manifests = ["library", "only-tests", "samples/program"];
    let manifests = manifests.map(|folder| File::new(&format!("{folder}/Cargo.toml"), ""));
    let found = complaints(&files, &manifests);
    let headlines: Vec<_> = found.iter().filter_map(|complaint| complaint.lines().next()).collect();
    let expected = ["library", "samples/program"];
    let expected = expected.map(|folder| format!("{folder}/src: import circle args -> dev -> args"));
    assert_eq!(headlines, expected);
}

#[test]
fn circle_inside_a_folder_is_found_if_it_passes_through_a_subfolder() {
    let check = |own: &str, other: &str| {
        let parent = "pub use inner::Deep; fn f() { side::f() }";
        let side = format!("{other} use super::Shared;");
        let planted = [
            ("high.rs", parent),
            (own, "use crate::high::side::S;"),
            ("high/side.rs", &side),
        ];
        check_planted(&planted).join("\n")
    };
    for import in ["use super::inner::Deep;", "use super::Deep;", "use crate::Alias;"] {
        let found = check("high/inner/deep.rs", import);
        assert!(
            found.starts_with("src/high: import circle inner -> side -> inner"),
            "{import}: {found}"
        );
        assert_eq!(check("high/inner.rs", import), "", "{import}");
    }
    assert_eq!(check("high/inner/deep.rs", ""), "");
}

#[test]
fn variable_or_foreign_glob_in_the_root_ties_no_circle() {
    let files = [
        File::new("src/lib.rs", "pub use other::*; pub fn time(cluster: u8) {}"),
        File::new("src/cluster.rs", "use crate::time;"),
    ];
    assert_eq!(check_crate(&files, "src"), [""; 0]);
}

#[test]
fn crate_that_cannot_be_checked_is_refused() {
    let module = || File::new("src/a.rs", "");
    assert!(check_crate(&[module()], "src")[0].contains("no lib.rs"));
    let two_globs = File::new("src/lib.rs", "pub use a::*; pub use a::inner::*;");
    assert!(check_crate(&[module(), two_globs], "src")[0].contains("glob"));
    assert!(check_planted(&[("low.rs", "use super::*;")])[0].contains("glob"));
}
