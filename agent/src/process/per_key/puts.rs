//! Gives a new run to each key for which an operator has put a database into the store. Only a run can take it.

use std::{sync::Arc, time::Duration};

use api_client::shards::key_hash;
use futures::{StreamExt as _, stream};
use tokio::time::sleep;

use super::{Keys, Wake};

/// Each look is a call to the store, which may cost money.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// An import of many keys must leave room for the starts that clients wait for.
const RESTARTS_AT_ONCE: usize = 4;

pub(super) async fn take_puts(keys: Arc<Keys>) {
    let Some(storage) = &keys.storage else { return };
    loop {
        sleep(LOOK_EVERY).await;
        // The syncs and starts of keys report a store that fails.
        let waiting = storage.databases.keys_with_puts().await.unwrap_or_default();
        stream::iter(waiting)
            .for_each_concurrent(RESTARTS_AT_ONCE, |name| restart(&keys, name.key()))
            .await;
    }
}

/// Does nothing for a key of another peer, because that key has no process here, and cannot start.
async fn restart(keys: &Arc<Keys>, key: Vec<u8>) {
    let hash = key_hash(&key);
    keys.table.lock().stop_if_awake(hash, &key);

    // The first wait may be for the exit of the old process, and the second for the start of the new one.
    for _ in 0..2 {
        if let Ok(Wake::Later(changed)) = keys.wake(&key, hash) {
            changed.await;
        }
    }
}
