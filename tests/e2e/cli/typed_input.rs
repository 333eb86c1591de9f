//! Input as people type, paste, pipe and save it. Covers setting values, labels with selector syntax, `-` for a file,
//! and concatenated certificates.

use std::{
    fs,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

use harness::{
    Mesh, Programs, SOON,
    api::{nodes::admin, records::register},
    presets::mesh_of_one,
    wait_for,
};
use serde_json::json;

/// Runs `mesh` as admin with `input` as standard input. Returns exit code, standard output and standard error.
fn piped(mesh: &Mesh, line: &str, input: &[u8]) -> (i32, Vec<u8>, String) {
    let mut command = mesh.programs().command("mesh");
    command.env("MESH_CONTEXT", mesh.context("admin")).args(line.split(' '));
    run(command, mesh.scratch(), input)
}

fn run(mut command: Command, directory: &Path, input: &[u8]) -> (i32, Vec<u8>, String) {
    command.current_dir(directory).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut stdin, input) = (child.stdin.take().unwrap(), input.to_owned());
    // The program need not read all of its input.
    let typing = std::thread::spawn(move || stdin.write_all(&input).ok());
    let done = child.wait_with_output().unwrap();
    typing.join().unwrap();
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    (done.status.code().unwrap_or(-1), done.stdout, said)
}

#[test]
fn every_duration_of_a_setting_needs_its_unit_and_printed_values_are_accepted() {
    let mesh = mesh_of_one();
    let list = || mesh.mesh(["config", "list", "--json"]).ok().unwrap().json().unwrap();
    let before = list();

    let refused = mesh.mesh(["config", "set", "retention.history=31536000", "--yes"]);
    let refused = refused.expect_code(2).unwrap().stderr;
    assert!(refused.contains("write 31536000s or 31536000ms"), "{refused}");

    // The console sends the text of its form as it is.
    let set = |name: &str, value: serde_json::Value, dry_run: bool| {
        let change = json!({ "settings": { name: value }, "dryRun": dry_run });
        admin(&mesh).send("PATCH", "/meshkit/config", &change)
    };
    let settings = before["items"].as_array().unwrap().iter();
    let durations: Vec<_> = settings.filter(|setting| setting["unit"] == "ms").collect();
    assert!(durations.len() > 10, "{before}");
    for setting in durations {
        let name = setting["name"].as_str().unwrap();
        let refusal = set(name, setting["max"].to_string().into(), false).refused("invalid_argument");
        assert!(refusal.json.to_string().contains("has no unit"), "{refusal:?}");

        set(name, setting["text"].clone(), true).ok();
        set(name, setting["value"].clone(), true).ok();
    }

    let file = mesh.scratch().join("mesh.yaml");
    fs::write(&file, "settings: {retention.history: 31536000000, presence.lease: 10}").unwrap();
    for (principal, verb) in [("read", "diff"), ("admin", "apply")] {
        let refused = mesh.mesh_as(principal, [verb, "-f", file.to_str().unwrap()]);
        let refused = refused.expect_code(2).unwrap().stderr;
        assert!(refused.contains("write 31536000000ms"), "{refused}");
        assert!(refused.contains("write 10s"), "{refused}");
    }

    assert_eq!(list()["items"], before["items"]);
    mesh.mesh(["config", "set", "rebalance.ramp=0"]).ok().unwrap();
}

#[test]
fn change_of_settings_shows_parsed_values_and_deleted_history() {
    let mesh = mesh_of_one();
    register(&mesh, "edge-1");
    // Only commands advance mesh time. Sends them until the first is older than 1.5 s.
    let dry_run = wait_for(SOON, "history older than 1.5 s", || {
        mesh.mesh(["peers", "label", "edge-1", "a=b"]).ok().unwrap();
        mesh.mesh(["peers", "label", "edge-1", "a=c"]).ok().unwrap();
        let seen = mesh.mesh(["config", "set", "retention.history=1500ms", "--dry-run"]);
        seen.stdout.contains("it would delete").then_some(seen)
    });
    let dry_run = dry_run.unwrap().ok().unwrap();
    assert!(dry_run.stdout.contains("retention.history = 1.5 s\n"), "{dry_run:?}");
    assert!(dry_run.stdout.contains("of history and audit (1 to "), "{dry_run:?}");

    // The API returns additional fields, and needs no confirmation.
    let change = json!({ "settings": { "retention.history": 1500 }, "dryRun": true });
    let answer = admin(&mesh).send("PATCH", "/meshkit/config", &change).ok();
    let of = |answer: &serde_json::Value, name: &str| {
        let items = answer["items"].as_array().unwrap().iter();
        items
            .filter(|item| item["name"] == name)
            .map(|item| item["text"].clone())
            .next()
    };
    assert_eq!(of(&answer.json, "retention.history"), Some("1.5 s".into()));
    let loss = &answer.json["historyLoss"];
    assert!(
        loss["revisions"].as_u64().unwrap() > 0 && loss["firstRevision"] == 1,
        "{answer:?}"
    );
    assert!(loss["firstAt"].is_string() && loss["lastAt"].is_string(), "{answer:?}");

    // A change that deletes nothing prints no warning. Common spellings of durations work.
    for (typed, meant) in [
        ("30d", "30 d"),
        ("1h30m", "1 h 30 min"),
        ("90 min", "1 h 30 min"),
        ("2 days", "2 d"),
        ("PT12H", "12 h"),
    ] {
        let set = mesh
            .mesh(["config", "set", &format!("retention.history={typed}")])
            .ok()
            .unwrap();
        assert!(
            set.stdout.contains(&format!("retention.history = {meant}\n")),
            "{set:?}"
        );
        assert!(
            !set.stderr.contains("warning") && !set.stdout.contains("delete"),
            "{set:?}"
        );
    }
    let refused = mesh
        .mesh(["config", "set", "retention.history=1 month"])
        .expect_code(2)
        .unwrap();
    assert!(refused.stderr.contains("such as 15m, 1h30m or 7d"), "{refused:?}");

    // Without a terminal, confirmation needs `--yes`, also for a rollback.
    let deletes = |arguments: &[&str]| {
        let refused = mesh.mesh(arguments).expect_code(6).unwrap();
        assert!(
            refused
                .stderr
                .contains("retention.history = 1.5 s permanently deletes ")
                && refused.stderr.contains("--yes"),
            "{refused:?}"
        );
        let done = mesh.mesh(arguments.iter().chain(&["--yes"])).ok().unwrap();
        assert!(
            done.stdout.contains("retention.history = 1.5 s\nit deletes "),
            "{done:?}"
        );
        let (_, revision) = done.stdout.split_once("revision ").unwrap();
        revision.split_once(')').unwrap().0.to_owned()
    };
    let revision = deletes(&["config", "set", "retention.history=1500ms"]);
    mesh.mesh(["config", "set", "--reset", "retention.history"])
        .ok()
        .unwrap();
    deletes(&["config", "rollback", &revision]);
    let history = mesh.mesh(["config", "history", "-o", "json"]).ok().unwrap();
    assert!(history.stdout.contains(r#""afterText": "1.5 s""#), "{history:?}");
    mesh.stop().unwrap();
}

#[test]
fn label_with_a_comma_is_selected_alone() {
    let mesh = mesh_of_one();
    for (peer, labels) in [
        ("edge-1", &["team=web,db"][..]),
        ("edge-2", &["team=web", "db=yes"]),
        ("edge-3", &["team=db"]),
    ] {
        register(&mesh, peer);
        let line = ["peers", "label", peer].into_iter().chain(labels.iter().copied());
        mesh.mesh(line).ok().unwrap();
    }
    let selected = |selector: &str| {
        mesh.mesh(["peers", "list", "-l", selector, "-o", "name"])
            .ok()
            .unwrap()
            .stdout
    };
    assert_eq!(selected("team=\"web,db\""), "peer/edge-1\n");
    assert_eq!(selected("team in (\"web,db\",db)"), "peer/edge-1\npeer/edge-3\n");
    assert_eq!(selected("team=web,db"), "peer/edge-2\n", "two terms");
    // Labels are printed in selector syntax.
    let shown = mesh.mesh(["peers", "get", "edge-1"]).ok().unwrap();
    assert!(shown.stdout.contains("team=\"web,db\""), "{shown:?}");
    // A drain selects the peers that its dry run shows.
    let drained = mesh
        .mesh(["peers", "drain", "-l", "team=\"web,db\"", "--dry-run"])
        .ok()
        .unwrap();
    assert!(
        drained.stdout.contains("peer/edge-1") && !drained.stdout.contains("peer/edge-2"),
        "{drained:?}"
    );
    mesh.stop().unwrap();
}

#[test]
fn dash_is_standard_output_and_standard_input() {
    let mesh = mesh_of_one();
    register(&mesh, "edge-1");
    for (line, said, verify) in [
        ("backup save -", "the backup is complete", "backup verify -"),
        ("audit export -", "the export is complete", "audit verify --file -"),
    ] {
        let (code, data, told) = piped(&mesh, line, b"");
        assert!(code == 0 && told.starts_with(said), "{line}: {told}");
        let (code, _, told) = piped(&mesh, verify, &data);
        assert_eq!(code, 0, "{verify}: {told}");
        let (code, _, _) = piped(&mesh, verify, &data[..data.len() - 20]);
        assert_eq!(code, 1, "half a file is not taken for a whole one");
    }
    let (code, data, told) = piped(&mesh, "support bundle --out -", b"");
    assert!(code == 0 && data.starts_with(&[0x1f, 0x8b]), "{told}");
    let (code, data, told) = piped(&mesh, "audit checkpoints --out -", b"");
    assert!(code == 0 && data.starts_with(b"{") && data.ends_with(b"}\n"), "{told}");
    let (code, token, told) = piped(&mesh, "members invite 2 --out - --yes", b"");
    assert!(code == 0 && told.contains("node/2 invited"), "{told}");
    assert_eq!(token.iter().filter(|byte| byte.is_ascii_whitespace()).count(), 1);

    // If the reader is gone, the program exits silently. The exit code shows that the file is incomplete.
    let mut command = mesh.programs().command("mesh");
    command
        .env("MESH_CONTEXT", mesh.context("admin"))
        .args(["backup", "save", "-"]);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let child = command.stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    let done = child.wait_with_output().unwrap();
    assert!(done.status.code() == Some(141) && done.stderr.is_empty(), "{done:?}");

    // Named pipes and process substitution work for output and for input.
    let mut shell = Command::new("bash");
    shell.env("MESH_CONTEXT", mesh.context("admin"));
    shell.env("mesh", mesh.programs().path("mesh"));
    shell.args([
        "-c",
        "mkfifo pipe; gzip < pipe > a.gz & $mesh audit export pipe; wait; $mesh audit verify --file <(zcat a.gz)",
    ]);
    let (code, data, told) = run(shell, mesh.scratch(), b"");
    let data = String::from_utf8(data).unwrap();
    assert!(
        code == 0 && data.contains("the export is complete") && data.contains("the audit trail is valid"),
        "{told}"
    );

    // A credential that is piped in serves every request of the command.
    let token = mesh.info().tokens.read.clone();
    let (ca, endpoint) = (mesh.info().ca.display().to_string(), mesh.node(1).unwrap().api.clone());
    let mut command = mesh.programs().command("mesh");
    command.args([
        "peers",
        "list",
        "-o",
        "name",
        "--token-file",
        "-",
        "--ca",
        &ca,
        "--endpoints",
        &endpoint,
    ]);
    let (code, data, told) = run(command, mesh.scratch(), format!("\u{feff}{token}\r\n").as_bytes());
    assert_eq!((code, data.as_slice()), (0, &b"peer/edge-1\n"[..]), "{told}");
    assert!(!mesh.scratch().join("-").exists());
    mesh.stop().unwrap();
}

#[test]
fn every_certificate_of_a_joined_file_counts_or_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let programs = Programs::find().unwrap();
    let node = |line: &str, input: &[u8]| {
        let mut command = programs.command("meshkit-node");
        command.args(line.split(' '));
        run(command, directory.path(), input)
    };
    for name in ["old", "new"] {
        let (code, _, told) = node(&format!("certs ca --mesh m --out {name}"), b"");
        assert_eq!(code, 0, "{told}");
    }
    let read = |name: &str| fs::read_to_string(at(name)).unwrap();
    let (old, new) = (read("old.crt"), read("new.crt"));
    let issue = "certs client --ca both.crt --ca-key new.key --mesh m --name ops --out -";
    for joined in [
        format!("{}{new}", old.trim_end()),
        format!("{old}{new}").replace('\n', "\r\n"),
        format!("\u{feff}Certificate:\n    Data:\n{old}\n  subject=O = m\n{new}"),
    ] {
        fs::write(at("both.crt"), joined).unwrap();
        let (code, issued, told) = node(issue, b"");
        let issued = String::from_utf8(issued).unwrap();
        assert_eq!(code, 0, "{told}");
        assert!(issued.starts_with("-----BEGIN CERTIFICATE-----") && issued.ends_with("-----END PRIVATE KEY-----\n"));
        assert_eq!(told, "");
    }
    // The second certificate is damaged. The error names its line, and nothing is issued.
    fs::write(
        at("both.crt"),
        format!("{old}{}", new.replace("END CERTIFICATE", "END CERT")),
    )
    .unwrap();
    let (code, issued, told) = node(issue, b"");
    let line = old.lines().count() + 1;
    assert!(code == 2 && issued.is_empty(), "{told}");
    assert!(told.contains(&format!("both.crt: line {line}: ")), "{told}");

    // Signs a token with a key that is piped in.
    let (_, pair, _) = node("certs jwt-key --out -", b"");
    let key = String::from_utf8(pair).unwrap();
    let key = &key[key.find("-----BEGIN PRIVATE KEY").unwrap()..];
    let sign = "certs token --key - --mesh m --subject ops --scope mesh.read --out -";
    let (code, token, told) = node(sign, key.as_bytes());
    assert!(
        code == 0 && token.iter().filter(|byte| **byte == b'.').count() == 2,
        "{told}"
    );
    let names: Vec<_> = fs::read_dir(directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(names.len(), 5, "{names:?}");
}

#[test]
fn http_endpoint_of_a_node_with_tls_gets_a_hint_to_use_https() {
    let mesh = mesh_of_one();
    let endpoint = mesh.endpoints()[0].replace("https://", "http://");
    let (code, _, said) = piped(
        &mesh,
        &format!("status --endpoints {endpoint} --request-timeout 2s"),
        b"",
    );
    assert_ne!(code, 0);
    assert!(said.contains("write its endpoint with https://"), "{said}");
}
