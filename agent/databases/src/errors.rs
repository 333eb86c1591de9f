//! The kinds of failure. Only `unavailable` can pass by itself.

use std::{fmt::Display, io, path::Path};

use api_client::{Error, Result};
use tonic::Code;

const UNAVAILABLE: &str = "unavailable";

pub(crate) fn unavailable(detail: impl Into<String>, hint: &str) -> Error {
    Error::local(UNAVAILABLE, Code::Unavailable, detail, hint)
}

pub(crate) fn may_pass(error: &Error) -> bool {
    error.code() == UNAVAILABLE
}

pub(crate) fn not_found(detail: impl Into<String>, hint: &str) -> Error {
    Error::local("not_found", Code::NotFound, detail, hint)
}

pub(crate) fn damaged(why: impl Display) -> Error {
    let detail = format!("the key's copy in the store is damaged: {why}");
    let hint = "bring the missing objects back, or replace the database with `mesh databases put`";
    Error::local("backup_damaged", Code::DataLoss, detail, hint)
}

pub(crate) fn claim_ended() -> Error {
    unavailable("the key's process has stopped, or its agent no longer owns the key", "")
}

pub(crate) fn on_disk(action: &str, path: &Path, error: &io::Error) -> Error {
    let detail = format!("cannot {action} {}: {error}", path.display());
    unavailable(detail, "check the free space and the permissions of that disk")
}

/// Runs work on the local disk outside the runtime, which also sends the agent's heartbeats.
pub(crate) async fn with_disk<T: Send + 'static>(
    action: &str,
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let owned = path.to_owned();
    let result = tokio::task::spawn_blocking(move || work(&owned)).await;
    let result = result.unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(|error| on_disk(action, path, &error))
}
