//! The files of the workspace.

use std::path::{Path, PathBuf};

/// A file of the workspace: its path from the root, and its text.
pub struct File {
    pub path: String,
    pub text: String,
}

impl File {
    pub fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    /// Returns true for test and benchmark files.
    pub fn is_test(&self) -> bool {
        let below =
            |folder: &str| self.path.starts_with(&format!("{folder}/")) || self.path.contains(&format!("/{folder}/"));
        below("tests") || below("benches") || self.path.ends_with("/tests.rs")
    }

    /// Returns true for generated files.
    pub fn is_generated(&self) -> bool {
        self.path.contains("/generated/")
    }
}

pub struct Tree {
    root: PathBuf,
}

impl Tree {
    pub fn load() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .unwrap()
            .to_owned();
        assert!(root.join("proto").is_dir(), "{} is not the workspace", root.display());
        Self { root }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn sources(&self) -> Vec<File> {
        let files = self.files(|path| path.extension().is_some_and(|extension| extension == "rs"));
        assert!(files.len() > 100, "only {} source files were found", files.len());
        files
    }

    pub fn manifests(&self) -> Vec<File> {
        let files = self.files(|path| path.file_name().is_some_and(|name| name == "Cargo.toml"));
        files.into_iter().filter(|file| file.path != "Cargo.toml").collect()
    }

    pub fn docs_and_rules(&self) -> Vec<File> {
        self.files(|path| {
            let is_dashboard = path.starts_with(self.root.join("deploy/grafana/dashboards"));
            let extension = path.extension().unwrap_or_default();
            is_dashboard || extension == "md" || extension == "yml"
        })
    }

    /// Returns the files whose path from the root is `wanted`.
    pub fn matching(&self, wanted: impl Fn(&str) -> bool) -> Vec<File> {
        let files = self.files(|path| wanted(&path.strip_prefix(&self.root).unwrap().to_string_lossy()));
        assert!(files.len() > 100, "only {} files were found", files.len());
        files
    }

    /// Returns the path from the root of every file, in order. Of the hidden folders, only `.cargo` is searched.
    pub fn paths(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut folders = vec![self.root.clone()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(&folder).unwrap() {
                let path = entry.unwrap().path();
                let name = path.file_name().unwrap().to_string_lossy().into_owned();
                if path.is_dir() {
                    let is_hidden = name.starts_with('.') && name != ".cargo";
                    let is_installed = name == "node_modules" || path.join("pyvenv.cfg").exists();
                    if name != "target" && !is_hidden && !is_installed {
                        folders.push(path);
                    }
                } else {
                    found.push(path.strip_prefix(&self.root).unwrap().to_string_lossy().into_owned());
                }
            }
        }
        found.sort();
        found
    }

    fn files(&self, wanted: impl Fn(&Path) -> bool) -> Vec<File> {
        let paths = self.paths().into_iter().filter(|path| wanted(&self.root.join(path)));
        let read = |path: String| File {
            text: std::fs::read_to_string(self.root.join(&path)).unwrap(),
            path,
        };
        paths.map(read).collect()
    }
}
