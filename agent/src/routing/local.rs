//! Passes a request to the agent's service, under a claim that is held until the service has finished it.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use tokio::sync::oneshot;

use super::{Call, Failure, Outcome, Serve, running::Running};
use crate::{
    http::{reply, websocket},
    process::service::Service,
};

/// A proxy has no service.
impl Serve for Option<Arc<Service>> {
    /// Sends a request in a task of its own, which goes on if the client leaves: the service is still working on it.
    async fn serve(&mut self, mut running: Running, call: &mut Call) -> Outcome {
        let admitted = self
            .as_ref()
            .and_then(|service| Some((service.admit()?, Arc::clone(service))));
        let (permit, service) =
            admitted.ok_or_else(|| Failure::Refused("the service is starting, or overloaded".to_owned()))?;
        let (mut head, body) = call.attempt()?;
        running.announce(&mut head.headers);
        running.service = Some(Arc::clone(&service));
        let (grace, upgrade) = (call.grace(), call.upgrade());
        let (respond, outcome) = oneshot::channel();
        tokio::spawn(async move {
            let _permit = permit;
            let sent = running.wait_for(service.requests.send(&service.address, head, body), grace);
            let mut response = match sent.await.and_then(|sent| Ok(sent?)) {
                Ok(response) => response,
                Err(failure) => return drop(respond.send(Err(failure))),
            };
            if let Some(client) = upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
                let server = hyper::upgrade::on(&mut response);
                respond.send(Ok(reply::pass(response, None))).ok();
                let cut = running.until_cut(|| Some(Duration::ZERO));
                // Boxed, so that every other request needs less memory.
                return Box::pin(websocket::tunnel(client, server, cut)).await;
            }
            let (response, rest) = running.pass(response);
            respond.send(Ok(response)).ok();
            rest.await;
        });
        outcome
            .await
            .unwrap_or_else(|_| Err(Failure::Broken("the agent is stopping".to_owned())))
    }
}
