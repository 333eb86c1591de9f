//! A real browser's `EventSource` exchanges a token for a cookie, and watches. After its node is killed, it
//! resumes by `Last-Event-ID` without a gap or a duplicate.

use std::{
    collections::BTreeMap,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use harness::{
    Mesh, Options, SOON, Scripted,
    api::{
        nodes::{admin, follower},
        records::registration,
    },
    root,
};
use serde_json::{Value, json};

/// The browser page and the events that it reports.
struct Page {
    browser: Scripted,
    seen: Vec<Value>,
}

impl Page {
    fn open(mesh: &Mesh, node: u64, path: &str) -> Self {
        let is_installed = Path::new("/usr/bin/chromium").exists();
        assert!(is_installed, "cannot find Chromium (Debian: apt-get install chromium)");
        let script = root().join("scripts/clients/browser.py");
        let token = mesh.scratch().join("browser.jwt");
        std::fs::write(&token, &mesh.info().tokens.operate).unwrap();
        let mut command = Command::new("python3");
        command
            .arg(script)
            .arg(&mesh.node(node).unwrap().api)
            .args([token.as_os_str(), path.as_ref()]);
        Self {
            browser: Scripted::start_needed("the browser", command).unwrap(),
            seen: Vec::new(),
        }
    }

    /// Waits for a matching event.
    fn until(&mut self, what: &str, is_so: impl Fn(&Value) -> bool) {
        let deadline = Instant::now() + 2 * SOON;
        while !self.seen.last().is_some_and(&is_so) {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.browser.receive(left) {
                Ok(line) => self.seen.push(serde_json::from_str(&line).unwrap()),
                Err(error) => panic!("no {what}: {error}: {:?}", self.seen),
            }
        }
    }

    fn open_new_watch(&mut self) {
        self.browser.send("").unwrap();
    }

    fn until_registered(&mut self, id: &str) {
        let target = format!("peer/{id}");
        self.until(id, |event| event["data"]["unit"]["target"] == *target);
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // The script must end Chromium before it exits.
        self.browser.close_input();
        let _ = self.browser.running.wait(Duration::MAX);
    }
}

#[test]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
fn an_event_source_resumes_after_its_node_is_killed() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let node = follower(&mesh);
    let register = |mesh: &Mesh, id: &str| drop(admin(mesh).call("RegisterPeer", registration(id)).ok());
    register(&mesh, "before");
    let mut page = Page::open(&mesh, node, "/meshkit/peers:watch?snapshot=true&progressInterval=0.2s");
    page.until("snapshot", |event| {
        event["kind"] == "snapshot" && event["data"]["snapshot"]["last"] == true
    });
    let shown = page.seen.last().unwrap()["data"]["snapshot"]["items"].clone();
    assert_eq!(shown[0]["peer"]["id"], "before", "{shown}");
    let mut ids = Vec::new();
    // The node dies twice, and writes continue meanwhile.
    for round in 0..3 {
        for n in 0..5 {
            ids.push(format!("live-{round}-{n}"));
            register(&mesh, ids.last().unwrap());
        }
        page.until_registered(ids.last().unwrap());
        if round == 2 {
            break;
        }
        mesh.kill(node).unwrap();
        page.until("loss", |event| event["kind"] == "broken");
        for n in 0..20 {
            ids.push(format!("missed-{round}-{n}"));
            register(&mesh, ids.last().unwrap());
        }
        mesh.restart(node).unwrap();
        page.until("reconnection", |event| event["kind"] == "begun");
    }
    let units: Vec<&Value> = page.seen.iter().filter(|event| event["kind"] == "unit").collect();
    let told: Vec<&str> = units
        .iter()
        .map(|unit| {
            unit["data"]["unit"]["target"]
                .as_str()
                .unwrap()
                .strip_prefix("peer/")
                .unwrap()
        })
        .collect();
    assert_eq!(told, ids, "every change once, in order");
    let revisions = units.iter().map(|unit| unit["data"]["revision"].as_u64().unwrap());
    assert!(revisions.is_sorted_by(|one, next| one < next), "{units:?}");
    assert!(
        units
            .iter()
            .all(|unit| unit["id"] == unit["data"]["token"] && unit["id"] != "")
    );
    let count = |kind: &str| page.seen.iter().filter(|event| event["kind"] == kind).count();
    let counts: BTreeMap<_, _> = ["snapshot", "begun"].map(|kind| (kind, count(kind))).into();
    assert_eq!(
        json!(counts),
        json!({ "begun": 3, "snapshot": 1 }),
        "the watch must resume without a new snapshot"
    );
    drop(page);
    mesh.stop().unwrap();
}

#[test]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
fn an_event_source_retries_while_its_node_has_no_quorum() {
    let mut mesh = Mesh::start(Options::default()).unwrap();
    let mut page = Page::open(&mesh, 1, "/meshkit/peers:watch?snapshot=true");
    page.until("start", |event| event["kind"] == "begun");
    mesh.kill(2).unwrap();
    mesh.kill(3).unwrap();
    // A resumed watch needs no quorum, but a new one does.
    page.open_new_watch();
    page.until("refusal", |event| event["kind"] == "error");
    mesh.restart(2).unwrap();
    page.until("recovery", |event| event["kind"] == "begun");
    let register = ["peers", "register", "after", "--endpoint", "127.0.0.1:9001"];
    mesh.mesh(register).ok().unwrap();
    page.until_registered("after");
}
