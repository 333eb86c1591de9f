//! Turns huge pages off in a node with many idle connections.
//!
//! Huge pages save CPU time on busy connections. But they also make the unused part of each connection's buffers resident.

use std::time::Duration;

const IDLE_CONNECTIONS_MAX: usize = 1_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the kernel's setting up to date. It applies only to memory that is first used afterwards.
pub async fn limit(idle_connections: impl Fn() -> usize) {
    let mut are_off = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if are_off == (idle_connections() > IDLE_CONNECTIONS_MAX) {
            continue;
        }
        are_off = !are_off;
        if let Err(error) = rustix::thread::disable_transparent_huge_pages(are_off) {
            return tracing::info!(%error, "cannot turn huge pages off or on");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn huge_pages_are_off_only_while_many_connections_are_idle() {
        static IDLE: AtomicUsize = AtomicUsize::new(0);
        tokio::spawn(limit(|| IDLE.load(Relaxed)));
        for (idle, are_off) in [(1_001, true), (1_000, false)] {
            IDLE.store(idle, Relaxed);
            tokio::time::sleep(2 * CHECK_INTERVAL).await;
            assert_eq!(rustix::thread::transparent_huge_pages_are_disabled(), Ok(are_off));
        }
    }
}
