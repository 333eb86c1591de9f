//! The links of a node, one per other node and lane.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::net::link::{Dialer, Link};
use crate::net::message::Lane;
use crate::types::Endpoint;

type Links = BTreeMap<(u64, Lane), Arc<Link>>;

/// All links. Cloning shares them.
#[derive(Clone)]
pub(crate) struct Pool {
    pub(crate) dialer: Arc<Dialer>,
    links: Arc<Mutex<Links>>,
}

impl Pool {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self {
            dialer: Arc::new(dialer),
            links: Arc::default(),
        }
    }

    /// Returns the link to a node at `endpoint`, creating it if needed.
    pub(crate) fn link(&self, node: u64, endpoint: &Endpoint, lane: Lane) -> Arc<Link> {
        let mut links = self.links.lock();
        match links.get(&(node, lane)) {
            Some(link) if link.endpoint == *endpoint => link.clone(),
            _ => {
                let link = Arc::new(Link::new(self.dialer.clone(), node, endpoint.clone(), lane));
                links.insert((node, lane), link.clone());
                link
            }
        }
    }

    /// Closes links to nodes that are not members any more.
    pub(crate) fn retain(&self, members: &BTreeSet<u64>) {
        self.links.lock().retain(|(node, _), _| members.contains(node));
    }

    /// Closes all links.
    pub(crate) fn close(&self) {
        self.links.lock().clear();
    }
}
