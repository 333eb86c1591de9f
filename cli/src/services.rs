//! Looks up a service that a command names.

use api_client::{Client, Error};
use proto::v1::{GetServiceRequest, Service};

/// Reads one service from the leader.
pub async fn get(client: &Client, name: String) -> Result<Service, Error> {
    Ok(client.get_service(GetServiceRequest { name }).await?.message)
}

/// Returns the value of a list's `service` field. A misspelt name is an error here, and would be an empty list there.
pub async fn filter(client: &Client, name: Option<String>) -> Result<String, Error> {
    match name {
        Some(name) => Ok(get(client, name).await?.name),
        None => Ok(String::new()),
    }
}
