//! Queries individual nodes, without forwarding or failover.

use std::time::Duration;

use api_client::{CallOptions, Client, Consistency, Endpoint, Error, Method, methods};
use proto::v1::{ListMembersRequest, Node};
use tokio::task::JoinSet;

use crate::{failure::Failure, output::sanitize};

/// A node and its response or error.
pub type NodeResult<T> = (Node, Result<T, Error>);

/// Returns the members as the contacted node knows them. Needs no quorum.
pub async fn members(client: &Client) -> Result<Vec<Node>, Failure> {
    let options = CallOptions {
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    let response = client
        .call::<methods::ListMembers>(ListMembersRequest {}, options)
        .await?;
    Ok(response.message.items)
}

/// Returns the member with this id.
pub async fn member(client: &Client, id: u64) -> Result<Node, Failure> {
    let members = members(client).await?;
    let ids: Vec<String> = members.iter().map(|node| node.id.to_string()).collect();
    members.into_iter().find(|node| node.id == id).ok_or_else(|| {
        Failure::new(
            "not_found",
            format!("node {id} is not a member of the cluster"),
            format!("its nodes are {}", ids.join(", ")),
        )
    })
}

/// Reads the local state of exactly this node.
///
/// # Errors
/// The node's error; `unavailable` if it does not respond; `invalid_argument` if its address is invalid.
pub async fn query<M: Method>(
    client: &Client,
    node: &Node,
    request: M::Request,
    timeout: Duration,
) -> Result<M::Response, Error> {
    let endpoint: Endpoint = node.api.parse().map_err(|_| {
        Error::invalid(
            format!("node {} has the invalid address `{}`", node.id, sanitize(&node.api)),
            "",
        )
    })?;
    let options = CallOptions {
        only: Some(endpoint),
        timeout: Some(timeout),
        attempt_timeout: Some(timeout),
        stay: true,
        once: true,
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    client
        .call::<M>(request, options)
        .await
        .map(|response| response.message)
}

/// Queries all `nodes` concurrently. Returns the results in the same order.
pub async fn query_all<M>(
    client: &Client,
    nodes: Vec<Node>,
    request: M::Request,
    timeout: Duration,
) -> Vec<NodeResult<M::Response>>
where
    M: Method + 'static,
{
    let mut requests = JoinSet::new();
    for (at, node) in nodes.iter().cloned().enumerate() {
        let (client, request) = (client.clone(), request.clone());
        requests.spawn(async move { (at, query::<M>(&client, &node, request, timeout).await) });
    }
    let mut responses: Vec<(usize, Result<M::Response, Error>)> = Vec::with_capacity(nodes.len());
    while let Some(response) = requests.join_next().await {
        responses.extend(response.ok());
    }
    responses.sort_by_key(|(at, _)| *at);
    let responses = responses.into_iter();
    responses
        .filter_map(|(at, response)| Some((nodes.get(at)?.clone(), response)))
        .collect()
}
