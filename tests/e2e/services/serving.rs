//! Two services and a writing client, which run beside a test's fault.

use std::{
    collections::BTreeSet,
    panic,
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use harness::{
    Mesh,
    api::{
        clients::{client, wait},
        records::{peer_request, unique},
        wire::runtime,
    },
};
use proto::v1::ListPeersRequest;

use super::{PYTHON, RUST, Services, create_with_token};

/// The default of `presence.lease`.
pub(super) const LEASE: Duration = Duration::from_secs(10);
const REQUEST_EVERY: Duration = Duration::from_millis(100);
/// Their peers fit on one page.
const WRITES_MAX: usize = 900;

/// Asks each service for its claim, and starts a write, ten times a second.
pub(crate) struct Serving {
    end: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Serving {
    pub(crate) fn start(mesh: &Mesh) -> Self {
        let (mut services, writer, (end, ended)) = (start_both(mesh), client(mesh, "operate"), mpsc::channel());
        let thread = thread::spawn(move || {
            let mut writes = Vec::new();
            while ended.recv_timeout(REQUEST_EVERY) == Err(RecvTimeoutError::Timeout) {
                for (name, service) in &mut services.0 {
                    assert_ne!(service.epochs()[0], 0, "{name} has no claim:\n{}", service.log());
                }
                if writes.len() < WRITES_MAX {
                    let (writer, request) = (writer.clone(), peer_request(&unique("peer")));
                    writes.push(runtime().spawn(async move { writer.register_peer(request).await }));
                }
            }
            let acknowledged = writes.into_iter().filter_map(|write| wait(write).unwrap().ok());
            let acknowledged = BTreeSet::from_iter(acknowledged.map(|peer| peer.message.id));
            let request = ListPeersRequest {
                limit: 1_000,
                ..Default::default()
            };
            let stored = wait(writer.list_peers(request)).unwrap().message.items;
            let stored = BTreeSet::from_iter(stored.into_iter().map(|peer| peer.id));
            assert!(!acknowledged.is_empty() && acknowledged.is_subset(&stored));
            services.wait_until_serving(0);
        });
        Self { end, thread }
    }

    /// Goes on until every lease from before the call has ended, and then calls [`Serving::assert_unharmed`].
    pub(crate) fn assert_unharmed_for_a_lease(self) {
        thread::sleep(LEASE);
        self.assert_unharmed();
    }

    /// Asserts that no owner has stopped, and that no acknowledged write is lost.
    pub(crate) fn assert_unharmed(self) {
        drop(self.end);
        self.thread
            .join()
            .unwrap_or_else(|failure| panic::resume_unwind(failure));
    }
}

/// Starts one service in each SDK.
pub(super) fn start_both(mesh: &Mesh) -> Services {
    let names = [RUST, if cfg!(missing = "sdk") { "rust-2" } else { PYTHON }];
    names.iter().for_each(|name| create_with_token(mesh, name));
    Services::start(mesh, &names)
}
