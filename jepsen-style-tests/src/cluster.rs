//! Observes the cluster through its API: the leader, and agreement between the nodes.

use std::{
    path::PathBuf,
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
            context: mesh.context("admin"),
        })
    }

    /// Returns the id and endpoint of every node.
    pub fn nodes(&self) -> &[(u64, Endpoint)] {
        &self.nodes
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
            .map(|(_, endpoint)| endpoint.to_string())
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

    async fn sleep_or_time_out(&self, start: Instant, within: Duration, what: &str) -> Result<()> {
        if start.elapsed() >= within {
            return Err(Error::Timeout {
                what: what.to_owned(),
                seconds: within.as_secs(),
            });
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
                "node {id}: leader {leader}, term {}, revision {}",
                status.term, status.revision
            )
        }
        Err(error) => format!("node {id}: {error}"),
    }
}
