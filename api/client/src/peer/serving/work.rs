//! Measures one request, and the stream that it may become.

use std::{mem, sync::Arc};

use parking_lot::RwLock;
use tokio::time::Instant;

use super::table::Table;
use crate::peer::meter::ledger::Account;

/// One request, from [`Member::begin`](crate::peer::Member::begin) until it is dropped.
///
/// Heartbeats report the errors, latency and backlog of all such requests.
#[must_use = "the request ends when this is dropped"]
pub struct Work {
    table: Arc<RwLock<Table>>,
    account: Account,
    serial: u64,
    is_answered: bool,
    is_stream: bool,
}

impl Work {
    pub(super) fn begin(shared: &Arc<RwLock<Table>>, account: Account, cost: u64) -> Self {
        let (now, table) = (Instant::now(), shared.read());
        table.charge(&account, cost);
        let serial = table.ledger.lock().begin(&account, now);
        Self {
            table: Arc::clone(shared),
            account,
            serial,
            is_answered: false,
            is_stream: false,
        }
    }

    /// Records that the response begins. `has_failed` means a fault of the service. Only the first call counts.
    pub fn answered(&mut self, has_failed: bool) {
        self.end_wait(Some(has_failed));
    }

    /// Makes the request cost 1 per second while it is open. If it is still unanswered, its wait is no latency.
    pub fn becomes_stream(&mut self) {
        if !mem::replace(&mut self.is_stream, true) {
            let table = self.table.read();
            table.ledger.lock().open_stream(self.serial, self.account.clone());
        }
    }

    /// Returns a function that records a cost of 1, for each message of a stream.
    pub fn message_counter(&self) -> impl Fn() + Send + Sync + use<> {
        let (table, account) = (Arc::clone(&self.table), self.account.clone());
        move || table.read().charge(&account, 1)
    }

    fn end_wait(&mut self, has_failed: Option<bool>) {
        if !mem::replace(&mut self.is_answered, true) {
            let (now, table) = (Instant::now(), self.table.read());
            let mut ledger = table.ledger.lock();
            ledger.end_wait(self.serial, &self.account, has_failed, now);
        }
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.end_wait(None);
        if self.is_stream {
            self.table.read().ledger.lock().close_stream(self.serial);
        }
    }
}
