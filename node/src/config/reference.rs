//! Generates `docs/reference/node-keys.md` from the declarations in `sections/`, and tests that it is up to date.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use super::print::SectionText;
use super::sections::Witness;
use super::settings::Key;
use super::{Config, restart};

const INTRODUCTION: &str = "\
# Node configuration

<!-- Generated from node/src/config/sections/. To update it, run the node's tests with UPDATE_GOLDEN=1. -->

A node reads one TOML file, named by `meshkit-node --config FILE`. This page lists every table and key of that file.
Settings of the whole mesh are not in the file: see [mesh settings](settings.md).

- `meshkit-node config print-default` prints a complete file with all defaults.
- `meshkit-node --check-config --config FILE` checks a file. An unknown key or a value out of range is an error.
- The environment variable `MESHKIT_<SECTION>__<KEY>` overrides a key, for example `MESHKIT_LOG__LEVEL=debug`.
- Relative paths are relative to the directory of the file.
- A duration is an integer in the key's unit, or a string such as `\"1m30s\"`. Sizes are in bytes.
- SIGHUP applies changes to the keys marked *reloadable*. All other changes need a restart.

A witness has its own file, with `[witness]`, `[tls]`, `[attestation]` and `[log]`. A node's file must not have `[witness]`.
";

/// Returns the whole page.
fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    Config::default().each_section(|section| add_section(&mut page, &section));
    add_section(&mut page, &SectionText::new("witness", &Witness::default()));
    page
}

/// Appends a section, followed by each of its arrays of tables.
fn add_section(page: &mut String, section: &SectionText) {
    let name = section.name();
    page.push_str(&format!("\n## `[{name}]`\n\n{}\n", join_lines(section.docs)));
    add_table(page, name, &section.keys);
}

fn add_table(page: &mut String, section: &str, keys: &[Key]) {
    page.push_str("\n| key | type | default | meaning |\n|---|---|---|---|\n");
    for key in keys {
        page.push_str(&row(section, key));
    }
    for key in keys {
        if let Some(elements) = &key.elements {
            let path = format!("{section}.{}", key.name);
            page.push_str(&format!("\n### `[[{path}]]`\n"));
            add_table(page, &path, elements);
        }
    }
}

fn row(section: &str, key: &Key) -> String {
    let default = if key.rule.required {
        "required".to_owned()
    } else if key.default.is_empty() {
        "unset".to_owned()
    } else {
        format!("`{}`", key.default)
    };
    let mut meaning = join_lines(key.docs).replace('|', "\\|");
    if restart::is_reloaded(section, key.name) {
        meaning.push_str(" *Reloadable.*");
    }
    format!("| `{}` | {} | {default} | {meaning} |\n", key.name, describe_type(key))
}

/// Returns a key's type, with its unit and bounds.
fn describe_type(key: &Key) -> String {
    let (name, unit) = match (key.rule.for_key(key.name).unit_ms, key.type_name) {
        (Some(1), _) => ("duration", " ms"),
        (Some(_), _) => ("duration", " s"),
        (None, "string") => ("string", " characters"),
        (None, name) if name.starts_with("list") => (name, " items"),
        (None, name) => (name, ""),
    };
    match key.rule.bounds {
        Some((min, max)) => format!("{name}, {min} to {max}{unit}"),
        None => name.to_owned(),
    }
}

/// Joins the lines of a doc comment into one line.
fn join_lines(docs: &[&str]) -> String {
    docs.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

#[test]
fn configuration_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/node-keys.md");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page(),
        "docs/reference/node-keys.md is out of date; run this test with UPDATE_GOLDEN=1"
    );
}

#[test]
fn rows_show_type_bounds_default_and_reloading() {
    let page = page();
    for expected in [
        "| `id` | integer, 1 to 9007199254740991 | required |",
        "| `heartbeat_interval_ms` | duration, 10 to 10000 ms | `50` |",
        "| `clock_skew_s` | duration, 0 to 600 s | `30` |",
        "| `scrub_bytes_per_s` | integer, ",
        "| `advertise` | string, 3 to 261 characters | unset |",
        "| `key_files` | list of paths, 0 to 64 items | `[]` |",
        "### `[[auth.binding]]`",
        "## `[witness]`",
    ] {
        assert!(page.contains(expected), "{expected}");
    }
    let is_marked = |key: &str| {
        let start = format!("| `{key}` |");
        let line = page.lines().find(|line| line.starts_with(&start)).unwrap();
        line.contains("*Reloadable.*")
    };
    assert!(is_marked("level") && !is_marked("format"));
}
