//! Today's programs continue a release's store of keys' databases (`scripts/fixtures/databases.py`).
//!
//! The keys `slept` and `Ann@example.com` were asleep, and `killed` was awake when its agent was killed. A put waits for
//! `replaced`, which has older data, and for `imported`, which has never run.
//!
//! The test judges only by commands and responses. It never looks into the store, whose layout may change.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Command,
};

use axum::body::{Body, to_bytes};
use harness::{Running, SOON, Signal, api::clients::wait, free_addresses, third_party::ended_well, wait_until};
use http::Request;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use serde::Deserialize;
use serde_json::Value;

use super::fixed_addresses::Folder;
use crate::{
    release::{Release, for_each_release},
    services::agents::try_send,
};

/// Prints the notes of a SQLite file as JSON, unless the file is damaged.
const READ_NOTES: &str = r#"
import json, sqlite3, sys
database = sqlite3.connect(sys.argv[1])
assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
print(json.dumps([text for (text,) in database.execute("SELECT text FROM notes ORDER BY rowid")]))
"#;

/// The content that the store must have.
#[derive(Deserialize)]
struct Content {
    /// The acknowledged notes, by key and by database.
    notes: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// The acknowledged uploads, by key and by path. 0.5.0 stored none.
    #[serde(default)]
    uploads: BTreeMap<String, BTreeMap<String, String>>,
    /// The keys with a put that no agent has taken.
    waiting: BTreeSet<String>,
}

impl Content {
    /// Returns the key, the name and the notes of each database.
    fn databases(&self) -> impl Iterator<Item = (&str, &str, &Vec<String>)> {
        self.notes
            .iter()
            .flat_map(|(key, files)| files.iter().map(move |(file, notes)| (&**key, &**file, notes)))
    }
}

for_each_release!(
    from FIFTH:
    #[cfg_attr(missing = "litestream", ignore = "needs litestream")]
    every_key_has_its_acknowledged_writes_and_continues
);

fn every_key_has_its_acknowledged_writes_and_continues(release: Release) {
    let folder = Folder::open(release, "databases", "127.77.3.9:17401");
    let mut content: Content = serde_json::from_str(&release.text("databases.json")).unwrap();
    assert_eq!((content.databases().count(), content.waiting.len()), (7, 2));
    store_has(&folder, &content);

    // The store belongs to a namespace of this mesh, so the agents need no `mesh databases release`.
    let _node = folder.spawn("--config node-1/node.toml");
    folder.succeeds("namespaces get sites");
    let first = Agent::start(&folder, "sites-3", &["data.db", "more/logs.db"]);
    first.serves(&content);
    for (key, files) in &mut content.notes {
        for (file, notes) in files {
            let note = format!("today, in {file} of {key}");
            assert_eq!(first.request("POST", key, file, &note), note);
            notes.push(note);
        }
    }
    first.stop();

    // The second agent has a folder of its own, so it finds the writes of both releases only in the store.
    // It also lacks `--sqlite`, which the release has needed.
    let second = Agent::start(&folder, "sites-4", &[]);
    second.serves(&content);
    second.stop();
    content.waiting.clear();
    store_has(&folder, &content);
}

fn store_flag(folder: &Folder) -> String {
    format!("--store file://{}", folder.path("store").display())
}

/// Compares the output of `mesh databases list`, and of `mesh databases get` for each database and upload.
fn store_has(folder: &Folder, content: &Content) {
    let store = store_flag(folder);
    let listed = folder.run(&format!("databases list {store} -o json"));
    let listed = listed.ok().unwrap().json().unwrap();
    let items = listed["items"].as_array().unwrap();
    let names = items
        .iter()
        .map(|item| (item["key"].as_str().unwrap(), item["database"].as_str().unwrap()));
    let wanted = content.databases().map(|(key, file, _)| (key, file));
    assert_eq!(BTreeSet::from_iter(names), BTreeSet::from_iter(wanted));

    let waiting = items.iter().filter(|item| item["waiting"] == true);
    let waiting = waiting.map(|item| item["key"].as_str().unwrap().to_owned());
    assert_eq!(BTreeSet::from_iter(waiting), content.waiting);

    for (key, file, notes) in content.databases() {
        let get = format!("databases get {key} fetched.db --sqlite {file} --force {store}");
        folder.run(&get).ok().unwrap();
        let mut python = Command::new("python3");
        python.args(["-S", "-c", READ_NOTES]).arg(folder.path("fetched.db"));
        let found: Vec<String> = serde_json::from_str(&ended_well(python, &get)).unwrap();
        assert_eq!(&found, notes, "{file} of {key}");
    }

    for (key, uploads) in &content.uploads {
        folder
            .run(&format!("databases get {key} fetched --folder {store}"))
            .ok()
            .unwrap();
        let fetched = folder.path("fetched");
        for (file, text) in uploads {
            assert!(
                fs::read_to_string(fetched.join(file)).unwrap() == *text,
                "{file} of {key}"
            );
        }
        fs::remove_dir_all(fetched).unwrap();
    }
}

/// An agent with the release's token, which runs the release's server.
struct Agent<'a> {
    folder: &'a Folder,
    address: String,
    process: Running,
}

impl<'a> Agent<'a> {
    /// Starts an agent, and waits until it owns all shards.
    fn start(folder: &'a Folder, name: &str, databases: &[&str]) -> Self {
        let flags = String::from_iter(databases.iter().map(|file| format!(" --sqlite {file}")));
        let [address, admin] = free_addresses().unwrap();
        let line = format!(
            "agent --service sites --per-key --listen {address} --admin {admin} --linger 0s{flags} \
             {} -- python3 -S {} {{port}} {{dir}}",
            store_flag(folder),
            folder.path("server.py").display(),
        );
        let mut command = folder.command("mesh", &line);
        command
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("MESH_CONTEXT", folder.path("context.toml"))
            .env("MESH_TOKEN_FILE", folder.path("sites.jwt"))
            .env("MESH_PEER_NAME", name)
            .env("MESH_RUN_DIR", folder.path(name));
        let process = Running::start(command).unwrap();

        let owns_all = || {
            let shards = folder.run("shards list -o json").ok().unwrap().json().unwrap();
            let mut shards = shards["items"].as_array().unwrap().iter();
            shards.all(|shard| shard["owner"] == name)
        };
        let is_ready = || try_send("GET", &admin, "/readyz").is_ok() && owns_all();
        let ready = wait_until(2 * SOON, name, is_ready);
        assert!(ready.is_ok(), "{}", folder.log());
        Self {
            folder,
            address,
            process,
        }
    }

    /// Wakes each key, and compares its notes.
    fn serves(&self, content: &Content) {
        for (key, file, notes) in content.databases() {
            let found = self.request("GET", key, file, "");
            assert_eq!(found, Value::from(notes.clone()), "{file} of {key}");
        }
    }

    /// Sends a request that must succeed, and returns the server's response.
    fn request(&self, method: &str, key: &str, file: &str, body: &str) -> Value {
        let uri = format!("http://{}/notes/{key}?file={file}", self.address);
        let request = Request::builder().method(method).uri(&uri);
        let request = request.body(Body::from(body.to_owned())).unwrap();
        let (status, body) = wait(async {
            let client = Client::builder(TokioExecutor::new()).build_http();
            let (head, body) = client.request(request).await.unwrap().into_parts();
            (head.status, to_bytes(Body::new(body), usize::MAX).await.unwrap())
        });
        assert_eq!(status, 200, "{method} {uri}: {body:?}\n{}", self.folder.log());
        serde_json::from_slice(&body).unwrap()
    }

    fn stop(mut self) {
        self.process.signal(Signal::TERM).unwrap();
        let status = self.process.wait(2 * SOON).unwrap();
        assert!(status.success(), "{status}\n{}", self.folder.log());
    }
}
