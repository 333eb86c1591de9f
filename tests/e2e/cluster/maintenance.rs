//! Routine operations: log levels, support bundles, certificate expiry warnings, and the service manager.

use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    os::unix::{fs::PermissionsExt as _, net::UnixDatagram},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use harness::{
    Mesh, Options, Output, SOON,
    api::{
        clients::{caller, client},
        nodes::{admin, agreed, follower, leader, status_of},
        records::{register, unique},
        wire::Wire,
    },
    presets::mesh_of_one,
    root,
    third_party::output_of,
    wait_until,
};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use serde_json::{Value, json};

// --- The log ---

fn lines(mesh: &Mesh, node: u64) -> Vec<Value> {
    let text = fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
    text.lines()
        // The last line may be incomplete.
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

fn debug_lines(mesh: &Mesh, node: u64) -> usize {
    lines(mesh, node).iter().filter(|line| line["level"] == "DEBUG").count()
}

fn in_json() -> Options {
    Options {
        environment: vec![("MESHKIT_LOG__FORMAT".to_owned(), "json".to_owned())],
        ..Options::default()
    }
}

/// Sends a write that a follower forwards to the leader. The follower logs the forwarding at `debug`.
fn carried(mesh: &Mesh, by: u64, id: &str) {
    let peer = unique("carried");
    let request = json!({ "id": peer, "endpoints": ["127.0.0.1:9000"] });
    caller(mesh, by, Wire::H2, "operate")
        .with("mesh-route", "forward")
        .with("mesh-request-id", id)
        .call("RegisterPeer", request)
        .ok();
}

#[test]
fn log_level_changes_temporarily_and_every_line_names_its_request() {
    let mesh = Mesh::start(in_json()).unwrap();
    let (leads, at) = (leader(&mesh), follower(&mesh));
    let other = mesh.ids().into_iter().find(|id| *id != leads && *id != at).unwrap();
    let level = |arguments: &[&str]| mesh.mesh([["debug", "log-level"].as_slice(), arguments].concat());
    let node = at.to_string();

    // At the default level, a request logs one line with its principal, action and result.
    let first = unique("request");
    carried(&mesh, at, &first);
    let of = |node: u64, id: &str| -> Vec<Value> {
        let mentions = |line: &Value| line["request_id"] == *id || line["span"]["request_id"] == *id;
        lines(&mesh, node).into_iter().filter(mentions).collect()
    };
    wait_until(SOON, "the line of a request", || of(at, &first).len() == 1).unwrap();
    let line = of(at, &first).remove(0);
    assert_eq!(
        (&line["target"], &line["action"]),
        (&json!("meshkit::access"), &json!("peers.register"))
    );
    assert_eq!(
        (&line["code"], &line["forwarded"], &line["api"]),
        (&json!("ok"), &json!(false), &json!("rest"))
    );
    assert!(line["latency_us"].is_u64() && line["principal"].is_string(), "{line}");
    wait_until(SOON, "the leader's line", || of(leads, &first).len() == 1).unwrap();
    assert_eq!(debug_lines(&mesh, at), 0);

    // Raises the level of one node for a limited time.
    let shown = level(&["info,api_server=debug,raft=debug", "--node", &node, "--for", "10s"])
        .ok()
        .unwrap();
    let told = shown.stdout;
    assert!(
        told.contains("info,api_server=debug,raft=debug") && told.contains("then:"),
        "{told}"
    );
    let second = unique("request");
    carried(&mesh, at, &second);
    wait_until(SOON, "more lines of a request", || of(at, &second).len() >= 2).unwrap();
    let more = of(at, &second);
    let inner = more.iter().find(|line| line["level"] == "DEBUG").unwrap();
    assert_eq!(inner["span"]["name"], "request", "{inner}");
    assert_eq!(inner["span"]["request_id"], *second, "{inner}");
    assert_eq!(debug_lines(&mesh, other), 0, "the other node's level is unchanged");
    let audited = |what: &str| {
        let is_it = |line: &&Value| line["target"] == "meshkit::audit" && line["message"] == what;
        lines(&mesh, at).iter().filter(is_it).cloned().collect::<Vec<_>>()
    };
    let changed = audited("the log level was changed by request").remove(0);
    assert_eq!(changed["filter"], "info,api_server=debug,raft=debug");
    assert!(
        changed["actor"].as_str().is_some_and(|actor| !actor.is_empty()),
        "{changed}"
    );

    // The level reverts automatically.
    let back = "configured log level restored";
    wait_until(SOON, back, || audited(back).len() == 1).unwrap();
    quiet(&mesh, at);

    // A reset reverts it too. A second change replaces the first, including its expiry.
    level(&["debug", "--all", "--for", "2s"]).ok().unwrap();
    level(&["debug", "--all"]).ok().unwrap();
    std::thread::sleep(Duration::from_secs(3));
    let seen = debug_lines(&mesh, other);
    carried(&mesh, other, &unique("request"));
    wait_until(SOON, "lines at debug still", || debug_lines(&mesh, other) > seen).unwrap();
    let all = level(&["--reset", "--all", "-o", "json"]).ok().unwrap();
    let all: Value = serde_json::from_str(&all.stdout).unwrap();
    assert_eq!(all.as_array().unwrap().len(), 3);
    assert!(all[0]["filter"] == "info" && all[0]["until"].is_null(), "{all}");
    quiet(&mesh, other);
    refused(&mesh);
    mesh.stop().unwrap();
}

/// Asserts that a node no longer logs at `debug`.
fn quiet(mesh: &Mesh, node: u64) {
    // Once a request's line is written, so are all earlier lines.
    let [before, after] = [unique("request"), unique("request")].map(|id| {
        carried(mesh, node, &id);
        let told = || lines(mesh, node).iter().any(|line| line["request_id"] == *id);
        wait_until(SOON, "the line of a request", told).unwrap();
        debug_lines(mesh, node)
    });
    assert_eq!(after, before, "node {node} still logs at debug");
}

fn refused(mesh: &Mesh) {
    let level = |arguments: &[&str]| mesh.mesh([["debug", "log-level"].as_slice(), arguments].concat());
    let says = |output: Output, exit: i32, what: &str| {
        assert_eq!(output.code, Some(exit), "{output:?}");
        assert!(output.stderr.contains(what), "{output:?}");
    };
    says(level(&["rafft=debug"]), 2, "there is no part `rafft`");
    says(level(&["loud"]), 2, "`loud` is neither a level");
    says(level(&["debug", "--for", "500ms"]), 2, "1 s to 24 h");
    says(level(&["debug", "--for", "25h"]), 2, "1 s to 24 h");
    says(level(&["debug", "--node", "9"]), 1, "node 9 is not a member");
    says(level(&["debug", "--reset"]), 2, "cannot be used with");
    says(level(&[]), 2, "FILTER");
    says(
        mesh.mesh_as("operate", ["debug", "log-level", "debug"]),
        4,
        "mesh.admin",
    );
    says(mesh.mesh_as("operate", ["support", "bundle"]), 4, "mesh.admin");
}

// --- The bundle ---

/// Returns the files in a bundle, by name without the folder.
fn texts(bundle: &Path) -> BTreeMap<String, String> {
    let bytes = fs::read(bundle).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&bytes[..]));
    let mut texts = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = entry.path().unwrap().display().to_string();
        let name = path.split_once('/').unwrap().1.to_owned();
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        texts.insert(name, text);
    }
    texts
}

/// Returns each secret that occurs in a text, also if its line ends are escaped.
fn leaks(texts: &BTreeMap<String, String>, secrets: &BTreeMap<String, String>) -> Vec<String> {
    let mut found = Vec::new();
    for (file, text) in texts {
        for (name, secret) in secrets {
            if text.contains(secret.as_str()) {
                found.push(format!("{name} in {file}"));
            }
        }
    }
    found
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(path) = open.pop() {
        for entry in fs::read_dir(path).unwrap().flatten() {
            let path = entry.path();
            if path.is_dir() {
                open.push(path)
            } else {
                files.push(path)
            }
        }
    }
    files
}

/// Returns the log, command line and environment of each node.
fn exposed_texts(mesh: &mut Mesh) -> BTreeMap<String, String> {
    let mut texts = BTreeMap::new();
    for node in mesh.ids() {
        let log = fs::read_to_string(&mesh.node(node).unwrap().log).unwrap();
        texts.insert(format!("node {node}: log"), log);
        if !mesh.is_running(node).unwrap() {
            continue;
        }
        let pid = mesh.node(node).unwrap().pid;
        for file in ["cmdline", "environ"] {
            let text = fs::read(format!("/proc/{pid}/{file}")).unwrap();
            texts.insert(
                format!("node {node}: {file}"),
                String::from_utf8_lossy(&text).into_owned(),
            );
        }
    }
    texts
}

/// Returns every secret of the mesh: tokens, each line of each private key, a join token, and a browser session's
/// secrets.
fn secrets(mesh: &Mesh) -> BTreeMap<String, String> {
    let mut secrets = BTreeMap::new();
    for (who, token) in mesh.info().tokens.by_name() {
        secrets.insert(format!("the token of {who}"), token.to_owned());
        let signature = token.rsplit('.').next().unwrap();
        secrets.insert(format!("the signature of {who}"), signature.to_owned());
    }
    let keys = files_below(mesh.info().ca.parent().unwrap());
    for path in keys
        .iter()
        .filter(|path| path.extension().is_some_and(|end| end == "key"))
    {
        let text = fs::read_to_string(path).unwrap();
        assert!(text.contains("PRIVATE KEY"), "{}", path.display());
        for (at, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with("-----")) {
            secrets.insert(format!("{}:{}", path.display(), at + 1), line.to_owned());
        }
    }
    let invited = admin(mesh)
        .call("InviteMember", json!({ "id": 17, "reason": "for a test" }))
        .ok();
    let token = invited.json["token"].as_str().unwrap().to_owned();
    let last = token.rsplit(['.', ':', '-', '_', '/']).next().unwrap().to_owned();
    secrets.insert("a join token".to_owned(), token);
    if last.len() >= 16 {
        secrets.insert("the end of a join token".to_owned(), last);
    }
    let session = admin(mesh).send("POST", "/meshkit/session", &json!({})).ok();
    let cookie = session
        .header("set-cookie")
        .split(['=', ';'])
        .nth(1)
        .unwrap()
        .to_owned();
    let csrf = session.json["csrfToken"].as_str().unwrap().to_owned();
    assert!(cookie.len() > 40 && csrf.len() > 40, "{cookie} {csrf}");
    // Uses both, so that they could appear in a log of the request.
    let browser = admin(mesh)
        .without("authorization")
        .with("cookie", &format!("__Host-meshkit-session={cookie}"))
        .with("mesh-csrf-token", &csrf);
    browser.send("POST", "/meshkit/peers/edge-1:uncordon", &json!({})).ok();
    secrets.insert("a browser's cookie".to_owned(), cookie);
    secrets.insert("a browser's CSRF token".to_owned(), csrf);
    assert!(secrets.len() > 17, "{:?}", secrets.keys());
    secrets
}

#[test]
fn support_bundle_has_diagnostics_and_no_secret() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    register(&mesh, "edge-1");
    // Plants a token in the reason of a change.
    let planted = mesh.info().tokens.operate.clone();
    let reason = format!("as agreed, with {planted}");
    mesh.mesh(["peers", "cordon", "edge-1", "--yes", "--reason", &reason])
        .ok()
        .unwrap();
    let secrets = secrets(&mesh);
    agreed(&mesh);
    let dead = follower(&mesh);
    mesh.kill(dead).unwrap();

    let out = mesh.scratch().join("bundle.tar.gz");
    let arguments = ["support", "bundle", "--out", out.to_str().unwrap(), "-o", "json"];
    let said = mesh.mesh(arguments).ok().unwrap();
    let said: Value = serde_json::from_str(&said.stdout).unwrap();
    assert_eq!((&said["nodesAsked"], &said["nodesAnswered"]), (&json!(3), &json!(2)));
    assert_eq!(fs::metadata(&out).unwrap().permissions().mode() & 0o777, 0o600);
    let again = mesh.mesh(arguments);
    assert!(
        again.code == Some(5) && again.stderr.contains("already exists"),
        "{again:?}"
    );

    let mut texts = texts(&out);
    let of_the_mesh = [
        "status",
        "members",
        "alarms",
        "upgrade",
        "settings",
        "history",
        "clusters",
        "operations",
        "audit",
    ];
    for name in of_the_mesh {
        let text = &texts[&format!("{name}.json")];
        assert!(serde_json::from_str::<Value>(text).is_ok(), "{name}: {text}");
    }
    for node in mesh.ids().into_iter().filter(|node| *node != dead) {
        whole(&mesh, node, &texts);
    }
    let contents: Value = serde_json::from_str(&texts["contents.json"]).unwrap();
    let visited = contents["nodes"].as_array().unwrap();
    let unanswered: Vec<_> = visited.iter().filter(|node| node["error"].is_string()).collect();
    assert!(unanswered.len() == 1 && unanswered[0]["node"] == dead, "{contents}");
    assert!(!texts.keys().any(|name| name.starts_with(&format!("nodes/{dead}/"))));

    assert_eq!(leaks(&exposed_texts(&mut mesh), &secrets), [""; 0]);
    // The planted token is redacted, and no other secret is in the bundle.
    assert!(texts["audit.json"].contains("as agreed, with [removed: looks like a credential]"));
    assert_eq!(leaks(&texts, &secrets), [""; 0]);
    // The scanner finds each secret if it is present.
    for (name, secret) in &secrets {
        texts.insert("planted".to_owned(), format!("{{\"note\": \"{secret}\"}}"));
        let found = leaks(&texts, &secrets);
        assert!(found.contains(&format!("{name} in planted")), "{name} is not found");
    }
    without_a_quorum(&mut mesh, &secrets);
}

/// The last running node still returns its report, also over REST.
fn without_a_quorum(mesh: &mut Mesh, secrets: &BTreeMap<String, String>) {
    let mut left = mesh.ids();
    left.retain(|node| mesh.is_running(*node).unwrap());
    mesh.kill(left.remove(0)).unwrap();
    let out = mesh.scratch().join("last.tar.gz");
    let arguments = ["support", "bundle", "--out", out.to_str().unwrap(), "-o", "json"];
    let said = mesh.mesh(arguments).ok().unwrap();
    let said: Value = serde_json::from_str(&said.stdout).unwrap();
    assert_eq!((&said["nodesAsked"], &said["nodesAnswered"]), (&json!(3), &json!(1)));
    let texts = texts(&out);
    whole(mesh, left[0], &texts);
    assert!(texts["audit.json"].contains("peers.cordon"));
    assert_eq!(leaks(&texts, secrets), [""; 0]);
    let report = caller(mesh, left[0], Wire::H1, "admin")
        .get("/meshkit/node/report")
        .ok();
    assert_eq!(report.json["node"], left[0]);
    let sections = report.json["sections"].as_array().unwrap();
    assert!(
        sections
            .iter()
            .any(|section| section["name"] == "log.txt" && section["truncated"] == false)
    );
}

/// Checks that the bundle has every file of a node, with the expected content.
fn whole(mesh: &Mesh, node: u64, texts: &BTreeMap<String, String>) {
    let text = |name: &str| texts[&format!("nodes/{node}/{name}")].as_str();
    let value = |name: &str| serde_json::from_str::<Value>(text(name)).unwrap();
    let config: toml::Table = text("config.toml").parse().unwrap();
    assert_eq!(config["node"]["id"].as_integer(), i64::try_from(node).ok());
    assert!(text("metrics.txt").contains("meshkit_certificate_expiry_seconds"));
    let log = text("log.txt");
    assert!(
        log.contains("the node runs") && log.contains("meshkit::access"),
        "{log}"
    );
    let raft = value("raft.json");
    assert_eq!(
        (raft["members"].as_array().unwrap().len(), &raft["node"]),
        (3, &json!(node))
    );
    assert!(
        raft["log"]["applied"].as_u64().unwrap() > 0 && raft["mesh"]["digest"].is_string(),
        "{raft}"
    );
    let disk = value("disk.json");
    assert!(disk["parts"]["log"]["bytes"].as_u64().unwrap() > 0 && disk["fileSystem"]["freeBytes"].is_u64());
    let process = value("process.json");
    assert_eq!(process["pid"], mesh.node(node).unwrap().pid);
    let certificates = value("certificates.json");
    let own = &certificates["certFile"]["certificates"][0];
    let id = format!(
        "spiffe://{}/cluster/{}/node/{node}",
        mesh.info().mesh,
        mesh.info().clusters[0].id
    );
    assert!(own["names"].as_array().unwrap().contains(&json!(id)), "{own}");
    assert_eq!(certificates["keyFile"]["mode"], "600");
    assert_eq!(own["sha256"].as_str().unwrap().len(), 64);
    assert!(certificates["caFile"]["certificates"][0]["authority"] == true);
}

// --- Certificates ---

/// Returns the paths of a node's certificate and key.
fn certificate_files(mesh: &Mesh, node: u64) -> [String; 2] {
    let config = fs::read_to_string(&mesh.node(node).unwrap().config).unwrap();
    let config: toml::Table = config.parse().unwrap();
    ["cert_file", "key_file"].map(|name| config["tls"][name].as_str().unwrap().to_owned())
}

/// Replaces a node's certificate by one for the same key that is `age` days old and lasts `days` more.
fn reissue(mesh: &Mesh, node: u64, age: u32, days: u32, usages: &[ExtendedKeyUsagePurpose]) {
    let key = |file: &Path| rcgen::KeyPair::from_pem(&fs::read_to_string(file).unwrap()).unwrap();
    let (info, [certificate, own_key]) = (mesh.info(), certificate_files(mesh, node));
    let ca = fs::read_to_string(&info.ca).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&ca, key(&info.ca.with_extension("key"))).unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
    let uri = format!("spiffe://{}/cluster/{}/node/{node}", info.mesh, info.clusters[0].id);
    params
        .subject_alt_names
        .push(rcgen::SanType::URI(uri.try_into().unwrap()));
    params.extended_key_usages = usages.to_vec();
    let (now, day) = (
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now_s()),
        Duration::from_secs(86_400),
    );
    (params.not_before, params.not_after) = (now - age * day, now + days * day);
    let (signed, next) = (
        params.signed_by(&key(Path::new(&own_key)), &issuer).unwrap(),
        format!("{certificate}.new"),
    );
    fs::write(&next, signed.pem()).unwrap();
    fs::rename(next, certificate).unwrap();
}

/// Gives a node a certificate of `age` days that lasts `days` more, and makes the node reload it.
fn renew(mesh: &mut Mesh, node: u64, age: u32, days: u32) {
    reissue(mesh, node, age, days, &[ServerAuth, ClientAuth]);
    mesh.signal(node, rustix::process::Signal::HUP).unwrap();
}

#[test]
fn short_lived_certificate_warns_only_in_the_last_quarter_of_its_life() {
    let mut mesh = mesh_of_one();
    let client = client(&mesh, "read");
    for (age, days, is_due) in [(0, 1, false), (4, 3, false), (9, 2, true)] {
        renew(&mut mesh, 1, age, days);
        let mut status = None;
        wait_until(SOON, "the new certificate", || {
            status = status_of(&mesh, &client, 1);
            let ends = status.as_ref().and_then(|status| status.certificate_expires_at);
            ends.is_some_and(|ends| ends.seconds.unsigned_abs().abs_diff(now_s() + u64::from(days) * 86_400) < 3_600)
        })
        .unwrap();
        // The alarm is read before or after the expiry, so only a later response is sure to match it.
        let status = status_of(&mesh, &client, 1).unwrap();
        let alarms = status.alarms.iter().any(|alarm| alarm.name == "CERTIFICATE");
        let warns = status.warnings.iter().any(|line| line.contains("certificate"));
        assert_eq!((alarms, warns), (is_due, is_due), "{status:?}");
    }
    mesh.stop().unwrap();
}

#[test]
fn certificate_without_a_needed_usage_is_refused_by_check_reload_and_start() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let config = mesh.node(1).unwrap().config.to_str().unwrap().to_owned();
    let log = |mesh: &Mesh| fs::read_to_string(&mesh.node(1).unwrap().log).unwrap();
    for (usage, missing) in [(ClientAuth, "usage serverAuth"), (ServerAuth, "usage clientAuth")] {
        reissue(&mesh, 1, 0, 365, &[usage]);
        let checked = mesh.programs().node(["--check-config", "--config", &config]);
        let refused = checked.expect_code(2).unwrap();
        assert!(refused.stderr.contains(missing), "{refused:?}");
        mesh.signal(1, rustix::process::Signal::HUP).unwrap();
        wait_until(SOON, "the refused reload", || log(&mesh).contains(missing)).unwrap();
    }
    mesh.kill(1).unwrap();
    mesh.restart(1).unwrap();
    assert_eq!(mesh.wait_for_exit(1, SOON).unwrap().unwrap().code(), Some(2));
    mesh.stop().unwrap();
}

/// A node without other members dials none.
#[test]
fn single_node_starts_with_a_server_certificate_and_warns() {
    let mut mesh = mesh_of_one();
    mesh.kill(1).unwrap();
    reissue(&mesh, 1, 0, 365, &[ServerAuth]);
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
    let log = fs::read_to_string(&mesh.node(1).unwrap().log).unwrap();
    assert!(log.contains("usage clientAuth"), "{log}");
    mesh.stop().unwrap();
}

#[test]
fn every_node_warns_of_expiring_certificates() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    // Right after the start, a node may still be reported as empty.
    wait_until(SOON, "a healthy mesh", || {
        let shown = mesh.mesh(["status"]).ok().unwrap().stdout;
        shown.contains(": healthy\n") && !shown.contains("WARNING")
    })
    .unwrap();
    let (leads, other) = (leader(&mesh), follower(&mesh));
    renew(&mut mesh, leads, 345, 20);
    renew(&mut mesh, other, 362, 3);
    let client = client(&mesh, "read");
    for (node, what) in [(leads, "days: plan to renew it"), (other, "days: renew it now")] {
        wait_until(SOON, what, || {
            status_of(&mesh, &client, node)
                .is_some_and(|status| status.warnings.iter().any(|line| line.ends_with(what)))
        })
        .unwrap();
        let status = status_of(&mesh, &client, node).unwrap();
        let ends = status.certificate_expires_at.unwrap().seconds;
        let left = ends - i64::try_from(now_s()).unwrap();
        let days = if node == leads { 20 } else { 3 };
        assert!((left - days * 86_400).abs() < 86_400, "{left} s left of {days} days");
        assert!(
            status
                .alarms
                .iter()
                .any(|alarm| alarm.name == "CERTIFICATE" && alarm.node == node)
        );
    }
    // Every node's status shows the warnings of all nodes, each with the node's id.
    for node in mesh.ids() {
        let shown = mesh.mesh_at(node, ["status"]).unwrap().stdout;
        let warning = |of: u64, what: &str| {
            let begin = format!("{of} ");
            shown
                .lines()
                .any(|line| line.starts_with(&begin) && line.ends_with(what))
        };
        assert!(
            warning(leads, "plan to renew it") && warning(other, "renew it now"),
            "{shown}"
        );
    }
    wait_until(SOON, "the leader to see the follower's date", || {
        let shown = mesh.mesh(["status"]);
        !shown.success() && shown.stdout.contains("UNHEALTHY: the node certificate of")
    })
    .unwrap();
    mesh.stop().unwrap();
}

fn now_s() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.unwrap().as_secs()
}

// --- The service manager ---

#[test]
fn node_notifies_systemd_of_readiness_watchdog_and_stop() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    let (heartbeat, heartbeats) = std::sync::mpsc::channel();
    let told = std::thread::spawn(move || {
        let mut told = Vec::new();
        let mut message = [0; 4096];
        let until = Instant::now() + Duration::from_secs(120);
        while Instant::now() < until {
            let length = socket.recv(&mut message).expect("the node falls silent");
            told.push(String::from_utf8(message[..length].to_vec()).unwrap());
            if message[..length] == *b"WATCHDOG=1" {
                heartbeat.send(()).unwrap();
            }
            if told.last().is_some_and(|last| last.starts_with("STOPPING=1")) {
                return told;
            }
        }
        panic!("{told:?}");
    });
    let mesh = Mesh::start(Options {
        nodes: 1,
        environment: vec![
            ("NOTIFY_SOCKET".to_owned(), path.to_str().unwrap().to_owned()),
            ("WATCHDOG_USEC".to_owned(), "900000".to_owned()),
        ],
    })
    .unwrap();
    for _ in 0..5 {
        register(&mesh, &unique("alive"));
        heartbeats.recv_timeout(SOON).unwrap();
    }
    mesh.stop().unwrap();
    let told = told.join().unwrap();
    let ready = told
        .iter()
        .position(|message| message.starts_with("READY=1\n"))
        .expect("READY=1");
    assert!(told[ready].contains("STATUS=node 1: leads, term "), "{told:?}");
    let beats = told
        .iter()
        .skip(ready)
        .filter(|message| *message == "WATCHDOG=1")
        .count();
    assert!(beats >= 3, "{told:?}");
    assert!(!told[..ready].iter().any(|message| message == "WATCHDOG=1"), "{told:?}");
    assert_eq!(told.last().unwrap(), "STOPPING=1\nSTATUS=stop requested");
}

fn unit_of(program: &str) -> String {
    let path = root().join(format!("deploy/systemd/meshkit-{program}.service"));
    fs::read_to_string(path).unwrap()
}

fn unit() -> String {
    unit_of("node")
}

#[test]
fn units_outlast_a_late_address_and_leave_the_allocator_its_kernel_settings() {
    for unit in ["node", "witness"].map(unit_of) {
        assert!(unit.lines().any(|line| line == "StartLimitIntervalSec=0"), "{unit}");
        assert!(!unit.lines().any(|line| line == "ProcSubset=pid"), "{unit}");
    }
    // The units restart a node after this exit code. The address is reserved for documentation.
    let mut mesh = mesh_of_one();
    mesh.kill(1).unwrap();
    mesh.restart_with(1, &[("MESHKIT_API__LISTEN", "192.0.2.1:7401".as_ref())])
        .unwrap();
    assert_eq!(mesh.wait_for_exit(1, SOON).unwrap().unwrap().code(), Some(1));
    mesh.stop().unwrap();
}

#[test]
fn unit_file_prevents_restart_after_permanent_failures() {
    let unit = unit();
    let value = |key: &str| {
        let line = unit.lines().find_map(|line| line.strip_prefix(&format!("{key}=")));
        line.unwrap_or_else(|| panic!("{key} is not set"))
    };
    assert_eq!(value("RestartPreventExitStatus"), "2 3 4 5 6");
    assert_eq!((value("Restart"), value("Type")), ("on-failure", "notify"));
    for key in [
        "WatchdogSec",
        "LimitNOFILE",
        "NoNewPrivileges",
        "ProtectSystem",
        "UMask",
    ] {
        assert!(!value(key).is_empty());
    }
}

#[test]
#[cfg_attr(missing = "systemd", ignore = "needs systemd")]
fn systemd_understands_the_unit_file() {
    let directory = tempfile::tempdir().unwrap();
    let program = harness::Programs::find().unwrap().path("meshkit-node");
    let verify = |name: &str, text: &str| {
        let file = directory.path().join(name);
        fs::write(&file, text).unwrap();
        let mut command = Command::new("systemd-analyze");
        output_of(command.args(["verify", "--man=no"]).arg(file), "install systemd")
    };
    let unit = unit().replace("/usr/bin/meshkit-node", program.to_str().unwrap());
    let told = verify("meshkit-node.service", &unit);
    let said = |output: &std::process::Output| String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(told.status.success() && said(&told).is_empty(), "{}", said(&told));
    // `systemd-analyze` does report an unknown key.
    let told = verify("wrong.service", &unit.replace("WatchdogSec", "WatchdgSec"));
    assert!(said(&told).contains("WatchdgSec"), "{}", said(&told));
}
