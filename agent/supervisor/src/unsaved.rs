//! Tells the operator that a process has ended before it had saved: in the log, and in `mesh status` and `mesh why`.
//!
//! The end of a lease is a cause of such ends, and the mesh is then often away. So a report waits until it has arrived.

use std::{collections::BTreeMap, time::Duration};

use api_client::{peer::Member, shards::HashRange};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

/// Each report is a commit, and any client can cause the stop of an idle process. So reports are joined for this long.
const SEND_EVERY: Duration = Duration::from_secs(5);
/// The time in which the processes that stop together end.
const GATHER_FOR: Duration = Duration::from_millis(100);
/// A report with more ranges names all keys instead.
const RANGES_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct UnsavedReports {
    /// The reports that have not arrived, by namespace.
    waiting: Mutex<BTreeMap<String, Report>>,
    has_report: Notify,
    sending: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Report {
    keys: Vec<HashRange>,
    /// The reason of the first end. The log has all.
    why: String,
}

impl UnsavedReports {
    /// `why` must contain no key.
    pub fn add(&self, namespace: &str, keys: Vec<HashRange>, why: String) {
        self.queue(namespace.to_owned(), Report { keys, why });
    }

    fn queue(&self, namespace: String, mut report: Report) {
        let mut waiting = self.waiting.lock();
        let joined = waiting.entry(namespace).or_default();
        if joined.keys.is_empty() {
            joined.why = report.why;
        }

        joined.keys.append(&mut report.keys);
        if joined.keys.len() > RANGES_MAX {
            joined.keys = vec![HashRange {
                first: 0,
                last: u64::MAX,
            }];
        }
        self.has_report.notify_one();
    }

    /// Makes one attempt to send each waiting report. That takes a few seconds at most.
    pub async fn send(&self, member: &Member) {
        let _turn = self.sending.lock().await;
        let namespaces = Vec::from_iter(self.waiting.lock().keys().cloned());
        for namespace in namespaces {
            let Some(report) = self.waiting.lock().remove(&namespace) else {
                continue;
            };
            let mut attempt = Attempt {
                reports: self,
                unsent: Some((namespace, report)),
            };
            attempt.send(member).await;
        }
    }

    pub async fn keep_sending(&self, member: &Member) {
        loop {
            self.has_report.notified().await;
            sleep(GATHER_FOR).await;
            self.send(member).await;
            sleep(SEND_EVERY).await;
        }
    }
}

/// Puts its report back unless the mesh has answered, even if the wait for that is cancelled.
struct Attempt<'a> {
    reports: &'a UnsavedReports,
    unsent: Option<(String, Report)>,
}

impl Attempt<'_> {
    async fn send(&mut self, member: &Member) {
        let Some((namespace, report)) = &self.unsent else {
            return;
        };
        match member.report_unsaved(namespace, &report.keys, &report.why).await {
            Ok(()) => self.unsent = None,
            // The namespace has been deleted.
            Err(error) if error.code() == "not_found" => self.unsent = None,
            Err(error) => tracing::warn!(%error, "cannot report the lost changes to the mesh yet"),
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some((namespace, report)) = self.unsent.take() {
            self.reports.queue(namespace, report);
        }
    }
}
