//! A peer that a test drives through the API.

use harness::{
    Mesh, SOON,
    api::{
        metrics::has_metric,
        nodes::{admin, leader},
        wire::Reply,
    },
    wait_until,
};
use serde_json::{Value, json};

/// A joined peer, named after its service, that reports what a test tells it to.
pub(crate) struct Reporter<'a> {
    mesh: &'a Mesh,
    service: &'a str,
    secret: String,
}

impl<'a> Reporter<'a> {
    pub(crate) fn join(mesh: &'a Mesh, service: &'a str) -> Self {
        let request = json!({
            "service": service, "id": service, "endpoints": [format!("{service}:80")],
        });
        let secret = admin(mesh).call("JoinPeer", request).ok().str("secret").to_owned();
        let peer = Self { mesh, service, secret };
        peer.report_until(0, 0);
        peer
    }

    pub(crate) fn call(&self, rpc: &str, mut request: Value) -> Reply {
        request["id"] = json!(self.service);
        admin(self.mesh).bearer(&self.secret).call(rpc, request)
    }

    /// Reports a total of `ended` requests until the leader's counter shows `counted`.
    #[track_caller]
    pub(crate) fn report_until(&self, ended: u64, counted: u64) {
        let line = format!(
            "meshkit_service_requests_total{{service=\"{}\"}} {counted}",
            self.service
        );
        let is_counted = || {
            let reply = self.call(
                "Heartbeat",
                json!({ "requests": { "ended": ended, "latencyP99Us": 2_500 }, "telemetry": { "awake_keys": 0 } }),
            );
            reply.is_ok() && reply.str("health") == "ALIVE" && has_metric(self.mesh, leader(self.mesh), &line)
        };
        wait_until(SOON, &line, is_counted).unwrap();
    }
}
