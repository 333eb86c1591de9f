//! Prints the catch-up progress of a new member.

use std::time::Duration;

use raft::{Handle, Status};
use statemachine::NodeId;
use tokio::time::{Instant, timeout};

use crate::commands::printing::println;

/// Minimum interval between progress lines.
const PERIOD: Duration = Duration::from_secs(2);

/// Prints progress until the member has caught up or the node stops.
pub(super) async fn show(node: NodeId, handle: &Handle) {
    let mut status = handle.watch_status();
    let mut printed = String::new();
    let mut next = Instant::now();
    loop {
        let now = status.borrow_and_update().clone();
        if let Some((line, done)) = progress_line(node, &now) {
            if done || (line != printed && Instant::now() >= next) {
                println!("{line}");
                next = Instant::now() + PERIOD;
                printed = line;
            }
            if done {
                return;
            }
        }
        if let Ok(Err(_)) = timeout(PERIOD, status.changed()).await {
            return;
        }
    }
}

/// Returns the progress line, and true if it is the last one.
fn progress_line(node: NodeId, status: &Status) -> Option<(String, bool)> {
    let committed = status.committed_index?;
    status.leader.as_ref()?;
    let own = status.members.iter().find(|member| member.node == node);
    let Some(own) = own else {
        return Some((format!("node {node} is waiting for the log or a snapshot"), false));
    };
    match status.applied_index {
        Some(applied) if applied >= committed => {
            let next = if own.voter {
                "It is a voter".to_owned()
            } else if own.read_only {
                "It is read-only, and serves routers".to_owned()
            } else {
                format!("It is not a voter yet; run `mesh members promote {node}`")
            };
            Some((
                format!("node {node} has caught up, at log index {applied}. {next}"),
                true,
            ))
        }
        applied => {
            let applied = applied.unwrap_or(0);
            Some((format!("node {node} is at log index {applied} of {committed}"), false))
        }
    }
}
