//! The nodes that have stopped responding to this process, although they may still serve others. No IO.

use std::time::Duration;

use tokio::time::Instant;

use crate::Endpoint;

/// Maximum number of nodes that are kept. A node that has left its cluster stays until newer ones displace it.
const NODES_MAX: usize = 64;

struct Silence {
    endpoint: Endpoint,
    /// The time of the first failure since the node's last response.
    since: Instant,
    /// The earliest time for the next probe.
    probe_at: Instant,
}

/// The silent nodes, oldest first.
#[derive(Default)]
pub(crate) struct Silences(Vec<Silence>);

impl Silences {
    /// Records that a connection to the node failed, or that a request got no response.
    pub(crate) fn begin(&mut self, endpoint: &Endpoint) {
        if self.since(endpoint).is_some() {
            return;
        }
        if self.0.len() == NODES_MAX {
            self.0.remove(0);
        }

        let now = Instant::now();
        self.0.push(Silence {
            endpoint: endpoint.clone(),
            since: now,
            probe_at: now,
        });
    }

    /// Records that the node has responded. A refusal is a response too.
    pub(crate) fn end(&mut self, endpoint: &Endpoint) {
        self.0.retain(|silence| silence.endpoint != *endpoint);
    }

    /// Returns the time at which the node fell silent, or `None` if it is not silent.
    pub(crate) fn since(&self, endpoint: &Endpoint) -> Option<Instant> {
        let silence = self.0.iter().find(|silence| silence.endpoint == *endpoint)?;
        Some(silence.since)
    }

    /// Returns true if a silent node is due for a probe. The next probe is then due after `interval`.
    pub(crate) fn begin_probe(&mut self, endpoint: &Endpoint, interval: Duration) -> bool {
        let now = Instant::now();
        let is_due = |silence: &&mut Silence| silence.endpoint == *endpoint && silence.probe_at <= now;
        let Some(silence) = self.0.iter_mut().find(is_due) else {
            return false;
        };
        silence.probe_at = now + interval;
        true
    }
}
