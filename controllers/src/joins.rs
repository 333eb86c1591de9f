//! Finishes takeovers, ends waits for a successor, and forgets dead joined peers.

use std::time::Duration;

use raft::Error;
use statemachine::{Command, EndRestartWaits, FenceShards, ForgetPeers, PeerId};

use crate::controller::{Controller, Node, PassOutcome, Throttle};

/// The pause after a pass that changed nothing. Every commit wakes this loop.
const PAUSE: Duration = Duration::from_millis(250);
/// Maximum number of peers fenced per pass.
const FENCES_MAX: usize = 4;

/// Proposes [`FenceShards`], [`EndRestartWaits`] and [`ForgetPeers`] while they have work.
pub(crate) struct Joins {
    pace: Throttle,
    /// True if the last pass had nothing to propose.
    was_idle: bool,
}

impl Joins {
    pub fn new() -> Self {
        Self {
            pace: Throttle::new(),
            was_idle: true,
        }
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
        let view = node.handle.view();
        let mesh = &view.state().mesh;
        // A successor's shards are unserved until they are fenced.
        let is_urgent = self.was_idle && mesh.peers_to_fence().next().is_some();
        if let Some(wait) = self.pace.remaining().filter(|_| !is_urgent) {
            return Ok(PassOutcome::Again(wait));
        }
        let fence = |id: &PeerId| FenceShards { id: id.clone() }.into();
        let mut commands: Vec<Command> = mesh.peers_to_fence().take(FENCES_MAX).map(fence).collect();
        let now_ms = node.handle.mesh_time_ms()?;
        let wait_left_ms = mesh
            .restart_waits()
            .next()
            .map(|(until_ms, _)| until_ms.saturating_sub(now_ms));
        if wait_left_ms == Some(0) {
            commands.push(EndRestartWaits {}.into());
        }
        if mesh.peers_to_forget(now_ms).next().is_some() {
            commands.push(ForgetPeers {}.into());
        }
        self.was_idle = commands.is_empty();
        if node.propose_all("joins", commands).await? > 0 {
            return Ok(PassOutcome::Again(Duration::ZERO));
        }
        self.pace.pause(PAUSE);
        Ok(wait_left_ms.map_or(PassOutcome::Idle, |left_ms| {
            PassOutcome::Again(Duration::from_millis(left_ms))
        }))
    }
}
