//! The one-node mesh in which a release has run every command (`scripts/fixtures.py`).

use std::fs;

use harness::{Cluster, DevFile, Mesh, Node, SOON, Tokens, free_addresses, operator::restarts::stop_node};

use super::{RELEASED_MESH_ID, Release, history, signed};

pub const CLUSTER: &str = "main";

/// Opens the released one-node mesh with the data of `state`, on free ports. Does not start the node.
pub fn released(release: Release, state: &str) -> Mesh {
    released_with(release, state, Vec::new())
}

/// Like [`released`], with variables for all nodes.
pub fn released_with(release: Release, state: &str, environment: Vec<(String, String)>) -> Mesh {
    let folder = release.folder(&["home", state]);
    let at = |name: &str| folder.path().join(name);
    let [api, raft] = free_addresses().unwrap();
    let mut config = fs::read_to_string(at("node-1/node.toml")).unwrap();
    let written: toml::Table = config.parse().unwrap();
    for (section, address) in [("api", &api), ("raft", &raft)] {
        let before = written[section]["listen"].as_str().unwrap();
        config = config.replace(&format!("{before:?}"), &format!("{address:?}"));
    }
    fs::write(at("node-1/node.toml"), config).unwrap();

    let node = Node {
        id: 1,
        pid: 0,
        api: format!("https://{api}"),
        raft: raft.clone(),
        config: at("node-1/node.toml"),
        data: at("node-1/data"),
        log: at("node-1/node.log"),
    };
    let token = |subject, scope| signed(folder.path(), subject, scope);
    let info = DevFile {
        mesh: RELEASED_MESH_ID.to_owned(),
        ca: at("ca.crt"),
        context: at("context.toml"),
        tokens: Tokens {
            read: token("erik", "mesh.read"),
            observe: token("dora", "mesh.observe"),
            operate: token("carol", "mesh.operate"),
            admin: token("alice", "mesh.admin"),
            admin2: token("bob", "mesh.admin"),
        },
        clusters: vec![Cluster {
            id: CLUSTER.to_owned(),
            nodes: vec![node],
        }],
    };
    Mesh::open(folder, info, environment).unwrap()
}

pub fn start(mesh: &mut Mesh) {
    mesh.restart(1).unwrap();
    mesh.wait_ready(1, SOON).unwrap();
}

pub fn stop(mesh: &mut Mesh) {
    stop_node(mesh, 1);
}

/// Asserts that every revision of the release's backup, including its digest, is bit-identical in this mesh.
pub fn equals(release: Release, mesh: &Mesh, backup: &str) {
    mesh.mesh(["backup", "save", "today.backup"]).ok().unwrap();
    let today = history(&fs::read(mesh.scratch().join("today.backup")).unwrap());
    let released = history(&release.unpacked(backup));
    assert!(released.len() > 100, "{}", released.len());
    for (key, row) in &released {
        let found = today.get(key);
        assert!(
            found == Some(row),
            "revision {key:02x?} differs:\n{found:02x?}\n{row:02x?}"
        );
    }
}

/// Restores a backup into a new cluster, and starts it.
pub fn restored(release: Release, backup: &[u8]) -> Mesh {
    let mut mesh = released(release, "stopped");
    fs::write(mesh.scratch().join("mesh.backup"), backup).unwrap();
    let node = mesh.node(1).unwrap().clone();
    fs::remove_dir_all(&node.data).unwrap();
    let config = fs::read_to_string(&node.config).unwrap();
    fs::write(
        &node.config,
        config.replace("cluster = \"main\"", "cluster = \"rescue\""),
    )
    .unwrap();
    let home = mesh.scratch().to_str().unwrap();
    let certificate = format!(
        "certs node --ca {home}/ca.crt --ca-key {home}/ca.key --mesh {RELEASED_MESH_ID} --cluster rescue --node 1 --host 127.0.0.1 --out \
         {home}/node-1/node --force"
    );
    let restore = format!("restore --config {home}/node-1/node.toml --backup {home}/mesh.backup --confirm rescue");
    for line in [certificate, restore] {
        mesh.programs().node(line.split(' ')).ok().unwrap();
    }
    start(&mut mesh);
    mesh
}
