//! Passes a request to the agent's service, under a claim that is held until the service has finished it.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::future::BoxFuture;
use http::StatusCode;

use super::{Call, Failure, Outcome, Serve, running::Running};
use crate::{
    http::{reply, websocket},
    process::service::Service,
};

/// A proxy has no service.
impl Serve for Option<Arc<Service>> {
    async fn serve(&mut self, mut running: Running, call: &mut Call) -> Outcome {
        let admitted = self
            .as_ref()
            .and_then(|service| Some((service.admit()?, Arc::clone(service))));
        let (permit, service) =
            admitted.ok_or_else(|| Failure::Refused("the service is starting, or overloaded".to_owned()))?;
        let (mut head, body) = call.attempt()?;
        running.announce(&mut head.headers);
        running.service = Some((Arc::clone(&service), permit));
        let (grace, upgrade) = (call.grace(), call.upgrade());
        let exchange = async move {
            let sent = pin!(service.requests.send(&service.address, head, body));
            let mut response = running.wait_for(sent, grace).await??;
            let Some(client) = upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) else {
                return Ok(running.pass(response));
            };
            let server = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                websocket::tunnel(client, server, running.until_cut(|| Some(Duration::ZERO))).await;
            });
            Ok(reply::pass(response))
        };
        Exchange(Some(Box::pin(exchange))).await
    }
}

/// A request to the service. If its client leaves, it goes on in a task: the service is still working on it.
struct Exchange(Option<BoxFuture<'static, Outcome>>);

impl Future for Exchange {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        let Some(exchange) = &mut self.0 else {
            return Poll::Pending;
        };
        let outcome = ready!(exchange.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(outcome)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(exchange) = self.0.take() {
            tokio::spawn(exchange);
        }
    }
}
