//! Notes on lists that are cut or empty, and tables on a narrow terminal.

use std::process::{Command, Stdio};

use proto::v1::{
    AuditRecord, DiffShardsResponse, History, ListAuditRecordsResponse, ListConfigVersionsResponse,
    ListShardHistoryResponse, ShardChange, SimulateShardsResponse,
};

use crate::{
    fake::{Fake, Reply},
    golden::check,
    mesh, records,
};

const FORMATS: [&str; 6] = ["table", "wide", "json", "yaml", "jsonl", "name"];

fn trail(items: Vec<AuditRecord>, next_cursor: &str) -> Fake {
    let page = ListAuditRecordsResponse {
        items,
        next_cursor: next_cursor.into(),
        ..Default::default()
    };
    let node = Fake::default();
    node.says("ListAuditRecords", [Reply::ok(&page)]);
    node
}

#[tokio::test]
async fn truncated_list_is_noted_on_stderr_in_every_format() {
    for format in FORMATS {
        for (cursor, note) in [
            (
                "c1",
                "note: 100 items shown, there are more: continue with --cursor c1\n",
            ),
            ("", ""),
        ] {
            let node = trail(vec![records::audit().remove(0); 100], cursor);
            let ran = mesh(&node, &format!("audit list -o {format}")).await;
            assert_eq!((ran.exit, ran.err.as_str()), (0, note), "{format}");
        }
        let (node, changes) = (Fake::default(), vec![ShardChange::default()]);
        node.says(
            "SimulateShards",
            [Reply::ok(&SimulateShardsResponse {
                truncated: true,
                ..Default::default()
            })],
        );
        node.says(
            "DiffShards",
            [Reply::ok(&DiffShardsResponse {
                changes,
                truncated: true,
                ..Default::default()
            })],
        );
        for (line, exit) in [("shards simulate --without p1", 0), ("shards diff --from 1", 1)] {
            let ran = mesh(&node, &format!("{line} -o {format}")).await;
            assert!(
                ran.exit == exit && ran.err.contains("is truncated"),
                "{line}: {}",
                ran.err
            );
        }
    }
}

#[tokio::test]
async fn list_that_reaches_the_compaction_floor_names_it() {
    for (line, oldest_revision, is_noted) in [
        ("audit list --ticket OPS-1 -o json", 40, true),
        ("audit list --to 2h", 40, true),
        ("config history", 40, true),
        ("shards history orders/1", 40, true),
        ("audit list --after-revision 50", 40, false),
        ("audit list", 1, false),
    ] {
        let node = trail(Vec::new(), "");
        node.says(
            "GetHistory",
            [Reply::ok(&History {
                oldest_revision,
                ..Default::default()
            })],
        );
        node.says(
            "ListConfigVersions",
            [Reply::ok(&ListConfigVersionsResponse::default())],
        );
        node.says("ListShardHistory", [Reply::ok(&ListShardHistoryResponse::default())]);
        let ran = mesh(&node, line).await;
        let note = format!("history begins at revision {oldest_revision}:");
        assert_eq!(
            (ran.exit, ran.err.contains(&note)),
            (0, is_noted),
            "{line}: {}",
            ran.err
        );
    }
}

#[tokio::test]
async fn empty_list_names_the_filter_that_cannot_match() {
    let mut transcript = String::new();
    for filter in [
        "--action peers.drian",
        "--action cordon",
        "--action reboot",
        "--action peers.list",
        "--target peers/edge-1",
        "--target host/edge-1",
        "--target edge-*",
        "--actor Alice",
        "--action PEERS.DRAIN_FORCED --target orders/12",
        "--target peers/zone=a",
    ] {
        let ran = mesh(&trail(Vec::new(), ""), &format!("audit list -o jsonl {filter}")).await;
        assert_eq!((ran.exit, ran.out.as_str()), (0, ""));
        transcript.push_str(&format!("$ mesh audit list {filter}\n{}", ran.err));
    }
    check("filter-notes.txt", &transcript);
}

#[tokio::test]
async fn table_fits_an_80_column_terminal_and_loses_no_value() {
    let long = AuditRecord {
        actor: "spiffe://mesh/ns/operations/sa/deployer".into(),
        target: "operation/op-000000000041-0123ab".into(),
        reason: "mise à jour du noyau, après la panne de la baie trois dans la région ouest, validée par Zoë".into(),
        ..records::audit().remove(0)
    };
    let mut items = records::audit();
    items.push(long);
    // The program reads the real clock.
    items.iter_mut().for_each(|item| item.proposed_at = None);
    for (rest, is_narrowed) in [("", true), ("-o wide", false), ("| cat", false)] {
        let node = trail(items.clone(), "");
        let line = format!("stty cols 80; '{}' audit list {rest}", env!("CARGO_BIN_EXE_mesh"));
        let mut child = Command::new("script")
            .args(["--quiet", "--return", "--command", &line, "/dev/null"])
            .env("MESH_ENDPOINTS", format!("http://{}", node.serve().await))
            .env("NO_COLOR", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let _keyboard = child.stdin.take();
        let output = tokio::task::spawn_blocking(|| child.wait_with_output())
            .await
            .unwrap()
            .unwrap();
        let screen = String::from_utf8(output.stdout).unwrap().replace('\r', "");
        assert_eq!(
            screen.lines().all(|line| line.chars().count() <= 80),
            is_narrowed,
            "{screen}"
        );
        match is_narrowed {
            true => check("audit-list.80-columns.txt", &screen),
            false => assert_eq!(screen.lines().count(), 1 + items.len(), "{screen}"),
        }
    }
}
