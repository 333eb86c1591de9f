//! Records which nodes report themselves as leader, for the report's timeline.

use std::{sync::Arc, time::Duration};

use api_client::Client;
use parking_lot::Mutex;

use crate::{cluster, record::Span, workload::Setup};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Polls each node until the runtime ends. A deposed leader's span may overlap its successor's.
pub(super) fn observe(setup: &Setup, client: &Client) -> Arc<Mutex<Vec<Span>>> {
    let all = Arc::new(Mutex::new(Vec::<Span>::new()));
    for (node, endpoint) in setup.cluster.nodes().iter().cloned() {
        let (spans, client, recorder) = (Arc::clone(&all), client.clone(), Arc::clone(&setup.recorder));
        setup.runtime.spawn(async move {
            // The term that the node led at the last poll, and the index of its span.
            let mut open: Option<(u64, usize)> = None;
            loop {
                let status = cluster::status(&client, endpoint.clone()).await.unwrap_or_default();
                let now_us = recorder.now_us();
                match open {
                    _ if status.leader.is_none_or(|leader| leader.id != node) => open = None,
                    Some((term, index)) if term == status.term => spans.lock()[index].until_us = now_us,
                    Some(_) | None => {
                        let mut spans = spans.lock();
                        open = Some((status.term, spans.len()));
                        spans.push(Span {
                            lane: format!("node {node}"),
                            from_us: now_us,
                            until_us: now_us,
                            label: format!("term {}", status.term),
                            detail: String::new(),
                        });
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
    all
}
