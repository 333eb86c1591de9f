//! Passes a request to another peer.

use std::{
    future::pending,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use api_client::{Route, Router};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use http::{StatusCode, Version};
use http_body::{Body, SizeHint};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::{
    Call, Failure, Outcome, Relay,
    hop::{PROBE_EVERY, Peers},
};
use crate::{
    custody::{WorkKind, possible_stream_age_max},
    http::{
        BoxBody, BoxError, boxed,
        client::SendError,
        reply::{self, Piece},
        websocket,
    },
    report::{Cause, Record, Stage},
};

/// The time for which a read waits for a peer that is no longer a reader of its key.
const READER_GRACE: Duration = Duration::from_secs(1);
/// A pause of this length shows that the buffers hold no more of a lost peer's response.
const BUFFERS_EMPTY: Duration = Duration::from_millis(250);
const STOPPING: &str = "the forwarding peer is stopping";

/// The reason why a forwarded response cannot go on.
enum Cut {
    Stopping,
    /// The other peer has lost the key, and does not respond.
    Lost,
}

fn endpoint_of(route: &Route) -> &str {
    route.endpoints().first().map_or("", String::as_str)
}

/// A request that waits for a peer. If it is dropped, that peer may be slow or unreachable.
struct Delivery<'a> {
    relay: &'a Relay,
    to: &'a Route,
    version: Version,
    record: &'a mut Record,
    is_broken: bool,
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        let Relay { peers, reporter, .. } = self.relay;
        let is_uncounted = !self.is_broken && self.record.stage == Stage::Peer;
        peers.investigate(
            self.to.peer(),
            endpoint_of(self.to),
            self.version,
            reporter,
            is_uncounted,
        );
    }
}

impl Relay {
    /// Sends a request to a peer, and tells the mesh whether that can be reached.
    pub(super) async fn forward(&self, call: &mut Call, record: &mut Record, key: &[u8], to: &Route) -> Outcome {
        (record.stage, record.shard, record.route) = (Stage::Connect, Some(to.shard()), Some(to.clone()));
        let mut delivery = Delivery {
            relay: self,
            to,
            version: call.shape.version(),
            record,
            is_broken: false,
        };
        let outcome = self.deliver(call, delivery.record, key, to).await;
        delivery.is_broken = matches!(outcome, Err(Failure::Broken(_)));
        if !delivery.is_broken {
            std::mem::forget(delivery);
        }
        if let Some(serving) = self.reporter.serving() {
            match &outcome {
                Err(Failure::Refused(why) | Failure::NotOwner(why)) if why.cause == Cause::Unreachable => {
                    serving.report_unreachable(to.peer(), &why.detail);
                }
                Ok(_) | Err(Failure::NotOwner(_) | Failure::Overloaded) => serving.report_reached(to.peer()),
                Err(_) => {}
            }
        }
        outcome
    }

    async fn deliver(&self, call: &mut Call, record: &mut Record, key: &[u8], route: &Route) -> Outcome {
        let (endpoint, version, shape) = (endpoint_of(route), call.shape.version(), call.shape);
        self.peers.require_peer_at(endpoint, version).await?;
        let (mut head, body) = call.attempt()?;
        self.peers.address(&mut head, call, route);
        record.stage = shape.stage_at(Stage::Peer);
        // A former owner that lives may have passed the request on.
        let abandoned = async {
            until_replaced(&self.router, key, route).await;
            match route.is_reader() {
                true => sleep(READER_GRACE).await,
                false => self.peers.until_silent(endpoint, version).await,
            }
        };
        let response = tokio::select! {
            biased;
            response = self.peers.client.send(endpoint, head, body) => response,
            () = self.closing.cancelled(), if shape.is_stream => return Err(Failure::Broken(Cause::Cut.with(STOPPING))),
            () = abandoned => {
                let detail = format!("peer {} lost the key before it responded", route.peer());
                return Err(Failure::Broken(Cause::Unreachable.with(detail)));
            }
        };
        if matches!(response, Err(SendError::NotSent(_) | SendError::Broken(_))) {
            self.peers.forget(endpoint);
        }
        let mut response = response.map_err(|error| Failure::of(error, Cause::Unreachable))?;
        Peers::check(route.peer(), &response)?;

        let drain = self.settings.drain;
        if let Some(client) = call
            .upgrade()
            .filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS)
        {
            let cut = self
                .cut(call, key, route, Some(Duration::ZERO))
                .map(move |cut| match cut {
                    Cut::Stopping => drain,
                    Cut::Lost => BUFFERS_EMPTY,
                });
            self.tunnels.spawn(websocket::tunnel(
                client,
                hyper::upgrade::on(&mut response),
                |_| {},
                cut,
                drain,
            ));
        }
        let mut response = reply::pass(response);
        let spared = match shape.kind_of(&response) {
            WorkKind::Request => None,
            WorkKind::PossibleStream if !self.owner.iter().any(|own| own.custody.is_handing_over()) => {
                Some(possible_stream_age_max(drain))
            }
            WorkKind::PossibleStream | WorkKind::Stream => Some(drain),
            WorkKind::NamedStream => Some(Duration::ZERO),
        };
        let rest = &mut response.body_mut().rest;
        *rest = rest.take().map(|source| {
            boxed(Forwarded {
                source,
                cut: Some(self.cut(call, key, route, spared)),
                pause: None,
            })
        });
        Ok(response)
    }

    /// Resolves when a response must end. A stop of this peer spares it up to an age, or for good.
    fn cut(&self, call: &Call, key: &[u8], route: &Route, spared: Option<Duration>) -> BoxFuture<'static, Cut> {
        let (closing, spared_until) = (self.closing.clone(), spared.map(|spared| Instant::now() + spared));
        let (router, peers, version) = (self.router.clone(), Arc::clone(&self.peers), call.shape.version());
        let (key, route) = (key.to_vec(), route.clone());
        Box::pin(async move {
            let stopping = async {
                let Some(spared_until) = spared_until else {
                    return pending().await;
                };
                closing.cancelled().await;
                sleep_until(spared_until).await;
            };
            let lost = async {
                until_replaced(&router, &key, &route).await;
                peers.until_silent(endpoint_of(&route), version).await;
            };
            tokio::select! {
                biased;
                () = stopping => Cut::Stopping,
                () = lost => Cut::Lost,
            }
        })
    }
}

/// Resolves once a key has another peer. It looks at intervals, so that a change of the map does not wake every stream.
async fn until_replaced(router: &Router, key: &[u8], route: &Route) {
    let is_replaced = |now: Route| {
        let still_reads = route.is_reader() && now.readers().iter().any(|reader| reader.id() == route.peer());
        now.peer() != route.peer() && !still_reads
    };
    loop {
        sleep(PROBE_EVERY).await;
        if router.owner(key).is_ok_and(is_replaced) {
            return;
        }
    }
}

/// The body of another peer's response.
struct Forwarded {
    source: BoxBody,
    /// `None` once the peer is lost. A slow client still gets all that it has sent.
    cut: Option<BoxFuture<'static, Cut>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Body for Forwarded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Piece>> {
        match self.cut.as_mut().map(|cut| cut.poll_unpin(cx)) {
            Some(Poll::Ready(Cut::Stopping)) => return Poll::Ready(Some(Err(Cause::Cut.with(STOPPING).into()))),
            Some(Poll::Ready(Cut::Lost)) => self.cut = None,
            Some(Poll::Pending) | None => {}
        }
        let piece = Pin::new(&mut self.source).poll_frame(cx);
        if piece.is_ready() || self.cut.is_some() {
            self.pause = None;
            return piece;
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(BUFFERS_EMPTY)));
        pause
            .poll_unpin(cx)
            .map(|()| Some(Err("the key's former owner does not respond".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}
