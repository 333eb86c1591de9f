//! `mesh export`, `mesh diff` and `mesh apply`.

use std::fs;

use harness::{
    Mesh, Options, Output, SOON,
    api::records::register,
    operator::{
        runbooks::commands_of,
        shell::{sh, shell},
    },
    presets::mesh_of_one,
    wait_until,
};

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
fn request_rules_stay_unless_a_file_gives_their_list() {
    let carts = |rules: &str| format!("namespaces: {{carts: {{service: carts, {rules}}}}}");
    let mesh = start(&carts("key: 'header:X-Cart', reads: [GET, HEAD]"));
    for same in ["", "key: ['header:x-cart']", "reads: ['GET:/', HEAD]", "streams: []"] {
        run(&mesh, &carts(same), "diff", 0);
    }

    let changed = run(&mesh, &carts("key: ['header:x-cart', 'path:2'], reads: []"), "apply", 0).stdout;
    let expected = "namespace/carts changed\n  ~ key: header:x-cart -> header:x-cart, path:2\n  - reads: GET, HEAD\n";
    assert!(changed.starts_with(expected), "{changed}");
    assert!(
        mesh.mesh(["namespaces", "get", "carts"])
            .stdout
            .contains(" header:x-cart, path:2\n")
    );

    let refusal = run(&mesh, &carts("\n  reads: [get]"), "apply", 2).stderr;
    assert!(refusal.contains("mesh.yaml:2: "), "{refusal}");
}

#[test]
fn guide_declares_appends_and_changes_request_rules() {
    let mesh = mesh_of_one();
    for command in commands_of("operating/peers-and-shards.md#declare-the-request-rules") {
        shell(&mesh, &command).ok().unwrap();
    }

    let expected = "namespaces: {shop: {service: shop, shards: 16, key: 'path:3', reads: [], streams: 'GET:/events'}}";
    run(&mesh, expected, "diff", 0);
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
        ("2160h", "90", 3, "has no unit: write 90d, 90h, 90m, 90s or 90ms"),
        ("2160h", "7776000", 3, "has no unit: write 7776000s or 7776000ms"),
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
    for (line, code) in [("diff", 1), ("apply --dry-run", 0)] {
        let warnings = run(&mesh, file, line, code).stderr;
        assert!(
            warnings.contains("namespace/carts also waits for approval"),
            "{warnings}"
        );
    }
    run(&mesh, file, "apply --reason commit-4f2a --wait --timeout 1s", 7);
    mesh.mesh_as("admin2", ["approvals", "approve", id.as_str().unwrap(), "--yes"])
        .ok()
        .unwrap();
    run(&mesh, file, "diff", 0);
    assert!(mesh.mesh(["audit", "list", "--json"]).stdout.contains("commit-4f2a"));
}

#[test]
fn diff_and_dry_run_warn_of_deleted_history_and_moved_shards() {
    let environment = vec![("MESHKIT_RETENTION__AUDIT_CHECKPOINT_RECORDS".to_owned(), "2".to_owned())];
    let mesh = Mesh::start(Options { nodes: 1, environment }).unwrap();
    register(&mesh, "p1");
    run(&mesh, SHOP, "apply --wait", 0);
    let harmful = SHOP.replace("2160h", "1ms").replace("replicas: 0", "strategy: ring");
    let warns_of_history = || {
        run(&mesh, &harmful, "diff", 1)
            .stdout
            .contains("revisions of history and audit (")
    };
    wait_until(SOON, "the warning of deleted history", warns_of_history).unwrap();

    let reader = format!("diff --context {}", mesh.context("read").display());
    let shown = run(&mesh, &harmful, &reader, 1).stdout;
    assert!(shown.contains("1ms permanently deletes all older history"), "{shown}");
    let longer = run(&mesh, &SHOP.replace("2160h", "100d"), &reader, 1).stdout;
    assert!(!longer.contains("warning"), "{longer}");
    run(&mesh, &SHOP.replace("2160h", "7776000000ms"), "diff", 0);
    let later = run(&mesh, &SHOP.replace("2160h", "1h"), "diff", 1).stdout;
    assert!(later.contains("1h permanently deletes all older history"), "{later}");

    for (line, code) in [
        ("diff", 1),
        ("diff --json", 1),
        ("apply --dry-run --yes", 0),
        ("apply --yes", 0),
    ] {
        let shown = run(&mesh, &harmful, line, code).stdout;
        for warning in ["retention.history = 1 ms permanently deletes", "of 4 shards would move"] {
            assert!(shown.contains(warning), "{line}: {shown}");
        }
    }
}

#[test]
fn one_anchor_serves_many_namespaces() {
    let entries = String::from_iter((0..110).map(|number| format!("  n{number}: {{<<: *usual, shards: 1}}\n")));
    let file = format!("anchors: [&usual {{service: shop}}]\nnamespaces:\n{entries}");
    let shown = run(&start("settings: {limits.namespaces: 200}"), &file, "diff", 1).stdout;
    assert_eq!(shown.matches("+ service: shop").count(), 110);
}
