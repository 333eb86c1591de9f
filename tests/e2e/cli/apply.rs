//! `mesh export`, `mesh diff` and `mesh apply`.

use std::fs;

use harness::{Mesh, Output, api::records::register, operator::shell::sh, presets::mesh_of_one};

/// A file with every key, exactly as `mesh export` prints it.
const EXPORT: &str = include_str!("golden/export.yaml");
const SHOP: &str = "\
settings:
  limits.peers: 8000
  retention.history: 2160h
namespaces:
  carts: {service: carts}
  orders:
    replicas: 0
    shards: 4
    movesMax: 2
";

fn start(file: &str) -> Mesh {
    let mesh = mesh_of_one();
    register(&mesh, "p1");
    run(&mesh, file, "apply --wait", 0);
    mesh
}

#[track_caller]
fn run(mesh: &Mesh, file: &str, line: &str, code: i32) -> Output {
    fs::write(mesh.scratch().join("mesh.yaml"), file).unwrap();
    sh(mesh, mesh.scratch(), &format!("mesh {line} -f mesh.yaml"), &[])
        .expect_code(code)
        .unwrap()
}

fn export(mesh: &Mesh) -> String {
    mesh.mesh(["export"]).ok().unwrap().stdout
}

#[test]
fn export_applies_to_a_new_mesh_and_a_second_apply_changes_nothing() {
    let mesh = start(EXPORT);
    assert_eq!(export(&mesh), EXPORT);
    let windows = format!("\u{feff}---\r\n{}---\r\n", EXPORT.replace('\n', "\r\n"));
    for file in [EXPORT, &windows, &mesh.mesh(["export", "--json"]).stdout] {
        assert_eq!(run(&mesh, file, "diff --prune", 0).stdout, "");
        assert!(run(&mesh, file, "apply", 0).stdout.contains("already matches"));
    }
}

#[test]
fn deleted_lines_reset_their_values_and_only_a_confirmed_prune_deletes() {
    let mesh = start(SHOP);
    run(&mesh, SHOP, "diff", 0);
    let less = "settings:\nnamespaces:\n  orders: {shards: 4}\n";
    run(&mesh, less, "diff --keep-omitted", 0);
    assert_eq!(
        run(&mesh, less, "diff --prune --json", 1).stdout,
        include_str!("golden/diff.json")
    );
    let before = export(&mesh);
    assert!(
        run(&mesh, less, "apply --prune --yes", 2)
            .stderr
            .contains("--confirm carts")
    );
    run(&mesh, "settings: {}", "apply --prune --yes", 2);
    assert_eq!(export(&mesh), before);

    let reshaped = less.replace("4}", "4, strategy: ring}");
    assert!(
        run(&mesh, &reshaped, "apply", 6)
            .stderr
            .contains("Reshape namespace orders?")
    );
    run(&mesh, &reshaped, "apply --yes --wait", 0);
    assert_eq!(
        run(&mesh, &reshaped, "diff --prune -o name", 1).stdout,
        "namespace/carts\n"
    );
    run(&mesh, &reshaped, "apply --prune --confirm carts --wait", 0);
    run(&mesh, &reshaped, "diff --prune", 0);
}

#[test]
fn error_names_its_file_and_line_and_nothing_is_applied() {
    let mesh = start(SHOP);
    let (before, valid) = (export(&mesh), format!("{SHOP}  added: {{service: added}}\n"));
    for (right, wrong, line, cause) in [
        ("limits.peers", "limits.pears", 2, "no setting `limits.pears`"),
        (
            "limits.peers: 8000",
            "limits.namespaces: 2",
            10,
            "exceeds `limits.namespaces`",
        ),
        ("shards: 4", "shards:", 8, "null"),
        ("2160h", "soon", 3, "retention.history"),
        ("namespaces:", "namespace:", 4, "unknown field"),
        ("shards: 4", "shards: 8", 8, "`shards` cannot change from 4 to 8"),
        ("movesMax: 2", "movesMax: 0", 9, "cannot use `movesMax`"),
        ("movesMax", "moveMax", 9, "no key `moveMax`"),
        ("movesMax: 2", "window: never", 9, "not a weekly range"),
        (
            "  added:",
            "---\nnamespaces:\n  carts:",
            12,
            "already given at mesh.yaml:5",
        ),
    ] {
        let refusal = run(&mesh, &valid.replace(right, wrong), "apply", 2).stderr;
        assert!(
            refusal.contains(&format!("mesh.yaml:{line}: ")) && refusal.contains(cause),
            "{refusal}"
        );
    }
    assert_eq!(export(&mesh), before);
}

#[test]
fn rights_approvals_and_the_audit_trail_hold() {
    let mesh = start("settings: {approvals.namespaces.create: admin}");
    let (file, reader) = ("namespaces: {carts: {service: carts}}", mesh.context("read"));
    run(&mesh, file, &format!("diff --context {}", reader.display()), 1);
    run(&mesh, file, &format!("apply --context {}", reader.display()), 4);
    let request =
        || run(&mesh, file, "apply --json --reason commit-4f2a", 0).json().unwrap()["items"][0]["approval"].take();
    let id = request();
    assert_eq!(request(), id);
    let corrected = run(&mesh, "namespaces: {carts: {service: shop}}", "apply --reason fix", 0);
    assert!(
        corrected.stderr.contains(&format!("reject {}", id.as_str().unwrap())),
        "{corrected:?}"
    );
    run(&mesh, file, "apply --reason commit-4f2a --wait --timeout 1s", 7);
    mesh.mesh_as("admin2", ["approvals", "approve", id.as_str().unwrap(), "--yes"])
        .ok()
        .unwrap();
    run(&mesh, file, "diff", 0);
    assert!(mesh.mesh(["audit", "list", "--json"]).stdout.contains("commit-4f2a"));
}

#[test]
fn one_anchor_serves_many_namespaces() {
    let entries = String::from_iter((0..110).map(|number| format!("  n{number}: {{<<: *usual, shards: 1}}\n")));
    let file = format!("anchors: [&usual {{service: shop}}]\nnamespaces:\n{entries}");
    let shown = run(&start("settings: {limits.namespaces: 200}"), &file, "diff", 1).stdout;
    assert_eq!(shown.matches("+ service: shop").count(), 110);
}
