//! Background heartbeats that keep peers alive during a test.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use serde_json::json;

use super::{
    clients::tls,
    credentials::own_shards_token,
    nodes::admin,
    wire::{Caller, Tls, Wire},
};
use crate::{Mesh, SOON, wait_until};

/// Often enough for a busy machine: a peer is suspected after five seconds.
const EVERY: Duration = Duration::from_millis(700);

/// Peers that send heartbeats, until this is dropped.
pub struct Alive {
    pub tokens: BTreeMap<String, String>,
    stop: Arc<AtomicBool>,
    beating: Option<JoinHandle<()>>,
}

impl Alive {
    /// Starts heartbeats for registered peers, and waits until the mesh reports all of them alive.
    pub fn begin(mesh: &Mesh, ids: &[&str]) -> Self {
        let tokens: BTreeMap<String, String> = ids
            .iter()
            .map(|id| ((*id).to_owned(), own_shards_token(mesh, id)))
            .collect();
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
