//! Each step's list in `scripts/check/inputs.txt` has what the step really depends on.
//!
//! A list that has a crate must have that crate's dependencies. A list that has a source file must have the files that
//! it includes, and for a test also the files that it names or imports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Component, Path, PathBuf},
    process::Command,
};

use super::{
    arrows::{BUILD_TABLES, crates_in, short_name},
    source::without_tests,
    tree::{File, Tree},
};

const LISTS: &str = "scripts/check/inputs.txt";
/// `mesh` and the end-to-end tests contain these crates, but run them only for a test that has one of [`AGENT_SIGNS`].
const AGENT_CRATES: [&str; 6] = [
    "agent",
    "agent/supervisor",
    "agent/keeper",
    "agent/relay",
    "agent/store",
    "api/meshkit",
];
const AGENT_SIGNS: [&str; 4] = ["\"agent\"", "\"databases\"", "\"proxy\"", "use meshkit::"];
/// A test that has this text starts another program, which is built from this file.
const PROGRAM_SIGNS: [(&str, &str); 5] = [
    ("Fleet::start", "tests/fleet/src/lib.rs"),
    ("\"--peers\"", "tests/fleet/src/lib.rs"),
    ("\"meshkit-sample-lease\"", "samples/lease/src/main.rs"),
    ("\"meshkit-sample-scorer\"", "samples/scorer/src/main.rs"),
    ("\"examples/peer\"", "api/client/examples/peer.rs"),
];
/// The folders in which Python tests find the modules that they import, besides their own.
const SHARED_PYTHON: &str = "api/python/tests";

type Paths = BTreeSet<String>;

/// The files of the workspace that the rules read.
struct Workspace {
    root: PathBuf,
    paths: Paths,
    /// Rust, Python and TypeScript files, by their paths.
    sources: BTreeMap<String, File>,
    /// Manifests, by their crates' folders.
    manifests: BTreeMap<String, File>,
}

impl Workspace {
    fn load() -> Self {
        let tree = Tree::load();
        let listing = output_of(
            tree.root(),
            &["git", "ls-files", "--cached", "--others", "--exclude-standard"],
        );
        let paths = listing.lines().filter(|path| tree.root().join(path).exists());
        let paths: Paths = paths.map(str::to_owned).collect();

        let is_source = |path: &str| [".rs", ".py", ".ts"].iter().any(|end| path.ends_with(end));
        let sources = tree.matching(|path| is_source(path) && paths.contains(path));
        let manifests = tree.manifests().into_iter();
        Self {
            root: tree.root().to_owned(),
            paths,
            sources: sources.into_iter().map(|file| (file.path.clone(), file)).collect(),
            manifests: manifests.map(|file| (folder_of(&file.path).to_owned(), file)).collect(),
        }
    }

    fn lists(&self) -> String {
        fs::read_to_string(self.root.join(LISTS)).unwrap()
    }

    /// Returns the paths that count for each step, as `./check` finds them.
    fn inputs(&self, lists: &str) -> BTreeMap<String, Paths> {
        let folder = tempfile::tempdir().unwrap();
        let lists_file = folder.path().join("lists");
        let paths_file = folder.path().join("paths");
        fs::write(&lists_file, lists).unwrap();
        fs::write(&paths_file, Vec::from_iter(self.paths.iter().cloned()).join("\n")).unwrap();

        let mut command = vec!["awk", "-f", "scripts/check/inputs.awk"];
        command.extend([&lists_file, &paths_file].map(|file| file.to_str().unwrap()));
        let mut inputs: BTreeMap<String, Paths> = BTreeMap::new();
        for line in output_of(&self.root, &command).lines() {
            let (step, path) = line.split_once('\t').unwrap();
            inputs.entry(step.to_owned()).or_default().insert(path.to_owned());
        }
        inputs
    }

    fn complaints(&self, lists: &str) -> Vec<String> {
        // A step only reads the files that a pattern such as `*.rs` gives it, so their dependencies do not matter.
        let words = lists
            .lines()
            .map(|line| line.split(' ').filter(|word| !word.starts_with('*')));
        let lines = words.map(|words| Vec::from_iter(words).join(" "));
        let used = self.inputs(&Vec::from_iter(lines).join("\n"));

        let mut complaints = BTreeSet::new();
        let named: BTreeMap<_, _> = self
            .sources
            .values()
            .map(|file| (&file.path, self.named_by(file)))
            .collect();
        for (step, inputs) in &self.inputs(lists) {
            // Every step has the unlisted files, and `format` has little else.
            let own = &used[step] - &used["format"];
            let needs = self.crates_needed(&own).into_iter();
            let files = own.iter().filter_map(|path| named.get_key_value(path));
            let files = files.flat_map(|(path, named)| named.iter().map(|needed| (needed.clone(), (*path).clone())));

            for (needed, user) in needs.chain(files) {
                if !inputs.contains(&needed) && !is_only_linted(step) {
                    complaints.insert(format!("{LISTS}: {step} lacks {needed}, which {user} needs"));
                }
            }
        }
        complaints.into_iter().collect()
    }

    /// Returns the manifests and root files of the crates that the crates among `own` depend on, each with its user.
    fn crates_needed(&self, own: &Paths) -> Vec<(String, String)> {
        let tests = own.iter().filter_map(|path| self.sources.get(path));
        let tests = Vec::from_iter(tests.filter(|file| drives_programs(file)));
        let runs_agent = tests
            .iter()
            .any(|file| AGENT_SIGNS.iter().any(|sign| file.text.contains(sign)));

        let mut needs = Vec::new();
        for (folder, manifest) in self.manifests.iter().filter(|(_, file)| own.contains(&file.path)) {
            let mut crates = crates_in(manifest, &BUILD_TABLES);
            let has_own_tests = tests.iter().any(|file| self.crate_of(&file.path) == Some(folder));
            if has_own_tests {
                crates.extend(crates_in(manifest, &["dev-dependencies"]));
            }
            crates.retain(|needed| runs_agent || !AGENT_CRATES.contains(needed));

            for needed in crates {
                needs.push((format!("{needed}/Cargo.toml"), folder.clone()));
                needs.push((format!("{needed}/src/lib.rs"), folder.clone()));
            }
        }
        needs
    }

    /// Returns the folder of the innermost crate that contains a Rust file.
    fn crate_of(&self, path: &str) -> Option<&String> {
        let mut folders = self.manifests.keys();
        folders.rfind(|folder| path.ends_with(".rs") && Path::new(path).starts_with(folder))
    }

    /// Returns the files that a source file includes. For a test, adds the files that it names or imports.
    fn named_by(&self, file: &File) -> Paths {
        let here = folder_of(&file.path);
        let is_test = drives_programs(file);
        let text = if is_test { &file.text } else { without_tests(&file.text) };

        let mut candidates = Vec::new();
        if file.path.starts_with("tests/e2e/") || file.path.starts_with("console/") {
            let programs = PROGRAM_SIGNS.iter().filter(|(sign, _)| text.contains(sign));
            candidates.extend(programs.map(|(_, source)| (*source).to_owned()));
            candidates.extend(imported_test_modules(file));
        }

        for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
            let is_included = ["include_str!", "include_bytes!", "#[path"]
                .iter()
                .any(|sign| line.contains(sign));
            for literal in line.split('"').skip(1).step_by(2) {
                let literal = literal.split('#').next().unwrap_or_default();
                if is_included || is_test {
                    candidates.push(joined(here, literal));
                }
                if is_test && literal.contains('/') {
                    let from_root = literal.trim_start_matches(['.', '/']);
                    candidates.extend([from_root.to_owned(), format!("docs/{from_root}")]);
                }
            }
            if let Some(module) = line.strip_prefix("from ").and_then(|rest| rest.split(' ').next())
                && is_test
            {
                candidates.extend([here, SHARED_PYTHON].map(|folder| format!("{folder}/{module}.py")));
            }
        }
        candidates
            .into_iter()
            .filter(|path| self.paths.contains(path))
            .collect()
    }
}

/// Returns the files that the `use` statements of an end-to-end test may name, in its own subject or in another.
fn imported_test_modules(file: &File) -> Vec<String> {
    let own_subject = file.path.split('/').nth(2).unwrap_or_default();
    let mut candidates = Vec::new();
    for statement in file
        .text
        .split("\nuse ")
        .skip(1)
        .filter_map(|rest| rest.split(';').next())
    {
        let words = Vec::from_iter(statement.split(|c: char| !c.is_alphanumeric() && c != '_'));
        let subjects = match words[0] {
            "crate" => words.clone(),
            "super" => vec![own_subject],
            _ => continue,
        };

        for subject in subjects {
            let modules = words.iter().chain(&["mod"]);
            candidates.extend(modules.map(|module| format!("tests/e2e/{subject}/{module}.rs")));
        }
    }
    candidates
}

/// Returns true for the steps that lint files, or test them as text, and run none of them.
fn is_only_linted(step: &str) -> bool {
    ["tidy", "docs", "python", "typescript", "console"].contains(&step)
}

/// Returns true for tests, and for the programs that test or measure other programs.
fn drives_programs(file: &File) -> bool {
    file.is_test() || file.path.starts_with("jepsen-style-tests/") || file.path.starts_with("bench/")
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Returns the path from the root that a relative path names in a folder.
fn joined(folder: &str, relative: &str) -> String {
    let mut path = PathBuf::from(folder);
    for part in Path::new(relative).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path.to_string_lossy().into_owned()
}

fn output_of(folder: &Path, command: &[&str]) -> String {
    let output = Command::new(command[0])
        .args(&command[1..])
        .current_dir(folder)
        .output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn each_list_has_the_dependencies_of_its_crates_and_tests() {
    let workspace = Workspace::load();
    super::none(&workspace.complaints(&workspace.lists()));
}

#[test]
fn entries_that_are_taken_from_the_lists_are_missed() {
    let workspace = Workspace::load();
    let mut lists = workspace.lists();
    for entry in [
        " code:api/quic",
        " docs/runbooks/nodes.md",
        " console/dist/",
        " tests/e2e/storage/data.rs",
        " api/client/examples/peer.rs",
        " @sdk @agent",
        " api/python/tests/devmesh.py",
    ] {
        assert!(lists.contains(entry), "{entry}");
        lists = lists.replace(entry, "");
    }

    let complaints = workspace.complaints(&lists).join("\n");
    for expected in [
        "campaign lacks api/quic/src/lib.rs, which api/server needs",
        "e2e-storage lacks docs/runbooks/nodes.md",
        "e2e-services lacks tests/e2e/storage/data.rs",
        "e2e-services lacks api/client/examples/peer.rs",
        "live lacks console/dist/console.js",
        "e2e-services lacks agent/src/lib.rs",
        "fencing lacks api/python/tests/devmesh.py",
    ] {
        assert!(complaints.contains(expected), "{expected}");
    }
}

#[test]
fn each_step_has_a_list_and_each_test_has_a_step() {
    let workspace = Workspace::load();
    let listing = output_of(&workspace.root, &["bash", "check", "--list"]);
    let steps: BTreeSet<_> = listing
        .lines()
        .filter_map(|line| line.split(' ').next().map(str::to_owned))
        .collect();
    let inputs = workspace.inputs(&workspace.lists());
    assert_eq!(steps, inputs.keys().cloned().collect());

    for file in workspace.sources.values() {
        let has_test = file.text.contains("#[test]") || file.text.contains("#[tokio::test");
        let Some(folder) = workspace.crate_of(&file.path).filter(|_| has_test) else {
            continue;
        };
        let step = match folder.as_str() {
            "tests/tidy" => "tidy".to_owned(),
            "tests/e2e" => format!("e2e-{}", file.path.split('/').nth(2).unwrap()),
            "chaos" if file.path.starts_with("chaos/tests/") => "simulation".to_owned(),
            _ => format!("test-{}", short_name(folder)),
        };
        let is_run = inputs.get(&step).is_some_and(|paths| paths.contains(&file.path));
        assert!(is_run, "{LISTS}: {} needs a step {step} that lists it", file.path);
    }
}

#[test]
fn each_entry_names_a_path_that_exists() {
    let workspace = Workspace::load();
    let lists = workspace.lists();
    let words = lists
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(str::split_whitespace);
    for entry in words.filter(|word| !word.starts_with('@') && !word.ends_with(':')) {
        let start = entry.trim_start_matches("code:").split('*').next().unwrap();
        let exists = workspace.paths.iter().any(|path| path.starts_with(start));
        assert!(exists, "{LISTS}: no such path: {entry}");
    }
}
