//! Generates the descriptions in `docs/reference/metrics.md` from the source, and finds missing and stale rows.
//!
//! A scrape would not do, because many metrics are exported only after an event.

use std::{collections::BTreeMap, fs, path::Path};

use harness::root;

use super::golden::{self, METRICS_PAGE as PAGE};

/// Adds the name and help text of each metric that the source under `path` declares.
fn scan(path: &Path, metrics: &mut BTreeMap<String, String>) {
    // The chart's README lists the metrics of the Kubernetes jobs.
    if ["tests", "tests.rs", "kubernetes"]
        .iter()
        .any(|name| path.ends_with(name))
    {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path)
            .unwrap()
            .for_each(|entry| scan(&entry.unwrap().path(), metrics));
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        if text.contains("prometheus_client") || text.contains("encode_descriptor") {
            scan_literals(text.split("\nmod tests {").next().unwrap(), metrics);
        }
    }
}

/// A metric's help is the string right after its name, or else the last `let help`.
fn scan_literals(source: &str, metrics: &mut BTreeMap<String, String>) {
    // Every second part is a string literal.
    let parts: Vec<_> = source.split('"').map(str::trim).chain([""]).collect();
    let (mut prefix, mut help) = (String::new(), "");
    for window in parts.windows(4).step_by(2) {
        let [before, literal, after, next]: [&str; 4] = window.try_into().unwrap();
        if before.ends_with("with_prefix(") {
            prefix = format!("{literal}_");
        } else if before.ends_with("let help =") {
            help = literal;
        } else if before.ends_with("registry.register(") || literal.starts_with("meshkit_") {
            let help = if after == "," { next } else { help };
            metrics.insert(format!("{prefix}{literal}"), help.to_owned());
        }
    }
}

#[test]
fn metrics_page_is_up_to_date() {
    let mut metrics = BTreeMap::new();
    for folder in ["agent/src", "api/server/src", "node/src", "controllers/src"] {
        scan(&root().join(folder), &mut metrics);
    }
    let mut page = String::new();
    for line in golden::read(PAGE).lines() {
        let mut cells: Vec<_> = line.split('|').map(str::to_owned).collect();
        if line.starts_with("| `meshkit_") {
            let name = cells[1].trim_matches([' ', '`']).trim_end_matches("_total");
            let help = metrics
                .remove(name)
                .unwrap_or_else(|| panic!("{name} is counted nowhere"));
            let note = cells[4].find("<br>").map_or(" ", |at| &cells[4][at..]);
            cells[4] = format!(" {help}.{note}");
        }
        page += &(cells.join("|") + "\n");
    }
    assert!(metrics.is_empty(), "{PAGE} needs a row for each of {metrics:#?}");
    golden::check(PAGE, &page);
}
