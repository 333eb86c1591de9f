//! Reads the files, and keeps the line of each value for error messages.

use std::{
    collections::{BTreeMap, btree_map},
    fmt::Display,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_saphyr::Spanned;

use super::{clusters::Descriptor, keys::Keys};
use crate::{app::App, document, failure::Failure, output::sanitize};

const FILE_MEBIBYTES_MAX: u64 = 8;
const FILES_MAX: usize = 10_000;
const SHOWN_MAX: usize = 50;

/// The entries of one section in all files, by name.
pub type Section<T> = BTreeMap<String, Entry<T>>;
type FileSection<T> = Option<BTreeMap<String, Spanned<T>>>;

/// A setting or a record in a file.
pub struct Entry<T> {
    pub value: T,
    file: String,
    line: u64,
}

impl<T> Entry<T> {
    /// Returns `FILE:LINE`.
    pub fn place(&self) -> String {
        format!("{}:{}", self.file, self.line)
    }

    /// Returns `FILE:LINE` for a part of this entry.
    pub fn place_of<P>(&self, part: &Spanned<P>) -> String {
        format!("{}:{}", self.file, part.defined.line())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileContent {
    #[serde(default, deserialize_with = "present")]
    settings: FileSection<String>,
    #[serde(default, deserialize_with = "present")]
    namespaces: FileSection<Keys>,
    #[serde(default, deserialize_with = "present")]
    clusters: FileSection<Descriptor>,
    /// A place for YAML anchors.
    #[serde(default, rename = "anchors")]
    _anchors: IgnoredAny,
}

/// A section whose last entry was deleted is empty, and not absent.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<Option<T>, D::Error> {
    Ok(Some(Option::deserialize(input)?.unwrap_or_default()))
}

/// The content of all files. A section that no file has is `None`.
#[derive(Default)]
pub struct Input {
    pub settings: Option<Section<String>>,
    pub namespaces: Option<Section<Keys>>,
    pub clusters: Option<Section<Descriptor>>,
}

impl Input {
    pub fn read(paths: &[PathBuf], mistakes: &mut Mistakes) -> Self {
        let (mut input, mut files) = (Self::default(), Vec::new());
        for path in paths {
            if let Err(error) = find_files(path, &mut files) {
                mistakes.add(path.display(), error);
            }
        }
        for file in &files {
            match document::read_text(file, FILE_MEBIBYTES_MAX) {
                Ok(text) => input.add(&file.display().to_string(), &text, mistakes),
                Err(why) => mistakes.add(file.display(), why),
            }
        }
        if mistakes.0.is_empty() && input.settings.is_none() && input.namespaces.is_none() && input.clusters.is_none() {
            mistakes.add("the input", "it has no `settings`, `namespaces` or `clusters`");
        }
        input
    }

    fn add(&mut self, file: &str, text: &str, mistakes: &mut Mistakes) {
        // One anchor may serve all namespaces. The parser's other limits still bound the expansion.
        let budget = serde_saphyr::budget! { enforce_alias_anchor_ratio: false, max_documents: FILES_MAX };
        let options = serde_saphyr::options! { with_snippet: false, budget: budget };
        let documents: Vec<FileContent> = match serde_saphyr::from_str_multiple_with_options(text, options) {
            Ok(documents) => documents,
            Err(error) => {
                let line = error.location().map_or(1, |location| location.line());
                return mistakes.add(
                    format!("{file}:{line}"),
                    document::describe_yaml_error(&error).replace("string scalar", "one value, as on the command line"),
                );
            }
        };
        for content in documents {
            merge(&mut self.settings, content.settings, file, mistakes);
            merge(&mut self.namespaces, content.namespaces, file, mistakes);
            merge(&mut self.clusters, content.clusters, file, mistakes);
        }
    }
}

fn merge<T>(section: &mut Option<Section<T>>, entries: FileSection<T>, file: &str, mistakes: &mut Mistakes) {
    let Some(entries) = entries else { return };
    let section = section.get_or_insert_default();
    for (name, found) in entries {
        let entry = Entry {
            line: found.referenced.line(),
            value: found.value,
            file: file.to_owned(),
        };
        match section.entry(name) {
            btree_map::Entry::Vacant(free) => drop(free.insert(entry)),
            btree_map::Entry::Occupied(first) => {
                mistakes.add(
                    entry.place(),
                    format!("`{}` is already given at {}", first.key(), first.get().place()),
                );
            }
        }
    }
}

/// Includes subfolders, because `--prune` would delete the namespaces of a file that is left out.
fn find_files(path: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if files.len() >= FILES_MAX {
        return Err(std::io::Error::other(format!("it has more than {FILES_MAX} files")));
    }
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let mut entries = path.read_dir()?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name().to_string_lossy().to_ascii_lowercase();
        let is_input = [".yaml", ".yml", ".json"].iter().any(|end| name.ends_with(end));
        if !name.starts_with('.') && (is_input || entry.file_type()?.is_dir()) {
            find_files(&entry.path(), files)?;
        }
    }
    Ok(())
}

/// The errors in the files, which are reported together.
#[derive(Default)]
pub struct Mistakes(Vec<String>);

impl Mistakes {
    pub fn add(&mut self, place: impl Display, why: impl Display) {
        self.0.push(format!("{place}: {why}"));
    }

    /// Fails if there is a mistake.
    pub fn report(&self, app: &mut App<'_>) -> Result<(), Failure> {
        let shown = &self.0[..self.0.len().min(SHOWN_MAX)];
        let detail = match shown {
            [] => return Ok(()),
            [_, _, ..] if !app.format().is_json() => {
                shown.iter().for_each(|line| app.streams.eprint(&sanitize(line)));
                format!("the input has {} errors", self.0.len())
            }
            _ => shown.join("; "),
        };
        Err(Failure::usage(
            detail,
            "nothing was changed; `mesh export` shows the present values and the format",
        ))
    }
}
