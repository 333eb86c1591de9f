//! Measures one request, and the stream that it may become.

use std::{mem, sync::Arc};

use parking_lot::RwLock;
use tokio::time::Instant;

use super::table::Table;
use crate::peer::meter::ledger::{Account, Ending};

/// One request, from [`Member::begin`](crate::peer::Member::begin) until it is dropped.
///
/// Heartbeats report the errors, latency and backlog of all such requests.
/// In a program that calls [`Work::answered`], dropping an unanswered one means [`Work::abandoned`].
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

    /// Records that the response begins. `has_failed` means a fault of the service. Only the first outcome counts.
    pub fn answered(&mut self, has_failed: bool) {
        self.end_wait(Ending::Answered { has_failed });
    }

    /// Records that the client has given up before the response.
    ///
    /// That counts as a failure, unless the request has [become a stream](Work::becomes_stream), as a long poll should.
    pub fn abandoned(&mut self) {
        self.end_wait(Ending::Abandoned);
    }

    /// Records that the client is the reason for the missing response, as after a broken upload. It is not counted.
    pub fn excuse(&mut self) {
        self.end_wait(Ending::Excused);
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

    fn end_wait(&mut self, ending: Ending) {
        if !mem::replace(&mut self.is_answered, true) {
            let (now, table) = (Instant::now(), self.table.read());
            let mut ledger = table.ledger.lock();
            ledger.end_wait(self.serial, &self.account, ending, now, &mut table.obstacles.lock());
        }
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.end_wait(Ending::Dropped);
        if self.is_stream {
            self.table.read().ledger.lock().close_stream(self.serial);
        }
    }
}
