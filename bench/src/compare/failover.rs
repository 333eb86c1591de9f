//! Measures the time from killing the leader with SIGKILL to the first acknowledged write.
//!
//! Both sides run with default settings and are probed by the same client.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Endpoint, TlsConnect};
use tokio::task::JoinSet;

use crate::{Error, Result, etcd, link::Link, load::Target, mesh::Mesh};

/// Time between the starts of two attempts. Attempts overlap, so a lost one does not delay the result.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(10);
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// Deadline for the first write, and for the return of the killed member.
const DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Idle time before a kill, so that the previous election and restart have no effect on it.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// A cluster whose members can be killed and restarted.
pub(crate) trait Members {
    async fn find_leader(&self) -> Result<(Arc<TlsConnect>, Endpoint)>;

    fn member_endpoints(&self) -> &[Endpoint];

    /// Sends SIGKILL, and returns when the process is gone.
    fn kill_member(&mut self, member: &Endpoint) -> Result<()>;

    fn restart_member(&mut self, member: &Endpoint) -> Result<()>;

    async fn can_vote(&self, member: &Endpoint) -> bool;
}

/// Kills the leader once, and returns the time until the first acknowledged write. Restarts the member afterwards.
pub(super) async fn measure<T: Target>(cluster: &mut impl Members, target: &T) -> Result<Duration> {
    tokio::time::sleep(SETTLE_TIME).await;
    let (tls, leader) = cluster.find_leader().await?;
    let mut survivors = Vec::new();
    for endpoint in cluster.member_endpoints() {
        if *endpoint != leader {
            survivors.push(Link::open(&tls, endpoint).await?);
        }
    }
    let killed_at = Instant::now();
    // Probing starts when the process is gone, so the old leader cannot acknowledge a write.
    cluster.kill_member(&leader)?;
    wait_for_write(target, &survivors).await?;
    let outage = killed_at.elapsed();

    cluster.restart_member(&leader)?;
    let restarted_at = Instant::now();
    while restarted_at.elapsed() < DEADLINE {
        if cluster.can_vote(&leader).await
            && let Ok(link) = Link::open(&tls, &leader).await
            // A read, because a follower of the mesh redirects writes.
            && let Ok(Ok(())) = tokio::time::timeout(ATTEMPT_TIMEOUT, target.get(&link, 0)).await
        {
            return Ok(outage);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(timeout_error(format!("the restarted member {leader} to serve a read")))
}

/// Sends writes to the survivors in turns, until one is acknowledged.
async fn wait_for_write<T: Target>(target: &T, survivors: &[Link]) -> Result<()> {
    let start = Instant::now();
    let mut attempts: JoinSet<bool> = JoinSet::new();
    for link in survivors.iter().cycle().take_while(|_| start.elapsed() < DEADLINE) {
        attempts.spawn(try_write(target.clone(), link.clone()));
        let next = tokio::time::Instant::now() + ATTEMPT_INTERVAL;
        while let Ok(Some(attempt)) = tokio::time::timeout_at(next, attempts.join_next()).await {
            if matches!(attempt, Ok(true)) {
                return Ok(());
            }
        }
        tokio::time::sleep_until(next).await;
    }
    Err(timeout_error("a write after the leader was killed".to_owned()))
}

/// Returns true if a write is acknowledged within the attempt's timeout.
async fn try_write<T: Target>(target: T, link: Link) -> bool {
    let value = format!("{:016x}", rand::random::<u64>());
    let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, target.put(&link, 0, value)).await;
    matches!(outcome, Ok(Ok(())))
}

fn timeout_error(what: String) -> Error {
    let seconds = DEADLINE.as_secs();
    Error::Timeout { what, seconds }
}

impl Members for Mesh {
    async fn find_leader(&self) -> Result<(Arc<TlsConnect>, Endpoint)> {
        self.leader().await
    }

    fn member_endpoints(&self) -> &[Endpoint] {
        self.endpoints()
    }

    fn kill_member(&mut self, member: &Endpoint) -> Result<()> {
        let node = self.node_at(member)?;
        Ok(self.processes_mut().kill(node)?)
    }

    fn restart_member(&mut self, member: &Endpoint) -> Result<()> {
        let node = self.node_at(member)?;
        Ok(self.processes_mut().restart(node)?)
    }

    async fn can_vote(&self, member: &Endpoint) -> bool {
        matches!(self.revision(member, ATTEMPT_TIMEOUT).await, Ok(Some(_)))
    }
}

impl Members for etcd::Cluster {
    async fn find_leader(&self) -> Result<(Arc<TlsConnect>, Endpoint)> {
        self.leader().await
    }

    fn member_endpoints(&self) -> &[Endpoint] {
        self.endpoints()
    }

    fn kill_member(&mut self, member: &Endpoint) -> Result<()> {
        self.kill(member)
    }

    fn restart_member(&mut self, member: &Endpoint) -> Result<()> {
        self.restart(member)
    }

    /// An etcd member keeps its vote across a restart.
    async fn can_vote(&self, _member: &Endpoint) -> bool {
        true
    }
}
