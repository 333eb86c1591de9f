//! The archive of the audit trail: the mesh deletes only the records that it has, and it can be read without the mesh.

use std::{fs, path::PathBuf, time::Duration};

use harness::{
    Mesh, Options, Output, SOON,
    api::records::{register, unique},
    wait_until,
};
use serde_json::Value;

/// Starts a mesh whose history may go as soon as possible. `setup` and the chart set the same key to 90 days.
fn start() -> Mesh {
    let variables = [("INITIAL_HISTORY_MS", "1"), ("AUDIT_CHECKPOINT_RECORDS", "2")];
    let variables = variables.map(|(key, value)| (format!("MESHKIT_RETENTION__{key}"), value.to_owned()));
    let environment = variables.into();
    Mesh::start(Options { nodes: 1, environment }).unwrap()
}

/// Runs a command, in which `@` stands for the test's folder.
fn attempt(mesh: &Mesh, line: &str) -> Output {
    let line = line.replace('@', mesh.scratch().to_str().unwrap());
    mesh.mesh(line.split(' '))
}

#[track_caller]
fn run(mesh: &Mesh, line: &str) -> Value {
    attempt(mesh, &format!("{line} --json")).ok().unwrap().json().unwrap()
}

/// Makes a few records, and archives them. Returns the new file, and its last revision.
fn write_and_archive(mesh: &Mesh) -> (PathBuf, u64) {
    for _ in 0..4 {
        register(mesh, &unique("peer"));
    }
    let archived = run(mesh, "audit archive @/audit");
    let file = archived["file"].as_str().unwrap().into();
    (file, archived["lastRevision"].as_u64().unwrap())
}

/// Exports and verifies the archive. Returns its first and last revision.
#[track_caller]
fn verified_revisions(mesh: &Mesh, flags: &str) -> [u64; 2] {
    run(
        mesh,
        &format!("audit export @/all.jsonl --force --archive @/audit{flags}"),
    );
    let report = run(mesh, "audit verify --file @/all.jsonl");
    assert_eq!(report["signaturesChecked"], true);
    ["firstRevision", "lastRevision"].map(|field| report[field].as_u64().unwrap())
}

fn floor(mesh: &Mesh) -> u64 {
    run(mesh, "history show")["oldestRevision"].as_u64().unwrap()
}

#[test]
fn damaged_and_missing_files_are_reported_and_written_again() {
    let mesh = start();
    let (_, first_end) = write_and_archive(&mesh);
    let (second, second_end) = write_and_archive(&mesh);
    let (_, third_end) = write_and_archive(&mesh);
    assert_eq!(verified_revisions(&mesh, ""), [1, third_end]);
    assert_eq!(verified_revisions(&mesh, " --after-revision 3"), [4, third_end]);

    let mut bytes = fs::read(&second).unwrap();
    bytes[100] ^= 1;
    fs::write(&second, bytes).unwrap();
    let refused = attempt(&mesh, "audit export @/part.jsonl --archive @/audit");
    let gap = format!("revisions {} to {second_end} are missing or damaged", first_end + 1);
    assert!(!refused.success() && refused.stderr.contains(&gap), "{refused:?}");

    let (repaired, end) = write_and_archive(&mesh);
    assert_eq!(verified_revisions(&mesh, ""), [1, end]);

    fs::remove_file(repaired).unwrap();
    let (_, end) = write_and_archive(&mesh);
    assert_eq!(verified_revisions(&mesh, ""), [1, end]);
}

#[test]
fn time_range_of_an_archive_has_the_records_of_that_range_in_the_mesh() {
    let mesh = start();
    write_and_archive(&mesh);
    let (_, end) = write_and_archive(&mesh);

    let records = run(&mesh, "audit list --oldest-first");
    let time_of = |revision: u64| records["items"][revision as usize - 1]["proposedAt"].as_str().unwrap();
    let range = format!(" --from {} --to {}", time_of(3), time_of(end - 1));
    let live = run(&mesh, &format!("audit export @/live.jsonl{range}"));

    let [first, last] = verified_revisions(&mesh, &range);
    assert!(live["firstRevision"] == first && live["lastRevision"] == last, "{live}");
    assert!(last < end);
}

#[test]
fn files_of_a_history_that_a_restore_cut_off_do_not_count() {
    let mut mesh = start();
    write_and_archive(&mesh);
    run(&mesh, "backup save @/mesh.backup");
    register(&mesh, "cut-off");
    let (_, old_end) = write_and_archive(&mesh);

    let backup = mesh.scratch().join("mesh.backup");
    mesh.restore(&backup, "second", "10s").unwrap();
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    while run(&mesh, "status")["revision"].as_u64().unwrap() <= old_end {
        register(&mesh, &unique("peer"));
    }
    let (_, end) = write_and_archive(&mesh);

    assert_eq!(verified_revisions(&mesh, ""), [1, end]);
    let exported = fs::read_to_string(mesh.scratch().join("all.jsonl")).unwrap();
    assert!(exported.contains("mesh.restore") && !exported.contains("cut-off"));
}

/// This takes over a minute, because younger history cannot be compacted.
#[test]
fn old_records_are_deleted_only_once_an_archive_has_them() {
    let mut mesh = start();
    run(&mesh, "config set retention.idempotency_key=1m");
    register(&mesh, "first");
    write_and_archive(&mesh);
    run(&mesh, "audit archive @/audit --compact");
    assert_eq!(floor(&mesh), 1, "the records are too young");

    // Only commands advance mesh time.
    wait_until(Duration::from_secs(60) + SOON, "history that could go", || {
        std::thread::sleep(Duration::from_secs(2));
        register(&mesh, &unique("peer"));
        let preview = attempt(&mesh, "history compact --keep 62s --dry-run");
        preview.stdout.contains("would be deleted")
    })
    .unwrap();

    // An earlier archive allows nothing, to this leader or the next.
    mesh.kill(1).unwrap();
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    fs::remove_dir_all(mesh.scratch().join("audit")).unwrap();
    fs::write(mesh.scratch().join("audit"), "no folder").unwrap();
    attempt(&mesh, "audit archive @/audit --compact")
        .expect_code(2)
        .unwrap();
    assert_eq!(floor(&mesh), 1);

    // The rules for a person's compaction do not stop the schedule.
    run(
        &mesh,
        "config set approvals.history.compact=admin tickets.actions=history.compact",
    );
    fs::remove_file(mesh.scratch().join("audit")).unwrap();
    let archived = run(&mesh, "audit archive @/audit --compact");
    assert!(floor(&mesh) > 1);
    assert_eq!(archived["deletedRevisions"], floor(&mesh) - 1);

    let (_, end) = write_and_archive(&mesh);
    mesh.kill(1).unwrap();
    assert_eq!(verified_revisions(&mesh, ""), [1, end]);
    let exported = fs::read_to_string(mesh.scratch().join("all.jsonl")).unwrap();
    assert!(exported.contains("peer/first"));
}
