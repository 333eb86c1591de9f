//! Observes the cluster through its API: the leader, and agreement between the nodes.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use api_client::{
    CallOptions, Client, Consistency, Context, Endpoint,
    context::{Environment, Flags},
    methods::GetStatus,
};
use harness::Mesh;
use proto::v1::{GetStatusRequest, Status};

use crate::{Error, Result, error::Doing as _};

/// Poll interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The nodes of a running mesh, with their endpoints.
#[derive(Debug, Clone)]
pub struct Cluster {
    nodes: Vec<(u64, Endpoint)>,
    /// The endpoints of another region, which clients try last.
    standby: Vec<Endpoint>,
    context: PathBuf,
}

/// A leader and its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// The node.
    pub node: u64,
    /// Its term.
    pub term: u64,
}

impl Cluster {
    /// Returns the nodes of `mesh`.
    ///
    /// # Errors
    /// An endpoint in `dev.json` is invalid.
    pub fn of(mesh: &Mesh) -> Result<Self> {
        let mut nodes = Vec::new();
        for id in mesh.ids() {
            let api = &mesh.node(id)?.api;
            let endpoint = Endpoint::parse_any(api).map_err(|error| harness::Error::new(error.to_string()))?;
            nodes.push((id, endpoint));
        }
        Ok(Self {
            nodes,
            standby: Vec::new(),
            context: mesh.context("admin"),
        })
    }

    /// Returns the id and endpoint of every node.
    pub fn nodes(&self) -> &[(u64, Endpoint)] {
        &self.nodes
    }

    /// Returns the endpoints of the nodes, and then those of the other region.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let nodes = self.nodes.iter().map(|(_, endpoint)| endpoint);
        nodes.chain(&self.standby).cloned().collect()
    }

    /// Returns the endpoint of one node.
    pub fn endpoint(&self, node: u64) -> Option<&Endpoint> {
        let mut nodes = self.nodes.iter();
        nodes.find(|(id, _)| *id == node).map(|(_, endpoint)| endpoint)
    }

    /// Returns the context file of an administrator, which names all nodes.
    pub fn context(&self) -> &Path {
        &self.context
    }

    /// Returns the cluster without one node.
    pub fn without(&self, node: u64) -> Self {
        let mut rest = self.clone();
        rest.nodes.retain(|(id, _)| *id != node);
        rest
    }

    /// Returns the cluster with clients that also know the nodes of another region.
    pub fn with_standby(&self, standby: &Self) -> Self {
        Self {
            standby: standby.nodes.iter().map(|(_, endpoint)| endpoint.clone()).collect(),
            ..self.clone()
        }
    }

    /// Returns a new client that knows all nodes and tries `node` first.
    ///
    /// # Errors
    /// The context cannot be used.
    pub fn client_at(&self, node: u64) -> Result<Client> {
        let first = self.nodes.iter().position(|(id, _)| *id == node).unwrap_or(0);
        let (before, from) = self.nodes.split_at(first);
        let endpoints: Vec<_> = from
            .iter()
            .chain(before)
            .map(|(_, endpoint)| endpoint)
            .chain(&self.standby)
            .map(Endpoint::to_string)
            .collect();
        let flags = Flags {
            context: Some(self.context.clone()),
            endpoints: Some(endpoints.join(",")),
            ..Flags::default()
        };
        // Ignore the environment of the user who runs the test.
        let environment: Environment = std::iter::empty().collect();
        let context = Context::load(&flags, &environment).doing("reading the context")?;
        Client::new(&context).doing("creating a client")
    }

    /// Requests the status of all nodes concurrently, with a timeout of one second.
    pub async fn statuses(&self, client: &Client) -> Vec<(u64, api_client::Result<Status>)> {
        let mut requests = tokio::task::JoinSet::new();
        for (id, endpoint) in self.nodes.clone() {
            let client = client.clone();
            requests.spawn(async move { (id, status(&client, endpoint).await) });
        }
        let mut statuses = requests.join_all().await;
        statuses.sort_by_key(|(id, _)| *id);
        statuses
    }

    /// Returns the node that reports itself as leader with a quorum, in a term above `above`.
    pub async fn leader(&self, client: &Client, above: u64) -> Option<Leader> {
        let statuses = self.statuses(client).await;
        let leading = statuses.iter().filter_map(|(id, status)| {
            let status = status.as_ref().ok()?;
            let leads = status.leader.as_ref()?.id == *id && status.quorum && status.term > above;
            leads.then_some(Leader {
                node: *id,
                term: status.term,
            })
        });
        leading.max_by_key(|leader| leader.term)
    }

    /// Waits for a leader in a term above `above`.
    ///
    /// # Errors
    /// There is no such leader after `within`.
    pub async fn wait_leader(&self, client: &Client, above: u64, within: Duration) -> Result<Leader> {
        let start = Instant::now();
        loop {
            if let Some(leader) = self.leader(client, above).await {
                return Ok(leader);
            }
            self.sleep_or_time_out(start, within, &format!("a leader in a term above {above}"))
                .await?;
        }
    }

    /// Waits until all nodes respond, agree on the leader, and have applied the same revision. Returns their statuses.
    ///
    /// # Errors
    /// The nodes do not agree after `within`. The error has their last statuses.
    pub async fn wait_settled(&self, client: &Client, within: Duration) -> Result<Vec<(u64, Status)>> {
        let start = Instant::now();
        loop {
            let statuses = self.statuses(client).await;
            let last: Vec<_> = statuses.iter().map(|(id, status)| describe(*id, status)).collect();
            let responding: Vec<_> = statuses
                .into_iter()
                .filter_map(|(id, status)| Some((id, status.ok()?)))
                .collect();
            if responding.len() == self.nodes.len() && all_agree(&responding) {
                return Ok(responding);
            }
            self.sleep_or_time_out(start, within, &format!("all nodes to agree; last: {}", last.join("; ")))
                .await?;
        }
    }

    /// Waits until all nodes follow one leader without an alarm, and have every revision that any had at first.
    ///
    /// # Errors
    /// That takes longer than `within`. The error has the nodes' last statuses.
    pub async fn wait_healthy(&self, client: &Client, within: Duration) -> Result<()> {
        let (start, mut newest) = (Instant::now(), None);
        loop {
            let statuses = self.statuses(client).await;
            let responding = Vec::from_iter(statuses.iter().filter_map(|(_, status)| status.as_ref().ok()));
            if responding.len() == self.nodes.len() {
                newest = newest.or(responding.iter().map(|status| status.revision).max());
                let is_healthy = |status: &&Status| {
                    let follows = status.leader.is_some() && status.term == responding[0].term;
                    follows && status.alarms.is_empty() && Some(status.revision) >= newest
                };
                if responding.iter().all(is_healthy) {
                    return Ok(());
                }
            }
            let last = Vec::from_iter(statuses.iter().map(|(id, status)| describe(*id, status)));
            self.sleep_or_time_out(start, within, &format!("healthy nodes; last: {}", last.join("; ")))
                .await?;
        }
    }

    async fn sleep_or_time_out(&self, start: Instant, within: Duration, what: &str) -> Result<()> {
        if start.elapsed() >= within {
            return Err(Error::timeout(what, within));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// Returns one node's local status, without forwarding to the leader.
pub async fn status(client: &Client, endpoint: Endpoint) -> api_client::Result<Status> {
    let options = CallOptions {
        timeout: Some(Duration::from_secs(1)),
        only: Some(endpoint),
        once: true,
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    client
        .call::<GetStatus>(GetStatusRequest {}, options)
        .await
        .map(|response| response.message)
}

fn all_agree(statuses: &[(u64, Status)]) -> bool {
    let Some((_, first)) = statuses.first() else {
        return false;
    };
    first.leader.is_some()
        && statuses.iter().all(|(_, status)| {
            status.leader == first.leader && status.term == first.term && status.revision == first.revision
        })
}

fn describe(id: u64, status: &api_client::Result<Status>) -> String {
    match status {
        Ok(status) => {
            let leader = status
                .leader
                .as_ref()
                .map_or_else(|| "none".to_owned(), |leader| leader.id.to_string());
            format!(
                "node {id}: leader {leader}, term {}, revision {}, alarms {:?}",
                status.term,
                status.revision,
                Vec::from_iter(status.alarms.iter().map(|alarm| &alarm.name))
            )
        }
        Err(error) => format!("node {id}: {error}"),
    }
}
