//! A client whose changes exercise the filters. Its drains change several records in one revision.

use std::time::Duration;

use api_client::{
    CallOptions, Client,
    methods::{DrainPeer, PatchPeer, UndrainPeer},
};
use proto::v1::{DrainPeerRequest, PatchPeerRequest, RegisterPeerRequest, UndrainPeerRequest};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::sync::watch;

use super::filter::{LABEL, PEERS};
use crate::{Result, error::Doing as _, workload::Setup};

/// The pause between two changes.
const PAUSE: Duration = Duration::from_millis(100);

const REASON: &str = "the watch workload";

/// A change that the mesh acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Acknowledgement {
    pub(super) sent_us: u64,
    pub(super) revision: u64,
}

/// Registers the peers that [`write`] changes.
pub(super) async fn register(client: &Client) -> Result<()> {
    for id in PEERS {
        let request = RegisterPeerRequest {
            id: id.to_owned(),
            endpoints: vec!["127.0.0.1:1".to_owned()],
            reason: REASON.to_owned(),
            ..RegisterPeerRequest::default()
        };
        client.register_peer(request).await.doing("registering a peer")?;
    }
    Ok(())
}

/// Changes the peers until it is aborted, and publishes its last acknowledged change.
pub(super) async fn write(setup: Setup, client: watch::Receiver<Client>, last: watch::Sender<Acknowledgement>) {
    let mut rng = StdRng::seed_from_u64(setup.seed);
    for round in 0_u64.. {
        tokio::time::sleep(PAUSE).await;
        let (client, sent_us) = (client.borrow().clone(), setup.recorder.now_us());
        let options = CallOptions {
            timeout: Some(Duration::from_secs(3)),
            ..CallOptions::default()
        };
        let reason = REASON.to_owned();
        let id = PEERS[if round % 5 == 0 {
            0
        } else {
            rng.random_range(0..PEERS.len())
        }]
        .to_owned();
        let response = match round % 10 {
            0 => {
                let request = DrainPeerRequest {
                    id,
                    reason,
                    ..DrainPeerRequest::default()
                };
                client.call::<DrainPeer>(request, options).await
            }
            5 => {
                let request = UndrainPeerRequest {
                    id,
                    reason,
                    ..UndrainPeerRequest::default()
                };
                client.call::<UndrainPeer>(request, options).await
            }
            _ => {
                let value = if rng.random() { "on" } else { "off" };
                let labels = [(LABEL.to_owned(), value.to_owned())].into();
                let request = PatchPeerRequest {
                    id,
                    labels,
                    reason,
                    ..PatchPeerRequest::default()
                };
                client.call::<PatchPeer>(request, options).await
            }
        };
        // The watchers are checked against the audit trail, so a failed change needs no record.
        if let Some(revision) = response.ok().and_then(|response| response.meta.revision) {
            last.send_replace(Acknowledgement { sent_us, revision });
        }
    }
}
