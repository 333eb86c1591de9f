//! Spawns tasks whose randomness derives from the node's seed.

use std::future::Future;

use openraft::async_runtime::AsyncRuntime;
use tokio::task::JoinHandle;

use crate::types::Runtime;

/// Spawns a task. Call it only from a node's own tasks, which carry the seed.
pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    <Runtime as AsyncRuntime>::spawn(future)
}

/// Spawns a task whose randomness derives from `seed`. Works from any task, including those of handle users, which
/// carry no seed.
pub(crate) fn spawn_seeded<T: Send + 'static>(
    seed: u64,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(Runtime::scope(seed, future))
}

/// A task that ends with its owner.
pub(crate) struct AbortOnDrop(pub JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
