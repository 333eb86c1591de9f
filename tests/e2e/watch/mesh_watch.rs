//! `mesh watch` and the `--watch` flag of lists. The output equals the history even if the watched node
//! dies. An interrupted watch resumes from its token.

use harness::{
    Mesh, Options, SOON,
    api::{
        audit::audit,
        nodes::leader,
        records::{register, unique},
    },
    operator::watching::Watching,
    wait_until,
};
use serde_json::Value;

/// Returns the revisions of the unit documents, in order.
fn units(documents: &[Value]) -> Vec<u64> {
    let units = documents.iter().filter(|document| document.get("unit").is_some());
    units.map(|document| document["revision"].as_u64().unwrap()).collect()
}

#[test]
fn watch_resumes_after_an_interrupt_and_after_its_node_dies() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let first = register(&mesh, &unique("first")).changed_revision;
    let mut watching = Watching::start(&mesh, &["watch", "--kind", "peer", "--snapshot", "-o", "jsonl"]);
    watching.reaches(first);
    let second = register(&mesh, &unique("second")).changed_revision;
    watching.reaches(second);
    let token = watching.interrupt();
    let missed = register(&mesh, &unique("missed")).changed_revision;

    let mut later = Watching::start(&mesh, &["watch", "--kind", "peer", "--resume", &token, "-o", "jsonl"]);
    later.reaches(missed);
    let begun = &later.documents()[0]["begun"];
    let watched: u64 = begun["node"].as_str().unwrap().parse().unwrap();
    mesh.kill(watched).unwrap();
    leader(&mesh);
    let last = register(&mesh, &unique("last")).changed_revision;
    later.reaches(last);
    later.interrupt();

    let told: Vec<u64> = [units(&watching.documents()), units(&later.documents())].concat();
    let trail = audit(&mesh);
    let happened = trail
        .iter()
        .filter(|record| record.revision > first && record.changes.iter().any(|change| change.kind == "peer"));
    let happened: Vec<u64> = happened.map(|record| record.revision).collect();
    assert_eq!(told, happened);
    assert_eq!(
        later
            .documents()
            .iter()
            .filter(|document| document.get("begun").is_some())
            .count(),
        2,
        "the node that was watched at died, and another took over"
    );

    // The token is refused with another filter.
    let refused = mesh.mesh(["watch", "--kind", "cluster", "--resume", &token, "--for", "30s"]);
    let refused = refused.expect_code(2).unwrap();
    assert!(refused.stderr.contains("token_mismatch"), "{refused:?}");
}

#[test]
fn watched_lists_print_readable_tables() {
    let mesh = Mesh::start(Options::default()).unwrap();
    let (there, comes) = (unique("there"), unique("comes"));
    register(&mesh, &there);
    let mut peers = Watching::start(&mesh, &["peers", "list", "-w", "--status", "active"]);
    wait_until(SOON, "the existing peer", || peers.shown().contains(&there)).unwrap();
    register(&mesh, &comes);
    mesh.mesh(["peers", "cordon", &there]).ok().unwrap();
    let gone = format!("removed   peer/{there}");
    wait_until(SOON, "the removal", || peers.shown().contains(&gone)).unwrap();
    peers.interrupt();
    let shown = peers.shown();
    let columns = shown.lines().next().unwrap().split_whitespace();
    let columns: Vec<&str> = columns.collect();
    assert_eq!(
        columns,
        ["REVISION", "TIME", "CHANGE", "RECORD", "ACTOR", "ACTION", "WHAT"]
    );
    let line = |word: &str, id: &str| {
        let found = shown.lines().find(|line| line.contains(word) && line.contains(id));
        found.unwrap_or_else(|| panic!("no {word} {id} in\n{shown}"))
    };
    line("existing", &there);
    line("added", &comes);
    assert!(
        line("removed", &there).ends_with("status active -> cordoned"),
        "{shown}"
    );

    // A watch with `--for` exits with 0. Names and documents take one line each.
    mesh.mesh(["watch", "--snapshot", "--for", "1s"]).ok().unwrap();
    mesh.mesh(["config", "list", "--watch", "--for", "1s"]).ok().unwrap();
    let names = Watching::start(&mesh, &["watch", "--snapshot", "-o", "name"]).wait_for_text(&there);
    assert!(names.lines().any(|line| line == format!("peer/{there}")), "{names}");
    for list in ["operations", "clusters", "approvals", "config"] {
        let shown = Watching::start(&mesh, &[list, "list", "--watch", "-o", "jsonl"]).wait_for_text("begun");
        let first: Value = serde_json::from_str(shown.lines().next().unwrap()).unwrap();
        assert_eq!(first["begun"]["cluster"], "dev-1", "{list}: {shown}");
    }
    let both = mesh
        .mesh(["peers", "list", "-w", "--limit", "3"])
        .expect_code(2)
        .unwrap();
    assert!(both.stderr.contains("--limit"), "{both:?}");
}
