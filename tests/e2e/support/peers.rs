//! Credentials for peers, and background heartbeats that keep peers alive during a test.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use harness::{Mesh, Programs, wait_until};
use serde_json::json;

use super::{
    wire::{Caller, Tls, Wire},
    world::{SOON, admin, dev_file, tls},
};

/// Often enough for a busy machine: a peer is suspected after five seconds.
const EVERY: Duration = Duration::from_millis(700);

/// Returns a token with only `mesh.peer`, signed with the development mesh's key.
pub fn token(mesh: &Mesh, peer: &str) -> String {
    let key = dev_file(mesh, "jwt.key");
    let out = dev_file(mesh, &format!("peer-{peer}.jwt"));
    let (key, out_text) = (key.to_str().unwrap(), out.to_str().unwrap());
    let id = &mesh.info().mesh;
    let arguments = [
        "certs", "token", "--key", key, "--mesh", id, "--peer", peer, "--out", out_text, "--force",
    ];
    let arguments = arguments.into_iter().chain(["--own-shards-only"]);
    Programs::find().unwrap().node(arguments).ok().unwrap();
    std::fs::read_to_string(out).unwrap().trim().to_owned()
}

/// Peers that send heartbeats, until this is dropped.
pub struct Alive {
    pub tokens: BTreeMap<String, String>,
    stop: Arc<AtomicBool>,
    beating: Option<JoinHandle<()>>,
}

impl Alive {
    /// Starts heartbeats for registered peers, and waits until the mesh reports all of them alive.
    pub fn begin(mesh: &Mesh, ids: &[&str]) -> Self {
        let tokens: BTreeMap<String, String> = ids.iter().map(|id| ((*id).to_owned(), token(mesh, id))).collect();
        let nodes = mesh
            .ids()
            .into_iter()
            .map(|id| mesh.node(id).unwrap().api.clone())
            .collect();
        let stop = Arc::new(AtomicBool::new(false));
        let beating = {
            let (tokens, tls, stop) = (tokens.clone(), tls(mesh), Arc::clone(&stop));
            thread::spawn(move || beat(&nodes, &tokens, &tls, &stop))
        };
        let alive = Self {
            tokens,
            stop,
            beating: Some(beating),
        };
        let admin = admin(mesh);
        let seen = |id: &&str| admin.call("GetPeer", json!({ "id": id })).ok().str("health") == "ALIVE";
        wait_until(SOON, "the peers to be seen alive", || ids.iter().all(&seen)).unwrap();
        alive
    }
}

impl Drop for Alive {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(beating) = self.beating.take() {
            // The thread has already printed its panic. A test that needs the heartbeats fails by itself.
            drop(beating.join());
        }
    }
}

fn beat(nodes: &Vec<String>, tokens: &BTreeMap<String, String>, tls: &Tls, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        for (id, token) in tokens {
            for api in nodes {
                // Only the leader handles the heartbeat. Errors from other nodes are ignored.
                let at = Caller::new(api, Wire::H2, tls.clone()).bearer(token);
                if at
                    .try_call("Heartbeat", json!({ "id": id }))
                    .is_ok_and(|reply| reply.is_ok())
                {
                    break;
                }
            }
        }
        thread::sleep(EVERY);
    }
}
