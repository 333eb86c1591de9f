//! Notes on lists that are cut or empty, and tables on a narrow terminal.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use agent_store::{
    KeyName, Store,
    operator::{self, Wish},
};
use meshkit_cli::{Streams, output::is_unsafe};
use proto::v1::{
    AuditRecord, DiffShardsResponse, History, ListAuditRecordsResponse, ListConfigVersionsResponse,
    ListShardHistoryResponse, ShardChange, SimulateShardsResponse,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Buffer,
    fake::{Fake, Reply},
    golden::{FORMATS, check},
    mesh, records,
};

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

/// Returns a message of this type in which every field is set, and every text is long and holds invisible characters.
fn filled(message: &str, depth: u32) -> Value {
    const TEXT: &str = "a long \u{202e} value with blanks \u{200b} in it that takes most of a line";
    match message {
        "google.protobuf.Timestamp" => return json!("2026-09-21T14:11:15Z"),
        "google.protobuf.Duration" => return json!("90s"),
        "google.protobuf.Value" => return json!(TEXT),
        _ => {}
    }
    let descriptor = proto::pool().get_message_by_name(message).unwrap();
    let mut members = serde_json::Map::new();
    for field in descriptor.fields() {
        let (kind, name) = (field.kind(), field.json_name());
        let is_rival = |oneof: &str| {
            let mut earlier = descriptor.fields().take_while(|other| *other != field);
            earlier.any(|other| other.containing_oneof().is_some_and(|its| its.name() == oneof))
        };
        if name == "nextCursor" || field.containing_oneof().is_some_and(|oneof| is_rival(oneof.name())) {
            continue;
        }
        let default = kind.default_value();
        let value = match (kind.as_message(), kind.as_enum()) {
            (Some(inner), _) if depth == 0 || inner.full_name() == "google.protobuf.Struct" => continue,
            (Some(inner), _) => filled(inner.full_name(), depth - 1),
            (None, Some(words)) => json!(words.values().nth(1).unwrap().name()),
            (None, None) if field.full_name() == "meshkit.v1.Setting.name" => json!("info"),
            (None, None) if default.as_str().is_some() => json!(TEXT),
            (None, None) if default.as_bool().is_some() => json!(true),
            (None, None) if default.as_bytes().is_some() => continue,
            (None, None) => json!(12),
        };
        let value = match value {
            Value::Object(entry) if field.is_map() => match (entry["key"].as_str(), entry.get("value")) {
                (Some(key), Some(value)) => json!({ key: value }),
                _ => continue,
            },
            value if field.is_list() => json!([value, value]),
            value => value,
        };
        members.insert(name.to_owned(), value);
    }
    members.into()
}

/// Returns a store with one database, whose long key and whose name have an invisible character.
async fn store_with_odd_names() -> TempDir {
    let (store, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let odd = format!("a \u{202e} {}", "long".repeat(20));
    let database = rusqlite::Connection::open(folder.path().join("\u{202e}.db")).unwrap();
    database.execute_batch("CREATE TABLE notes (text)").unwrap();

    let opened = Store::open_or_create(&format!("file://{}", store.path().display())).unwrap();
    let key = KeyName::of(odd.as_bytes()).unwrap();
    operator::order(&opened, &key, Wish::Folder(folder.path()))
        .await
        .unwrap();
    store
}

/// Returns every command line that only shows something.
fn reading_commands(command: &clap::Command, line: &str, store: &Path) -> Vec<String> {
    if command.has_subcommands() {
        let inner = |inner: &clap::Command| reading_commands(inner, &format!("{line} {}", inner.get_name()), store);
        return command.get_subcommands().flat_map(inner).collect();
    }
    let arguments = match (line, command.get_name()) {
        ("mesh shards get" | "mesh shards history", _) => "orders/1",
        ("mesh databases list", _) => &format!("--store file://{}", store.display()),
        ("mesh databases get" | "mesh databases history", _) => return Vec::new(),
        // Its rows come from agents, and not from the node.
        ("mesh keys list", _) => return Vec::new(),
        (_, "locate") => "orders key",
        ("mesh shards diff", _) => "--from 1",
        (_, "simulate") => "--namespace orders",
        (_, "can-i") => "--list",
        (_, "get" | "log-level") => "info",
        (_, "list" | "show" | "status" | "history" | "explain" | "checkpoints" | "revocations" | "trail")
        | ("mesh replication tail", _) => "",
        _ => return Vec::new(),
    };
    vec![format!("{line} {arguments}")]
}

#[tokio::test]
async fn every_table_fits_80_columns_and_no_format_prints_invisible_characters() {
    let node = Fake::default();
    for service in proto::pool().services() {
        for method in service.methods().filter(|method| !method.is_server_streaming()) {
            let text = filled(method.output().full_name(), 4).to_string();
            let response = proto::json::read(&method.output(), text.as_bytes()).unwrap();
            node.says(method.name().to_owned().leak(), [Reply::ok(&response)]);
        }
    }
    let endpoint = format!("http://{}", node.serve().await);
    let store = store_with_odd_names().await;
    let lines = reading_commands(&meshkit_cli::command(), "mesh", store.path());
    let mut faults = Vec::new();
    assert!(lines.len() >= 30, "{lines:?}");
    for (line, format) in lines.iter().flat_map(|line| FORMATS.map(|format| (line, format))) {
        let (out, err) = (Buffer::default(), Buffer::default());
        let mut streams = Streams::plain(Box::new(out.clone()), Box::new(err.clone()), records::now());
        streams.terminal_width = Some(80);
        let arguments = line.split_whitespace().chain(["-o", format]).map(Into::into).collect();
        let environment = [("MESH_ENDPOINTS".to_owned(), endpoint.clone())].into_iter().collect();
        meshkit_cli::run(arguments, environment, &mut streams).await;
        let (out, err) = (out.text(), err.text());
        if format == "table" && out.is_empty() {
            faults.push(format!("{line} shows nothing: {err}"));
        }
        assert!(!out.contains("the store has no keys"));
        // The lines of a table have a gap or an indent. The terminal wraps sentences itself.
        let is_too_wide = |row: &&str| format == "table" && row.contains("  ") && row.chars().count() > 80;
        let raw = out.lines().chain(err.lines()).filter(|row| row.chars().any(is_unsafe));
        let rows = out.lines().filter(is_too_wide).chain(raw);
        faults.extend(rows.map(|row| format!("{line} -o {format}: {row:?}")));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
