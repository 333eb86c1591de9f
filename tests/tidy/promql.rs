//! Checks the metrics and labels in a PromQL expression against `docs/reference/metrics.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::tree::File;

/// Labels that the scrape configuration adds to every series.
const TARGET_LABELS: [&str; 3] = ["job", "instance", "node_cluster"];

/// Keywords that a list of labels follows.
const GROUPINGS: [&str; 4] = ["by", "on", "without", "ignoring"];

/// The documented series, each with its own labels.
pub struct Metrics(BTreeMap<String, BTreeSet<String>>);

impl Metrics {
    pub fn documented(files: &[File]) -> Self {
        let mut series = BTreeMap::from([("up".to_owned(), BTreeSet::new())]);
        let pages = files.iter().filter(|file| {
            matches!(
                &*file.path,
                "docs/reference/metrics.md" | "deploy/helm/meshkit/README.md"
            )
        });
        for row in pages.flat_map(|page| page.text.lines()) {
            let cells: Vec<&str> = row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
            let ["", name, kind, labels, ..] = cells[..] else {
                continue;
            };
            let mut labels: BTreeSet<String> = words(labels).map(str::to_owned).collect();
            if kind == "histogram" {
                series.insert(format!("{name}_sum"), labels.clone());
                series.insert(format!("{name}_count"), labels.clone());
                labels.insert("le".to_owned());
                series.insert(format!("{name}_bucket"), labels);
            } else {
                series.insert(name.to_owned(), labels);
            }
        }
        Self(series)
    }

    /// Returns the unknown metrics and labels in an expression and in its `{{label}}` legend.
    ///
    /// A selector may use its metric's labels. A grouping or a legend may use those of any metric in the expression.
    pub fn unknown(&self, expression: &str, legend: &str) -> Vec<String> {
        // Every second part is a quoted label value.
        let code: String = expression.split('"').step_by(2).collect();
        let mut unknown = Vec::new();
        let mut available = BTreeSet::from(TARGET_LABELS);
        let mut grouped: Vec<&str> = legend
            .split("{{")
            .skip(1)
            .filter_map(|rest| words(rest).next())
            .collect();
        let mut rest = code.as_str();
        while let Some(start) = rest.find(is_word) {
            let end = rest[start..].find(|c| !is_word(c)).map_or(rest.len(), |n| start + n);
            let word = &rest[start..end];
            rest = rest[end..].trim_start();
            if GROUPINGS.contains(&word) {
                grouped.extend(words(enclosed(rest, '(', ')')));
            } else if let Some(own) = self.0.get(word) {
                available.extend(own.iter().map(String::as_str));
                let selected = words(enclosed(rest, '{', '}'));
                let missing = selected.filter(|label| !own.contains(*label) && !TARGET_LABELS.contains(label));
                unknown.extend(missing.map(|label| format!("label {label} of {word}")));
            } else if word.starts_with("meshkit_") || rest.starts_with('{') {
                unknown.push(format!("metric {word}"));
            }
        }
        grouped.retain(|label| !available.contains(label));
        unknown.extend(grouped.iter().map(|label| format!("label {label}")));
        unknown
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c| !is_word(c)).filter(|word| !word.is_empty())
}

/// Returns the content of the brackets that `text` begins with, or nothing.
fn enclosed(text: &str, open: char, close: char) -> &str {
    let inside = text.strip_prefix(open).and_then(|rest| rest.split(close).next());
    inside.unwrap_or_default()
}

#[test]
fn unknown_metrics_and_labels_are_found() {
    let page = "| `meshkit_peers` | gauge | status | Peers | |\n| `meshkit_wait` | histogram | action | Waits | |";
    let metrics = Metrics::documented(&[File::new("docs/reference/metrics.md", page)]);
    let good = r#"sum by (le, job) (meshkit_wait_bucket{action="a{b}"}) and on (instance) up{node_cluster!=""}"#;
    assert_eq!(metrics.unknown(good, "{{action}} p99"), [""; 0]);
    for (expression, legend, expected) in [
        ("max(meshkit_peer)", "", "metric meshkit_peer"),
        (r#"other{job="a"}"#, "", "metric other"),
        ("meshkit_peers_bucket", "", "metric meshkit_peers_bucket"),
        (
            r#"meshkit_peers{job="a", action="b"}"#,
            "",
            "label action of meshkit_peers",
        ),
        ("max by (job, health) (meshkit_peers)", "", "label health"),
        ("meshkit_peers", "{{status}} {{node}}", "label node"),
    ] {
        assert_eq!(metrics.unknown(expression, legend), [expected]);
    }
}
