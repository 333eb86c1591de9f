//! Keeps two namespaces from sharing a store. Their owners know nothing of each other, so each would delete the other's copies.

use api_client::{Error, Result};
use object_store::path::Path;

use crate::{
    errors::{may_pass, unavailable},
    layout::USERS,
    store::Store,
};

/// The namespace that an agent serves.
#[derive(Clone)]
pub struct User {
    /// Its name.
    pub namespace: String,
    /// The time of its creation, in ms since 1970. It tells two meshes apart, and stays the same in a restored one.
    pub created_ms: u64,
}

impl User {
    fn record(&self) -> Path {
        Path::from_iter([USERS, &format!("{}.{}", self.namespace, self.created_ms)])
    }

    /// Becomes the store's user, unless it has another. If two try at once, at least one of them sees the other.
    pub(crate) async fn register(&self, store: &Store) -> Result<()> {
        if self.is_registered(store).await? {
            return Ok(());
        }

        store.write(&self.record(), "").await?;
        let checked = self.check(store).await;
        if checked.as_ref().is_err_and(|error| !may_pass(error)) {
            store.delete(vec![self.record()]).await?;
        }
        checked
    }

    /// Fails unless this is still the store's only user. An empty folder in place of a shared disk has none.
    pub(crate) async fn check(&self, store: &Store) -> Result<()> {
        if self.is_registered(store).await? {
            return Ok(());
        }
        Err(unavailable(
            format!("the store no longer names {} as its user", self.namespace),
            "check that the store is mounted and complete. If it was released or emptied on purpose, restart the agent",
        ))
    }

    async fn is_registered(&self, store: &Store) -> Result<bool> {
        let records = list(store).await?;
        let Some(other) = records.iter().find(|record| **record != self.record()) else {
            return Ok(!records.is_empty());
        };

        let other = namespace_of(other);
        let detail = if other == self.namespace {
            format!("cannot use the store: it belongs to the namespace {other} of another mesh, or to a deleted one")
        } else {
            format!("cannot use the store: it belongs to the namespace {other}")
        };
        let hint = "give each namespace a prefix of its own. To take the data over, stop the other namespace's agents, and run \
                    `mesh databases release`";
        Err(Error::invalid(detail, hint))
    }
}

pub(crate) async fn list(store: &Store) -> Result<Vec<Path>> {
    let records = store.list(&USERS.into()).await?;
    Ok(records.into_iter().map(|record| record.location).collect())
}

pub(crate) fn namespace_of(record: &Path) -> &str {
    let name = record.filename().unwrap_or_default();
    name.rsplit_once('.').map_or(name, |(namespace, _)| namespace)
}
