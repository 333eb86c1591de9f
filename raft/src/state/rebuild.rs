//! Tracks the nodes that the leader rebuilds by snapshot, and the log entries kept for them.
//!
//! A snapshot ends at the entry last applied when it was started. The receiver needs all later entries from the log. If
//! the leader purged one, the receiver would need another snapshot, and might never catch up under heavy writes. So
//! these entries are kept from the start of a transfer until the receiver has caught up, up to a size limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Progress of a node's rebuild.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rebuild {
    /// Bytes of the snapshot that were sent.
    pub sent_bytes: u64,
    /// Bytes of the whole snapshot, roughly; 0 if this node sends none.
    pub total_bytes: u64,
    /// True if the node has installed it, and catches up from the log.
    pub installed: bool,
}

/// A snapshot that is being sent, or was installed.
#[derive(Debug)]
struct Transfer {
    /// The receiver. Unknown until sending begins.
    node: Option<u64>,
    /// The receiver needs the entries after this one.
    after: u64,
    is_kept: bool,
    progress: Rebuild,
}

/// All rebuilds that this node drives.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    transfers: Mutex<(u64, BTreeMap<u64, Transfer>)>,
}

/// Progress of a receiver that has installed its snapshot.
pub(crate) enum ReceiverProgress {
    /// It has this entry and is still behind.
    Behind(u64),
    /// It has caught up, is no longer a member, or has been silent for too long.
    Gone,
}

impl Rebuilds {
    /// Keeps the entries after `after` until the hold is dropped or, once the snapshot is installed, until the receiver
    /// has caught up.
    pub(crate) fn begin(self: &Arc<Self>, after: u64) -> LogHold {
        let mut transfers = self.transfers.lock();
        transfers.0 += 1;
        let id = transfers.0;
        let transfer = Transfer {
            node: None,
            after,
            is_kept: true,
            progress: Rebuild::default(),
        };
        transfers.1.insert(id, transfer);
        let rebuilds = self.clone();
        LogHold { rebuilds, id }
    }

    /// Returns a node's progress if it is being rebuilt.
    pub(crate) fn progress(&self, node: u64) -> Option<Rebuild> {
        let transfers = self.transfers.lock();
        let transfer = transfers.1.values().find(|transfer| transfer.node == Some(node));
        transfer.map(|transfer| transfer.progress)
    }

    /// Updates the progress of the receivers that have installed their snapshots.
    pub(crate) fn update_receivers(&self, progress_of: impl Fn(u64) -> ReceiverProgress) {
        self.transfers.lock().1.retain(|_, transfer| {
            let Some(node) = transfer.node.filter(|_| transfer.progress.installed) else {
                return true;
            };
            match progress_of(node) {
                ReceiverProgress::Behind(matched) => {
                    transfer.after = transfer.after.max(matched);
                    true
                }
                ReceiverProgress::Gone => false,
            }
        });
    }

    /// Returns the entry after which the log must be kept, or `None` if no rebuild needs it. `excess` returns a reason
    /// if the entries after an index can no longer be kept.
    pub(crate) fn kept_after(&self, excess: impl Fn(u64) -> Option<String>) -> Option<u64> {
        if statemachine::is_planted("hasty-purge") {
            return None;
        }
        let mut transfers = self.transfers.lock();
        for transfer in transfers.1.values_mut().filter(|transfer| transfer.is_kept) {
            let Some(why) = excess(transfer.after) else { continue };
            transfer.is_kept = false;
            tracing::warn!(
                node = transfer.node,
                after = transfer.after,
                why,
                "the log is no longer kept for a node that is being rebuilt: it may need another snapshot"
            );
        }
        let kept = transfers.1.values().filter(|transfer| transfer.is_kept);
        kept.map(|transfer| transfer.after).min()
    }
}

/// A snapshot that is being sent. The log is kept for its receiver while this exists.
#[derive(Debug)]
pub(crate) struct LogHold {
    rebuilds: Arc<Rebuilds>,
    id: u64,
}

impl LogHold {
    fn update(&self, change: impl FnOnce(&mut Transfer)) {
        if let Some(transfer) = self.rebuilds.transfers.lock().1.get_mut(&self.id) {
            change(transfer);
        }
    }

    /// Starts the transfer to a node, replacing any earlier transfer to it.
    pub(crate) fn start_transfer(&self, node: u64, total_bytes: u64) {
        let should_keep = |id: u64, transfer: &mut Transfer| id == self.id || transfer.node != Some(node);
        self.rebuilds
            .transfers
            .lock()
            .1
            .retain(|id, transfer| should_keep(*id, transfer));
        self.update(|transfer| {
            transfer.node = Some(node);
            transfer.progress.total_bytes = total_bytes;
        });
    }

    /// Adds to the number of bytes sent.
    pub(crate) fn record_sent(&self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.update(|transfer| transfer.progress.sent_bytes += bytes);
    }

    /// Marks the snapshot as installed. The log is kept until the receiver has caught up.
    pub(crate) fn mark_installed(&self) {
        self.update(|transfer| transfer.progress.installed = true);
    }
}

impl Drop for LogHold {
    fn drop(&mut self) {
        let mut transfers = self.rebuilds.transfers.lock();
        if transfers
            .1
            .get(&self.id)
            .is_some_and(|transfer| !transfer.progress.installed)
        {
            transfers.1.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(rebuilds: &Rebuilds) -> Option<u64> {
        rebuilds.kept_after(|_| None)
    }

    #[test]
    fn log_is_kept_until_transfer_ends_or_receiver_caught_up() {
        let rebuilds = Arc::new(Rebuilds::default());
        assert_eq!(kept(&rebuilds), None);
        let failed = rebuilds.begin(100);
        let hold = rebuilds.begin(120);
        failed.start_transfer(2, 1000);
        hold.start_transfer(3, 1000);
        assert_eq!(kept(&rebuilds), Some(100));
        drop(failed);
        assert_eq!(kept(&rebuilds), Some(120), "a transfer that failed needs nothing");
        hold.record_sent(400);
        assert_eq!(
            rebuilds.progress(3).map(|r| (r.sent_bytes, r.installed)),
            Some((400, false))
        );
        hold.mark_installed();
        drop(hold);
        assert_eq!(kept(&rebuilds), Some(120), "the receiver still has to catch up");
        rebuilds.update_receivers(|_| ReceiverProgress::Behind(150));
        assert_eq!(kept(&rebuilds), Some(150));
        rebuilds.update_receivers(|_| ReceiverProgress::Gone);
        assert_eq!((kept(&rebuilds), rebuilds.progress(3)), (None, None));
    }

    #[test]
    fn log_is_released_at_size_limit_and_kept_for_next_transfer() {
        let rebuilds = Arc::new(Rebuilds::default());
        let (first, second) = (rebuilds.begin(100), rebuilds.begin(200));
        let excess = |after| (after < 150).then(|| "too much".to_owned());
        assert_eq!(rebuilds.kept_after(excess), Some(200));
        assert_eq!(kept(&rebuilds), Some(200), "it is not taken back");
        drop((first, second));
        let next = rebuilds.begin(300);
        assert_eq!(kept(&rebuilds), Some(300));
        next.start_transfer(2, 0);
        next.mark_installed();
        let again = rebuilds.begin(400);
        again.start_transfer(2, 0);
        assert_eq!(
            kept(&rebuilds),
            Some(400),
            "another snapshot takes the place of the first"
        );
    }
}
