//! Stops nodes at chosen moments, and starts them again.

use std::{net::TcpStream, time::SystemTime};

use rustix::process::Signal;

use crate::{
    Mesh, SOON,
    api::{clients::address, nodes::leader},
    wait_until,
};

/// Kills the leaders of a mesh in turn. Each is restarted before the next is killed.
pub struct Killer {
    pub kills: usize,
    /// The time of the last kill.
    pub killed_at: SystemTime,
    last: Option<u64>,
}

impl Default for Killer {
    fn default() -> Self {
        Self {
            kills: 0,
            killed_at: SystemTime::UNIX_EPOCH,
            last: None,
        }
    }
}

impl Killer {
    pub fn kill_leader(&mut self, mesh: &mut Mesh) {
        self.all_are_back(mesh);
        let node = leader(mesh);
        mesh.kill(node).unwrap();
        self.killed_at = SystemTime::now();
        mesh.restart(node).unwrap();
        self.last = Some(node);
        self.kills += 1;
    }

    /// Waits until the last killed node is ready again.
    pub fn all_are_back(&mut self, mesh: &mut Mesh) {
        if let Some(node) = self.last.take() {
            mesh.wait_ready(node, SOON).unwrap();
        }
    }
}

/// Stops a node while the leader is paused, then resumes the leader.
pub fn stop_before_leader_responds(mesh: &mut Mesh, led: u64, via: u64) {
    mesh.signal(via, Signal::TERM).unwrap();
    let to = address(mesh, via);
    wait_until(SOON, "the port to be closed", || TcpStream::connect(to).is_err()).unwrap();
    mesh.signal(led, Signal::CONT).unwrap();
}

/// Waits until a node has exited, then starts it and waits until it is ready.
pub fn start_again(mesh: &mut Mesh, node: u64) {
    mesh.wait_for_exit(node, SOON).unwrap();
    mesh.restart(node).unwrap();
    mesh.wait_ready(node, SOON).unwrap();
}

/// Stops a node with SIGTERM, and waits for its exit.
#[track_caller]
pub fn stop_node(mesh: &mut Mesh, node: u64) {
    mesh.signal(node, Signal::TERM).unwrap();
    mesh.wait_for_exit(node, SOON).unwrap();
}
