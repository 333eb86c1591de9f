//! Passes a request to a process of the agent.

use std::sync::Arc;

use http::StatusCode;

use super::{
    Call, Failure, Outcome, Serve,
    exchange::{Detachable, Exchange},
    running::Running,
};
use crate::{
    http::{client::SendError, reply},
    process::upstream::Upstreams,
    report::Cause,
};

/// A proxy has no process.
impl Serve for Option<Arc<dyn Upstreams + '_>> {
    async fn serve(&mut self, mut running: Running, call: &mut Call) -> Outcome {
        let key = running.claim.as_ref().zip(running.work.hash());
        let upstream = match &running.visit {
            Some(visit) => Some(visit.upstream()),
            None => self.as_ref().and_then(|upstreams| upstreams.for_key(key)),
        };
        let upstream =
            upstream.ok_or_else(|| Failure::Refused(Cause::ServiceDown.with("the key's process is not running")));
        let attempt = upstream.and_then(|upstream| Ok((upstream, call.attempt()?)));
        let (upstream, (mut head, body)) = attempt.inspect_err(|_| running.work.is_ended = true)?;
        running.announce(&mut head.headers);
        upstream.progress.note_request();
        let exchange = Exchange::new(running, call, Some(Arc::clone(&upstream.progress)));
        let upgrade = call.upgrade();
        let send = async move { upstream.requests.send(&upstream.address, head, body).await };
        Detachable::new(exchange, send, move |mut exchange, sent| {
            let mut response = sent.map_err(|error| {
                match error {
                    SendError::NotSent(_) => exchange.withdraw(),
                    SendError::Broken(_) | SendError::Reset(_) => exchange.fail(false),
                }
                Failure::of(error, Cause::ServiceDown)
            })?;
            let Some(client) = upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) else {
                return Ok(exchange.pass(response));
            };
            exchange.tunnel(client, hyper::upgrade::on(&mut response));
            Ok(reply::pass(response))
        })
        .wait(call)
        .await?
    }
}
