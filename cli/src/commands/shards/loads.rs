//! The column `load` of `mesh shards list -o wide`. Only the leader knows load, so it is read apart from the shards.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use api_client::{CallOptions, Client, Error, methods::ListShardLoads};
use proto::v1::{ListShardLoadsRequest, Shard, list_shard_loads_response::Item};

use crate::{listing::PAGE_MAX, output::table::Text};

/// The longest wait for the leader. A listing must stay usable without one.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The load of the shards on the current page.
#[derive(Default)]
pub struct LoadColumn {
    items: RefCell<BTreeMap<(String, u32), Item>>,
    error: RefCell<Option<Error>>,
}

impl LoadColumn {
    /// Reads the load of a page's shards. After the first failure it reads no more.
    pub async fn read(&self, client: &Client, page: &[Shard]) {
        self.items.borrow_mut().clear();
        let mut namespaces = BTreeMap::<&str, Vec<u32>>::new();
        for shard in page {
            namespaces.entry(&shard.namespace).or_default().push(shard.shard);
        }
        for (namespace, shards) in namespaces {
            if self.error.borrow().is_some() {
                return;
            }
            let request = ListShardLoadsRequest {
                limit: PAGE_MAX,
                namespace: namespace.to_owned(),
                shards,
                ..Default::default()
            };
            let options = CallOptions {
                timeout: Some(TIMEOUT.min(client.timeout())),
                ..CallOptions::default()
            };
            match client.call::<ListShardLoads>(request, options).await {
                Ok(response) => {
                    let items = response
                        .message
                        .items
                        .into_iter()
                        .map(|item| ((item.namespace.clone(), item.shard), item));
                    self.items.borrow_mut().extend(items);
                }
                Err(error) => *self.error.borrow_mut() = Some(error),
            }
        }
    }

    /// Returns a shard's load. `~` marks an estimate: an equal share of the load that its owner did not report per
    /// shard.
    pub fn cell(&self, shard: &Shard) -> Text {
        let items = self.items.borrow();
        let item = items.get(&(shard.namespace.clone(), shard.shard));
        match item.and_then(|item| Some((item.load?, item.measured))) {
            Some((load, true)) => load.into(),
            Some((load, false)) => format!("~{load}").into(),
            None => Text::new(""),
        }
    }

    /// Returns the error that left the column incomplete.
    pub fn into_error(self) -> Option<Error> {
        self.error.into_inner()
    }
}
