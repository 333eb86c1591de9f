//! Metrics: a node exports exactly the metrics in `docs/reference/metrics.md`, in a valid format.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Command,
};

use harness::{
    Mesh, Options, SOON,
    api::{
        clients::caller,
        nodes::leader,
        records::{register, unique},
        wire::Wire,
    },
    third_party::output_of,
    wait_for,
};

use super::{golden, golden::METRICS_PAGE as PAGE, promtool::remedy};

/// Each documented metric's type and labels, and true if it is exported from the start.
type Documented = BTreeMap<String, (String, BTreeSet<String>, bool)>;

fn documented() -> Documented {
    let text = golden::read(PAGE);
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `meshkit_"));
    let rows = rows.filter(|row| !row.starts_with("agent_"));
    rows.map(|row| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [name, kind, labels, help, shown] = cells[..5] else {
            panic!("{row}")
        };
        assert!(!help.is_empty(), "{row}");
        let labels = labels
            .split(',')
            .map(|label| label.trim().to_owned())
            .filter(|label| !label.is_empty());
        let name = format!("meshkit_{}", name.trim_end_matches('`'));
        (name, (kind.to_owned(), labels.collect(), shown.is_empty()))
    })
    .collect()
}

/// Scrapes the leader, once it has checked its members.
fn scrape(mesh: &Mesh) -> String {
    let seen = wait_for(SOON, "the leader's view of the clocks", || {
        let text = caller(mesh, leader(mesh), Wire::H2, "observe")
            .get("/metrics")
            .ok()
            .text;
        text.contains("meshkit_clock_offset_seconds{").then_some(text)
    });
    seen.unwrap()
}

/// Returns the metrics of a leader that has served a write and refused a read.
fn exported() -> String {
    let mesh = Mesh::start(Options::default()).unwrap();
    register(&mesh, &unique("counted"));
    caller(&mesh, leader(&mesh), Wire::H1, "read")
        .get("/meshkit/peers/absent")
        .refused("not_found");
    let text = scrape(&mesh);
    mesh.stop().unwrap();
    text
}

#[test]
fn exported_metrics_match_the_documentation() {
    let text = exported();
    let said = documented();
    let mut shown = BTreeSet::new();
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            let (name, kind) = declared.split_once(' ').unwrap();
            let (documented, ..) = said.get(name).unwrap_or_else(|| panic!("{PAGE} does not know {name}"));
            assert_eq!(kind, documented, "{name}");
            shown.insert(name.to_owned());
            continue;
        }
        let Some((sample, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let (labels, _) = labels.rsplit_once('}').unwrap();
        let base = ["_bucket", "_sum", "_count"]
            .iter()
            .find_map(|end| sample.strip_suffix(end))
            .unwrap_or(sample);
        let (_, known, _) = said
            .get(base)
            .or_else(|| said.get(sample))
            .unwrap_or_else(|| panic!("{line}"));
        for label in labels
            .split("\",")
            .filter_map(|pair| pair.split_once('='))
            .map(|(label, _)| label)
        {
            assert!(
                label == "le" || known.contains(label),
                "{sample} has an undocumented label: {label}"
            );
        }
    }
    for (name, (.., always)) in &said {
        assert!(!always || shown.contains(name), "{name} is documented and not shown");
    }
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn promtool_accepts_the_exported_metrics() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), exported()).unwrap();
    let mut command = Command::new("promtool");
    let said = output_of(
        command.args(["check", "metrics"]).stdin(file.reopen().unwrap()),
        &remedy("promtool"),
    );
    let told = String::from_utf8_lossy(&said.stderr).into_owned() + &String::from_utf8_lossy(&said.stdout);
    assert!(said.status.success() && told.trim().is_empty(), "promtool: {told}");
}
