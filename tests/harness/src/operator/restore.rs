//! A second cluster, into which a backup is restored.

use std::{fs, path::PathBuf, process::Stdio};

use serde_json::json;

use super::shell::sh_in_dev;
use crate::{
    Mesh, Output, Running, SOON,
    api::{
        clients::tls,
        credentials::dev_folder,
        wire::{Caller, Reply, Wire},
    },
    free_addresses, wait_until,
};

/// The target cluster of a restore. Its configuration is next to that of `dev`, with its own ports.
pub struct Restored {
    pub name: &'static str,
    pub api: Vec<String>,
    pub nodes: Vec<Running>,
}

impl Restored {
    pub fn prepare(mesh: &Mesh, name: &'static str, nodes: usize) -> Self {
        let address: Vec<_> = (0..nodes).flat_map(|_| free_addresses().unwrap()).collect();
        let (api, raft) = address.split_at(nodes);
        let members: String = (0..nodes)
            .map(|at| {
                format!(
                    "[[mesh.members]]\nid = {}\nraft = {:?}\napi = {:?}\n\n",
                    at + 1,
                    raft[at],
                    api[at]
                )
            })
            .collect();
        for at in 0..nodes {
            let directory = Self::directory(mesh, name, at + 1);
            fs::create_dir_all(&directory).unwrap();
            let text = format!(
                "[node]\nid = {id}\ndata_dir = {data:?}\n\n[mesh]\nid = {mesh:?}\ncluster = {name:?}\n\n{members}\
                 [api]\nlisten = {api:?}\n\n[raft]\nlisten = {raft:?}\n\n[storage]\nballast_bytes = 4194304\n\n\
                 [retention]\naudit_checkpoint_interval_ms = 500\n\n\
                 [tls]\nca_file = {ca:?}\ncert_file = \"node.crt\"\nkey_file = \"node.key\"\n\n\
                 [auth]\nkey_files = [{keys:?}]\n",
                id = at + 1,
                data = directory.join("data"),
                mesh = mesh.info().mesh,
                api = api[at],
                raft = raft[at],
                ca = mesh.info().ca,
                keys = mesh.info().ca.with_file_name("jwt.pub"),
            );
            fs::write(directory.join("node.toml"), text).unwrap();
        }
        let endpoints: Vec<_> = api.iter().map(|api| format!("\"https://{api}\"")).collect();
        let context = format!(
            "endpoints = [{}]\nca = {:?}\ntoken_file = {:?}\n",
            endpoints.join(", "),
            mesh.info().ca,
            mesh.scratch().join("admin.jwt")
        );
        fs::write(dev_folder(mesh).join(name).join("context.toml"), context).unwrap();
        Self {
            name,
            api: api.to_vec(),
            nodes: Vec::new(),
        }
    }

    pub fn directory(mesh: &Mesh, name: &str, node: usize) -> PathBuf {
        dev_folder(mesh).join(name).join(format!("node-{node}"))
    }

    pub fn context(&self, mesh: &Mesh) -> String {
        dev_folder(mesh)
            .join(self.name)
            .join("context.toml")
            .display()
            .to_string()
    }

    /// Starts a node. Dropping `self` kills it.
    pub fn start(&mut self, mesh: &Mesh, node: usize) {
        let directory = Self::directory(mesh, self.name, node);
        let log = fs::File::options()
            .append(true)
            .create(true)
            .open(directory.join("node.log"))
            .unwrap();
        let mut command = mesh.programs().command("meshkit-node");
        command
            .arg("--config")
            .arg(directory.join("node.toml"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        self.nodes.push(Running::start(command).unwrap());
    }

    pub fn mesh(&self, mesh: &Mesh, arguments: &str) -> Output {
        let context = self.context(mesh);
        sh_in_dev(mesh, &format!("mesh {arguments}"), &[("MESH_CONTEXT", &context)])
    }

    pub fn caller(&self, mesh: &Mesh, node: usize) -> Caller {
        let api = format!("https://{}", self.api[node - 1]);
        Caller::new(&api, Wire::H2, tls(mesh)).bearer(&mesh.info().tokens.admin)
    }

    /// Waits until each node reports a quorum and all members.
    pub fn wait_ready(&self, mesh: &Mesh) {
        let all = self.api.len();
        wait_until(SOON, "the restored cluster", || {
            (1..=all).all(|node| {
                let reply = self.caller(mesh, node).try_raw("GET", "/meshkit/status", "", "");
                let answering = |reply: &Reply| {
                    let members = reply.json["nodes"].as_array().map_or(0, Vec::len);
                    reply.is_ok() && reply.json["quorum"] == json!(true) && members == all
                };
                reply.is_ok_and(|reply| answering(&reply))
            })
        })
        .unwrap();
    }
}
