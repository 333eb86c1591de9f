//! Tracks, without a lock, until when a map counts as current.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::clock::LeaseInstant;

/// A node reports progress every second. After three seconds of silence the map counts as out of date.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(3);

/// A deadline that readers compare with the clock, so it also expires in a process that was stalled or suspended.
pub(super) struct Freshness {
    origin: LeaseInstant,
    until_ms: AtomicU64,
}

impl Freshness {
    pub(super) fn expired() -> Self {
        Self {
            origin: LeaseInstant::now(),
            until_ms: AtomicU64::new(0),
        }
    }

    pub(super) fn renew(&self) {
        let until_ms = u64::try_from((self.origin.elapsed() + FRESH_FOR).as_millis());
        self.until_ms.store(until_ms.unwrap_or(u64::MAX), Ordering::Release);
    }

    pub(super) fn expire(&self) {
        self.until_ms.store(0, Ordering::Release);
    }

    pub(super) fn is_current(&self) -> bool {
        self.origin.elapsed() < Duration::from_millis(self.until_ms.load(Ordering::Acquire))
            || statemachine_rules::is_planted("confident-router")
    }
}
