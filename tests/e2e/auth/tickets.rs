//! The ticket rule, as an operator meets it in commands, dry runs and manifests.

use std::fs;

use harness::{Mesh, Output, presets::mesh_of_one};

const RULE: &str = "tickets.actions=namespaces.create,members.add tickets.pattern=CHG-{number}";

fn attempt(mesh: &Mesh, words: &str) -> Output {
    mesh.mesh(words.split(' '))
}

fn succeeds(mesh: &Mesh, words: &str) -> String {
    attempt(mesh, words).ok().unwrap().stdout
}

fn assert_needs_ticket(mesh: &Mesh, words: &str) {
    let refusal = attempt(mesh, words).expect_code(6).unwrap().stderr;
    assert!(
        refusal.contains("--ticket CHG-1") && refusal.contains("CHG-{number}"),
        "{refusal}"
    );
}

#[test]
fn chosen_actions_need_a_ticket_until_the_rule_is_rolled_back() {
    let mesh = mesh_of_one();
    succeeds(&mesh, &format!("config set {RULE}"));
    let invite = format!("members invite 2 --out {}", mesh.scratch().join("token").display());

    for command in ["namespaces create orders --shards 4", &invite] {
        for flags in ["", " --ticket OPS-7", " --dry-run"] {
            assert_needs_ticket(&mesh, &format!("{command}{flags}"));
        }
        succeeds(&mesh, &format!("{command} --ticket CHG-7 --dry-run"));
        succeeds(&mesh, &format!("{command} --ticket CHG-7"));
    }
    assert!(succeeds(&mesh, "audit list --outcome rejected").contains("namespaces.create"));
    assert!(succeeds(&mesh, "config history").contains("tickets.pattern {text} -> CHG-{number}"));

    assert_needs_ticket(&mesh, "config rollback 1 --yes");
    succeeds(&mesh, "config rollback 1 --yes --ticket CHG-8");
    succeeds(&mesh, "namespaces create carts --shards 4");
    succeeds(&mesh, "audit verify");
}

#[test]
fn manifest_holds_the_rule_and_only_its_apply_needs_a_ticket() {
    let mesh = mesh_of_one();
    succeeds(&mesh, &format!("config set {RULE}"));
    let file = mesh.scratch().join("mesh.yaml");
    let with_file = |command: &str| format!("{command} -f {}", file.display());

    fs::write(&file, succeeds(&mesh, "export")).unwrap();
    succeeds(&mesh, &with_file("diff"));

    let settings = "tickets.actions: 'namespaces.create, members.add', tickets.pattern: 'CHG-{number}'";
    let weight = "rebalance.weight.telemetry.queue: 100";
    let manifest = format!("settings: {{{settings}, {weight}}}\nnamespaces: {{orders: {{shards: 4}}}}\n");
    fs::write(&file, manifest).unwrap();
    let differences = attempt(&mesh, &with_file("diff")).expect_code(1).unwrap().stdout;
    assert!(
        differences.contains("orders") && differences.contains("telemetry.queue"),
        "{differences}"
    );

    let refusal = attempt(&mesh, &with_file("apply"));
    assert!(
        refusal.stderr.contains("ticket_required") && refusal.stderr.contains("--ticket CHG-1"),
        "{}",
        refusal.stderr
    );
    succeeds(&mesh, &with_file("apply --ticket CHG-7 --wait"));
    succeeds(&mesh, &with_file("diff"));
}
