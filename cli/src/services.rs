//! Service lookups, which nodes of release 0.3.0 and earlier lack.

use api_client::{Client, Error};
use proto::v1::{GetServiceRequest, Service};
use tonic::Code;

/// Replaces the error of a node that lacks a call by one that names the remedy.
pub fn explain_unimplemented(error: Error) -> Error {
    match error.code() {
        "unimplemented" => older_node_error(),
        _ => error,
    }
}

/// Returns the error for a node that does not know whether shards are served.
pub fn older_node_error() -> Error {
    Error::local(
        "unimplemented",
        Code::Unimplemented,
        "cannot report on services or keys: the node or its leader runs release 0.3.0 or earlier",
        "upgrade the nodes; until then, use `mesh status`, `mesh presence list` and `mesh shards history`",
    )
}

/// Reads one service from the leader.
pub async fn get(client: &Client, name: String) -> Result<Service, Error> {
    let response = client.get_service(GetServiceRequest { name }).await;
    Ok(response.map_err(explain_unimplemented)?.message)
}

/// Returns the value of a list's `service` field. Looks the service up first, because older nodes ignore that field.
pub async fn filter(client: &Client, name: Option<String>) -> Result<String, Error> {
    match name {
        Some(name) => Ok(get(client, name).await?.name),
        None => Ok(String::new()),
    }
}
