//! Checks the writes that an emergency failover cut off. The old region must list each acknowledged one in its tail.

use std::{collections::BTreeSet, time::Duration};

use api_client::Client;
use proto::v1::ListTailRequest;
use tokio::time::{Instant, sleep};

use crate::{
    Error, Result,
    error::Doing as _,
    history::{End, Era, Operation},
    record::Violation,
};

/// Time limit for pages that lack a cluster. A node may need several requests to search a long history.
const TAILS_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Splits the operations into those that the final history must explain, and the acknowledged writes that were cut off.
/// Reads of such writes are in neither part.
pub(super) fn split(eras: Vec<Era>) -> (Vec<Operation>, Vec<Operation>) {
    let (mut kept, mut cut) = (Vec::new(), Vec::new());
    for era in eras {
        for operation in era.operations {
            if revision(&operation).is_none_or(|revision| revision <= era.last_kept) {
                kept.push(operation);
            } else if operation.call.written_value().is_some() {
                cut.push(operation);
            }
        }
    }
    (kept, cut)
}

fn revision(operation: &Operation) -> Option<u64> {
    match operation.ended {
        Some((_, End::Ok { changed, .. })) => Some(changed),
        Some((_, End::Fail { .. } | End::Info { .. })) | None => None,
    }
}

/// Returns the revision and target of every applied entry of all tails.
pub(super) async fn read_tails(client: &Client) -> Result<BTreeSet<(u64, String)>> {
    let mut entries = BTreeSet::new();
    let mut request = ListTailRequest::default();
    let deadline = Instant::now() + TAILS_TIMEOUT;
    loop {
        let page = client.list_tail(request.clone()).await;
        let page = page.doing("reading the tails")?.message;
        if !page.unreachable.is_empty() {
            if Instant::now() > deadline {
                return Err(Error::Timeout {
                    what: format!("the tails of {}", page.unreachable.join(", ")),
                    seconds: TAILS_TIMEOUT.as_secs(),
                });
            }
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let applied = page.items.into_iter().filter(|entry| entry.outcome == "applied");
        entries.extend(applied.map(|entry| (entry.revision, entry.target)));
        if page.next_cursor.is_empty() {
            return Ok(entries);
        }
        request.cursor = page.next_cursor;
    }
}

/// Returns a violation for each cut write that no tail lists.
pub(super) fn check(cut: &[Operation], tails: &BTreeSet<(u64, String)>) -> Vec<Violation> {
    let unlisted = |write: &Operation| {
        let entry = (revision(write)?, format!("peer/{}", write.key));
        let problem = format!("revision {} was acknowledged and cut off, but is in no tail", entry.0);
        (!tails.contains(&entry)).then(|| Violation {
            history: vec![write.into()],
            ..Violation::new("no silent loss", problem)
        })
    };
    cut.iter().filter_map(unlisted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Event, History};

    #[test]
    fn only_writes_beyond_a_later_fork_may_be_lost_and_must_be_in_a_tail() {
        let mut events = Vec::new();
        // The revisions 5 and 6 are written, the history forks after 5, and 6 is written again.
        for (op, changed) in [(0, 5), (1, 6), (2, 6)] {
            events.extend((op == 2).then_some(Event::Fork { at_us: 0, last_kept: 5 }));
            events.push(Event::Invoke {
                at_us: 0,
                invoke: op,
                process: 0,
                node: 1,
                key: format!("r-{op}"),
                call: Call::Write { to: op + 1 },
            });
            let end = End::Ok {
                value: Some(op + 1),
                changed,
                shown: None,
                attempts: 1,
            };
            events.push(Event::End { at_us: 0, op, end });
        }
        let (kept, cut) = split(History { events }.eras());
        let ids = |operations: &[Operation]| Vec::from_iter(operations.iter().map(|operation| operation.id));
        assert_eq!((ids(&kept), ids(&cut)), (vec![0, 2], vec![1]));
        assert_eq!(check(&cut, &[(6, "peer/r-1".to_owned())].into()), []);
        assert_eq!(check(&cut, &[(6, "peer/r-2".to_owned())].into()).len(), 1);
    }
}
