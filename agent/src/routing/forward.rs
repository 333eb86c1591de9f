//! Passes a request to another peer.

use std::time::Duration;

use api_client::Route;
use http::StatusCode;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Call, Failure, Outcome, Relay};
use crate::{
    custody::{WorkKind, ambiguous_max},
    http::{headers, reply, websocket},
};

/// The time for which a read waits for a peer that is no longer a reader of its key.
const READER_GRACE: Duration = Duration::from_secs(1);

impl Relay {
    pub(super) async fn forward(&self, call: &mut Call, key: &[u8], route: &Route) -> Outcome {
        let (mut head, body) = call.attempt()?;
        headers::set(&mut head.headers, headers::HOP, 1);
        headers::set(&mut head.headers, headers::NAMESPACE, &self.namespace);
        headers::set(&mut head.headers, headers::PEER, route.peer());
        if call.is_backlog {
            headers::set(&mut head.headers, headers::BACKLOG, 1);
        }
        if call.is_nested {
            headers::set(&mut head.headers, headers::NESTED, 1);
        }
        let endpoint = route.endpoints().first().map_or("", String::as_str);
        // A frozen peer never responds. A live one has finished its requests before its shard moves.
        let abandoned = async {
            let is_replaced = |now: &Route| {
                let still_reads = route.is_reader() && now.readers().iter().any(|reader| reader.id() == route.peer());
                now.peer() != route.peer() && !still_reads
            };
            let mut current = self.router.owner(key).ok();
            while !current.as_ref().is_some_and(is_replaced) {
                self.router.route_changed(key, current.as_ref()).await;
                current = self.router.owner(key).ok();
            }
            sleep(if route.is_reader() {
                READER_GRACE
            } else {
                self.rules.drain
            })
            .await;
        };
        let mut response = tokio::select! {
            biased;
            response = self.agents.send(endpoint, head, body) => response?,
            () = self.closing.cancelled(), if call.shape.is_stream => {
                return Err(Failure::Broken("the forwarding peer is stopping".to_owned()));
            }
            () = abandoned => return Err(Failure::Broken(format!("peer {} lost the key before it responded", route.peer()))),
        };
        if response.status() == StatusCode::MISDIRECTED_REQUEST && response.headers().contains_key(headers::REFUSED) {
            return Err(Failure::NotOwner);
        }
        if let Some(client) = call
            .upgrade()
            .filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS)
        {
            let (server, closing) = (hyper::upgrade::on(&mut response), self.closing.clone());
            self.tunnels.spawn(websocket::tunnel(
                client,
                server,
                || {},
                closing.cancelled_owned(),
                self.rules.drain,
            ));
        }
        let mut response = reply::pass(response);
        let spared = match call.shape.kind_of(&response) {
            WorkKind::Request => return Ok(response),
            WorkKind::Ambiguous => ambiguous_max(self.rules.drain),
            WorkKind::Stream => self.rules.drain,
            WorkKind::Expendable => Duration::ZERO,
        };
        let (closing, spared_until) = (self.closing.clone(), Instant::now() + spared);
        response.body_mut().cut_at(async move {
            closing.cancelled().await;
            sleep_until(spared_until).await;
        });
        Ok(response)
    }
}
