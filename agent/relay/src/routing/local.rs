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
    report::Cause,
};

/// Sends each request to the process that [`Backends`](crate::Backends) has found for it.
pub(super) struct Processes;

impl Serve for Processes {
    async fn serve(&mut self, mut running: Running, call: &mut Call) -> Outcome {
        let upstream = running.visit.as_ref().map(|visit| Arc::clone(&visit.upstream));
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
