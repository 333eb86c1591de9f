//! A leader's copy of the lists of all other hosts.
//!
//! The copy is not replicated: a new leader has it again after one round of calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_server::ports::Inventory;
use futures::future::join_all;
use parking_lot::Mutex;
use raft::env::{Dial, Purpose, Target};
use tokio::time::timeout;

use super::protocol::{self, CALL_TIMEOUT, Report, Request};
use crate::certs::identity::Identity;

/// Maximum number of addresses in each half of a round.
const ADDRESSES_MAX: usize = 512;

pub(super) struct Survey {
    dial: Arc<dyn Dial>,
    /// By the host's name, because a host may have several addresses.
    lists: Mutex<BTreeMap<String, HostList>>,
}

/// A host's last list. It stays while the host is silent, which an expired certificate makes it.
struct HostList {
    address: String,
    inventory: Inventory,
}

impl Survey {
    pub(super) fn new(dial: Arc<dyn Dial>) -> Self {
        Self {
            dial,
            lists: Mutex::default(),
        }
    }

    /// Asks the hosts that this node knows, and then the members that only other clusters know.
    pub(super) async fn ask_all(&self, known: &Report, own: &Identity) {
        let mut addresses = BTreeSet::from_iter(known.member_addresses().chain(known.remote_addresses()).cloned());
        let of_others = self.ask_each(&addresses, own).await;
        let further = &of_others - &addresses;
        self.ask_each(&further, own).await;

        addresses.extend(further);
        self.lists.lock().retain(|_, list| addresses.contains(&list.address));
    }

    /// Stores the lists. Returns the addresses of the members that nodes of other clusters name.
    async fn ask_each(&self, addresses: &BTreeSet<String>, own: &Identity) -> BTreeSet<String> {
        let calls = addresses.iter().take(ADDRESSES_MAX).map(|address| async move {
            let (host, report) = timeout(CALL_TIMEOUT, self.ask(address)).await.ok()??;
            let members = match (&host, own) {
                (Identity::Node { cluster, .. }, Identity::Node { cluster: ours, .. }) if cluster != ours => {
                    report.member_addresses().cloned().collect()
                }
                _ => Vec::new(),
            };

            let list = HostList {
                address: address.clone(),
                inventory: report.inventory,
            };
            self.lists.lock().insert(host.host_name(), list);
            Some(members)
        });
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }

    async fn ask(&self, address: &str) -> Option<(Identity, Report)> {
        let target = Target {
            node: None,
            address: address.to_owned(),
            purpose: Purpose::Link,
        };
        let (stream, info) = self.dial.dial(&target).await.ok()?;
        let host = Identity::parse(&info.identity?.uri)?;

        let report = protocol::call(stream, &Request::Report).await;
        let report = report.inspect_err(|why| tracing::debug!(address, %why, "a host did not list its credentials"));
        Some((host, report.ok()?))
    }

    pub(super) fn forget(&self) {
        self.lists.lock().clear();
    }

    pub(super) fn add_to(&self, inventory: &mut Inventory) {
        for list in self.lists.lock().values() {
            inventory.extend(&list.inventory);
        }
    }
}
