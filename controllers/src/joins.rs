//! Finishes takeovers and forgets dead joined peers.

use std::time::Duration;

use raft::Error;
use statemachine::{Command, FenceShards, ForgetPeers, PeerId};

use crate::controller::{Controller, Node, PassOutcome, Throttle};

/// The pause after a pass that changed nothing. Every commit wakes this loop.
const PAUSE: Duration = Duration::from_millis(250);
/// Maximum number of peers fenced per pass.
const FENCES_MAX: usize = 4;

/// Proposes [`FenceShards`] and [`ForgetPeers`] while they have work.
pub(crate) struct Joins {
    pace: Throttle,
}

impl Joins {
    pub fn new() -> Self {
        Self { pace: Throttle::new() }
    }
}

impl Controller for Joins {
    fn name(&self) -> &'static str {
        "joins"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(1)
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        if let Some(wait) = self.pace.remaining() {
            return Ok(PassOutcome::Again(wait));
        }
        let view = node.handle.view();
        let mesh = &view.state().mesh;
        let fence = |id: &PeerId| FenceShards { id: id.clone() }.into();
        let mut commands: Vec<Command> = mesh.peers_to_fence().take(FENCES_MAX).map(fence).collect();
        if mesh.peers_to_forget(node.handle.mesh_time_ms()?).next().is_some() {
            commands.push(ForgetPeers {}.into());
        }
        if node.propose_all("joins", commands).await? > 0 {
            return Ok(PassOutcome::Again(Duration::ZERO));
        }
        self.pace.pause(PAUSE);
        Ok(PassOutcome::Idle)
    }
}
