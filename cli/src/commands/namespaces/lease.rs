//! The flag `--lease`, taken by `create` and `policy`.

use std::time::Duration;

use api_client::{Error, duration};
use proto::v1::Namespace;

/// Parses a lease. `default` becomes zero, with which a namespace follows `presence.lease`.
pub fn parse(text: &str) -> Result<Duration, String> {
    if text.trim() == "default" {
        return Ok(Duration::ZERO);
    }
    let lease = duration::parse(text).map_err(|error| error.to_string())?;
    if !(Duration::from_secs(1)..=Duration::from_secs(60)).contains(&lease) {
        return Err("give a lease from 1s to 60s, or `default`".to_owned());
    }
    Ok(lease)
}

/// Fails if a lease was sent, and the node that returned `namespace` is too old for it. Such a node ignores it.
pub fn require_support(sent: Option<prost_types::Duration>, namespace: &Namespace) -> Result<(), Error> {
    if sent.unwrap_or_default() == prost_types::Duration::default() || namespace.lease.is_some() {
        return Ok(());
    }
    Err(Error::invalid(
        format!(
            "cannot set the lease of namespace {}: the node's release ignores it",
            namespace.id
        ),
        "finish the upgrade (see `mesh upgrade status`), then set it with `mesh namespaces policy`",
    ))
}
