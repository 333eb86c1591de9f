//! Passes a request to the local service, under a claim that is held until the service has finished it.

use std::{sync::Arc, time::Duration};

use api_client::peer::Member;
use http::StatusCode;
use http_body::Body as _;
use tokio::sync::oneshot;

use super::{Call, Failure, Outcome, running::Running};
use crate::{
    http::{headers, reply, websocket},
    process::service::Service,
};

/// The time for which a stream goes on after its shard began to stop. A short response without a length ends in it.
const STREAM_GRACE: Duration = Duration::from_secs(1);

/// The peer of this agent, and its service.
pub(crate) struct Local {
    pub member: Member,
    pub service: Arc<Service>,
    pub drain: Duration,
    /// True if a request without a key goes to the service.
    pub takes_keyless: bool,
    pub is_exclusive: bool,
}

impl Local {
    /// Returns the right to send one request, if the service is ready and this peer serves the key.
    pub(super) fn admit(self: &Arc<Self>, namespace: &str, key: Option<&[u8]>) -> Option<Running> {
        let hold = match key {
            Some(key) => Some(self.member.hold_in(namespace, key)?),
            None => None,
        };
        Some(Running::new(Arc::clone(self), hold, self.service.admit()?))
    }
}

/// Sends a request in a task of its own, which goes on if the client leaves: the service is still working on it.
pub(super) async fn send(mut running: Running, call: &mut Call) -> Outcome {
    let (mut head, body) = call.attempt()?;
    if let Some(claim) = running.claim() {
        headers::set(&mut head.headers, headers::SHARD, claim.shard.shard);
        headers::set(&mut head.headers, headers::TOKEN, claim.token);
    }
    let (upload, is_grpc, upgrade) = (call.upload.clone(), call.is_grpc, call.upgrade.clone());
    let (respond, outcome) = oneshot::channel();
    tokio::spawn(async move {
        let service = Arc::clone(&running.local.service);
        let grace = || (is_grpc && upload.is_open()).then_some(STREAM_GRACE);
        let sent = tokio::select! {
            biased;
            sent = service.client.send(&service.address, head, body) => sent.map_err(Failure::from),
            () = running.until_cut(grace) => Err(Failure::Broken("the key's shard stopped during the request".to_owned())),
        };
        let mut response = match sent {
            Ok(response) => response,
            Err(failure) => return drop(respond.send(Err(failure))),
        };
        running.record_load();
        if let Some(client) = upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            let server = hyper::upgrade::on(&mut response);
            respond.send(Ok(reply::pass(response, None))).ok();
            return websocket::tunnel(client, server, running.until_cut(|| Some(Duration::ZERO))).await;
        }
        let is_stream = response.body().size_hint().exact().is_none();
        let (mut cut, is_cut) = oneshot::channel();
        respond.send(Ok(reply::pass(response, Some(is_cut)))).ok();
        // A client that stalls in a download must not keep the shard.
        let grace = Some(if is_stream { STREAM_GRACE } else { running.local.drain });
        tokio::select! {
            biased;
            () = cut.closed() => {}
            () = running.until_cut(|| grace) => drop(cut.send(())),
        }
    });
    outcome
        .await
        .unwrap_or_else(|_| Err(Failure::Broken("the agent is stopping".to_owned())))
}
