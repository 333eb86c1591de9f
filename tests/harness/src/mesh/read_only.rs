//! Adds read-only nodes to a running mesh.

use std::time::Duration;

use super::Mesh;
use crate::{Error, Node};

/// Time limit for a new node to catch up on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);

impl Mesh {
    /// Invites a read-only node, starts it with `meshkit-node join`, and waits until it is ready. It is then one of
    /// [`Mesh::ids`].
    ///
    /// # Errors
    /// The invitation is refused, or the node does not become ready.
    pub fn add_read_only_node(&mut self, id: u64) -> Result<Node, Error> {
        let token = self.scratch().join(format!("read-only-{id}.token"));
        let (number, out) = (id.to_string(), token.display().to_string());
        self.mesh(["members", "invite", &number, "--read-only", "--out", &out])
            .ok()?;
        self.new_node(id)?;
        self.join(id, &token)?;
        self.wait_ready(id, READY_WITHIN)?;
        self.node(id).cloned()
    }
}
