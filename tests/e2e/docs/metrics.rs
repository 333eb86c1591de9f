//! Generates the kinds, labels and descriptions in `docs/reference/metrics.md` from scrapes of the programs.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use harness::{
    Mesh, Options,
    api::{
        clients::caller,
        nodes::leader,
        records::{register, unique},
        wire::Wire,
    },
    presets::stable_leader,
    root,
    third_party::output_of,
};

use super::{golden, metric_events, promtool::remedy};

const PAGE: &str = "docs/reference/metrics.md";

#[derive(Debug)]
struct Metric<'a> {
    kind: &'a str,
    help: &'a str,
    labels: Vec<&'a str>,
}

/// Returns the metrics that have a sample, by their names without `_total`.
fn parse(scrapes: &str) -> BTreeMap<&str, Metric<'_>> {
    let mut metrics = BTreeMap::new();
    let (mut name, mut kind, mut help) = ("", "", "");
    for line in scrapes.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ').unwrap().1.trim_end_matches('.');
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            (name, kind) = rest.split_once(' ').unwrap();
        } else if !line.starts_with('#') {
            let (name, labels) = (name.trim_end_matches("_total"), Vec::new());
            assert!(line.starts_with(name), "{line} has no type");
            let metric = metrics.entry(name).or_insert(Metric { kind, help, labels });
            let pairs = line.split_once('{').unwrap_or_default().1.split("\",");
            for (label, _) in pairs.filter_map(|pair| pair.split_once('=')) {
                if label != "le" && !metric.labels.contains(&label) {
                    metric.labels.push(label);
                }
            }
        }
    }
    metrics
}

/// Returns the names of the metrics in the source under `path`. They show whether the scrapes have missed one.
fn declared(path: &Path) -> Vec<String> {
    // The chart's README lists the metrics of the Kubernetes jobs.
    if ["tests", "tests.rs", "kubernetes"]
        .iter()
        .any(|name| path.ends_with(name))
    {
        return Vec::new();
    }
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|entry| declared(&entry.unwrap().path())).collect();
    }
    let text = String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned();
    let (mut prefix, mut names) = (String::new(), Vec::new());
    if text.contains("prometheus_client") || text.contains("encode_descriptor") {
        // Every second part is a string literal.
        let mut parts = text.split("\nmod tests {").next().unwrap().split('"').map(str::trim);
        while let (Some(before), Some(literal)) = (parts.next(), parts.next()) {
            if before.ends_with("with_prefix(") {
                prefix = format!("{literal}_");
            } else if before.ends_with("registry.register(") || literal.starts_with("meshkit_") {
                names.push(format!("{prefix}{literal}"));
            }
        }
    }
    names
}

/// Returns the metrics of a leader that has served a write, refused a read, and checked its members.
fn exported(mesh: &Mesh) -> String {
    register(mesh, &unique("counted"));
    caller(mesh, leader(mesh), Wire::H1, "read")
        .get("/meshkit/peers/absent")
        .refused("not_found");
    metric_events::scrape_with(mesh, "meshkit_clock_offset_seconds")
}

#[test]
fn metrics_page_is_up_to_date() {
    let mesh = Mesh::start(stable_leader()).unwrap();
    let at_start = exported(&mesh) + &metric_events::of_an_agent(&mesh);
    let mut scrapes = metric_events::of_a_cluster(&mesh) + &at_start;
    mesh.stop().unwrap();
    scrapes += &metric_events::of_regions();
    let mut metrics = parse(&scrapes);

    let folders = ["agent/relay/src", "api/server/src", "node/src", "controllers/src"];
    let mut missed = folders.map(|folder| declared(&root().join(folder))).concat();
    missed.retain(|name| !metrics.contains_key(name.as_str()));
    assert!(
        missed.is_empty(),
        "metric_events.rs has to cause a sample of {missed:?}"
    );

    let mut page = String::new();
    for line in golden::read(PAGE).lines() {
        let mut cells: Vec<_> = line.split('|').map(str::to_owned).collect();
        if line.starts_with("| `meshkit_") {
            let name = line.split('`').nth(1).unwrap().trim_end_matches("_total");
            let Metric { kind, help, labels } =
                metrics.remove(name).unwrap_or_else(|| panic!("{name} is not exported"));
            let suffix = if kind == "counter" { "_total" } else { "" };
            let is_early = [suffix, ""]
                .iter()
                .any(|end| at_start.contains(&format!("# TYPE {name}{end} ")));
            assert!(is_early || cells[5] != " ", "{name} is not exported from the start");
            let note = cells[4].find("<br>").map_or(" ", |at| &cells[4][at..]);
            cells[4] = format!(" {help}.{note}");
            cells[1] = format!(" `{name}{suffix}` ");
            cells[2] = format!(" {kind} ");
            cells[3] = format!(" {} ", labels.join(", ")).replace("  ", " ");
        }
        page += &(cells.join("|") + "\n");
    }
    assert!(metrics.is_empty(), "{PAGE} needs a row for each of {metrics:#?}");
    golden::check(PAGE, &page);
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn promtool_accepts_the_exported_metrics() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mesh = Mesh::start(Options::default()).unwrap();
    fs::write(file.path(), exported(&mesh)).unwrap();
    mesh.stop().unwrap();
    let mut command = Command::new("promtool");
    let said = output_of(
        command.args(["check", "metrics"]).stdin(file.reopen().unwrap()),
        &remedy("promtool"),
    );
    let told = String::from_utf8_lossy(&said.stderr).into_owned() + &String::from_utf8_lossy(&said.stdout);
    assert!(said.status.success() && told.trim().is_empty(), "promtool: {told}");
}
