//! An operator that keeps moving shards, so that faults strike during hand-overs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{CallOptions, Client, methods::MoveShard};
use proto::v1::MoveShardRequest;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::sync::watch;

use super::{SHARDS, fleet::Peer};

/// The mean time between two requests for a move to one peer.
const PERIOD: Duration = Duration::from_millis(2_400);

/// Asks again and again for a random shard to move to a random peer of its service.
pub(super) async fn move_shards(
    peers: Vec<Peer>,
    client: watch::Receiver<Client>,
    is_quiet: Arc<AtomicBool>,
    seed: u64,
) {
    let mut rng = StdRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(PERIOD / peers.len() as u32).await;
        if is_quiet.load(Ordering::Relaxed) {
            continue;
        }
        let to = &peers[rng.random_range(0..peers.len())];
        let request = MoveShardRequest {
            namespace: to.service.to_owned(),
            shard: rng.random_range(0..SHARDS),
            to: to.name.clone(),
            reason: "the ownership workload".to_owned(),
            ..MoveShardRequest::default()
        };
        let options = CallOptions {
            timeout: Some(Duration::from_secs(3)),
            ..CallOptions::default()
        };
        let client = client.borrow().clone();
        // Many are refused, for example if the peer already owns the shard. A run without any move does not count.
        drop(client.call::<MoveShard>(request, options).await);
    }
}
