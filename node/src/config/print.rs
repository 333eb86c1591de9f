//! Prints a configuration as TOML: all defaults with documentation, or only the values that differ from them.

use std::path::Path;

use super::Config;
use super::sections::Tls;
use super::settings::{Key, Section, Values};
use super::value::quote;

/// One section, ready to print.
pub(super) struct SectionText {
    name: &'static str,
    pub(super) docs: &'static [&'static str],
    pub(super) keys: Vec<Key>,
    values: Values,
    defaults: Values,
    arrays: Vec<(&'static str, Vec<Values>)>,
}

impl SectionText {
    pub(super) fn new<S: Section>(name: &'static str, section: &S) -> Self {
        Self {
            name,
            docs: S::DOCS,
            keys: S::keys(),
            values: section.show(),
            defaults: S::default().show(),
            arrays: section.show_arrays(),
        }
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    /// Returns every key, with its value as TOML if it has one.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&'static str, Option<String>)> {
        self.keys.iter().map(|key| {
            let value = self.values.iter().find(|(name, _)| *name == key.name);
            (key.name, value.map(|(_, value)| value.clone()))
        })
    }
}

/// Returns a valid configuration file with every key, its documentation and its default.
pub fn defaults() -> String {
    let mut out = String::from(
        "# Every key of meshkit-node's configuration, with its default. Keys marked `required` have no\n\
         # default and show an example. Any key can also be set with the environment variable\n\
         # MESHKIT_<SECTION>__<KEY>, for example MESHKIT_LOG__LEVEL=debug. Paths are relative to\n\
         # the directory of the file.\n",
    );
    Config::default().each_section(|section| {
        out.push('\n');
        write_comment(&mut out, "", section.docs);
        out.push_str(&format!("[{}]\n", section.name));
        write_keys(&mut out, "", section.name, &section.keys);
    });
    out
}

/// Writes the keys of the table at `path`, then its arrays of tables as comments.
fn write_keys(out: &mut String, prefix: &str, path: &str, keys: &[Key]) {
    for key in keys.iter().filter(|key| key.elements.is_none()) {
        write_documented_key(out, prefix, key);
    }
    for key in keys {
        if let Some(elements) = &key.elements {
            let path = format!("{path}.{}", key.name);
            out.push('\n');
            write_comment(out, "", key.docs);
            out.push_str(&format!("# [[{path}]]\n"));
            write_keys(out, "# ", &path, elements);
        }
    }
}

fn write_comment(out: &mut String, prefix: &str, docs: &[&str]) {
    for line in docs {
        out.push_str(format!("{prefix}# {}", line.trim()).trim_end());
        out.push('\n');
    }
}

fn write_documented_key(out: &mut String, prefix: &str, key: &Key) {
    write_comment(out, prefix, key.docs);
    let required = if key.rule.required { "required" } else { "" };
    let bounds = key
        .rule
        .bounds
        .map_or_else(String::new, |(min, max)| format!("{min} to {max}"));
    let separator = if required.is_empty() || bounds.is_empty() {
        ""
    } else {
        ", "
    };
    if !required.is_empty() || !bounds.is_empty() {
        let bounds_label = if key.default.starts_with(['"', '[']) && !bounds.is_empty() {
            "length "
        } else {
            ""
        };
        out.push_str(&format!("{prefix}# ({required}{separator}{bounds_label}{bounds})\n"));
    }
    if key.default.is_empty() {
        out.push_str(&format!("{prefix}# {} =\n", key.name));
    } else {
        out.push_str(&format!("{prefix}{} = {}\n", key.name, key.default));
    }
}

/// Returns the file of a witness.
pub fn witness(mesh: &str, listen: &str, data_dir: &Path, tls: &Tls) -> String {
    let paths: [&Path; 4] = [data_dir, &tls.ca_file, &tls.cert_file, &tls.key_file];
    let [data, ca, cert, key] = paths.map(|path| quote(&path.to_string_lossy()));
    format!(
        "# `meshkit-node witness --config` with this file starts the witness by hand.\n\n\
         [witness]\nmesh = {}\nlisten = {}\ndata_dir = {data}\n\n\
         [tls]\nca_file = {ca}\ncert_file = {cert}\nkey_file = {key}\n",
        quote(mesh),
        quote(listen),
    )
}

/// Returns a minimal file: the required keys, and those that differ from their defaults.
pub fn minimal(config: &Config) -> String {
    let mut out = String::new();
    config.each_section(|section| {
        let required: Vec<_> = section
            .keys
            .iter()
            .filter(|key| key.rule.required)
            .map(|key| key.name)
            .collect();
        let printed: Vec<_> = section
            .values
            .iter()
            .filter(|value| required.contains(&value.0) || !section.defaults.contains(value))
            .collect();
        if printed.is_empty() && section.arrays.is_empty() {
            return;
        }
        if !out.is_empty() {
            out.push('\n');
        }
        out.push_str(&format!("[{}]\n", section.name));
        for (key, value) in printed {
            out.push_str(&format!("{key} = {value}\n"));
        }
        for (key, elements) in &section.arrays {
            for element in elements {
                out.push_str(&format!("\n[[{}.{key}]]\n", section.name));
                for (key, value) in element {
                    out.push_str(&format!("{key} = {value}\n"));
                }
            }
        }
    });
    out
}
