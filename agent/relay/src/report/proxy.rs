//! Tells the mesh of the requests that fail at a proxy, which sends no heartbeats.

use std::{mem, sync::Arc, time::Duration};

use api_client::{CallOptions, Client, methods::ReportRequests};
use proto::v1::{ReportRequestsRequest, RequestCounts};
use tokio::time::sleep;

use super::Reporter;

const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A later report would no longer describe the present.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Reporter {
    /// Reports the new counts once a second, if there are any. `keys` returns the proxy's present key rules.
    pub async fn report_as_proxy(self: Arc<Self>, client: Client, keys: impl Fn() -> Vec<String>) {
        loop {
            sleep(REPORT_EVERY).await;
            let counts = mem::take(&mut *self.unreported.lock());
            if counts == RequestCounts::default() {
                continue;
            }

            let request = ReportRequestsRequest {
                id: self.namespace.clone(),
                requests: Some(counts),
                keys: keys(),
            };
            // A report that fails may have arrived, so a second attempt could count its requests twice.
            let options = CallOptions {
                once: true,
                timeout: Some(TIMEOUT),
                ..CallOptions::default()
            };
            match client.call::<ReportRequests>(request, options).await {
                Ok(_) => {}
                // The mesh commits each such refusal to its audit trail.
                Err(error) if error.code() == "scope_missing" => {
                    let advice = "restart the proxy with the service's token";
                    return tracing::warn!(%error, advice, "cannot report failed requests to the mesh");
                }
                // The mesh is away.
                Err(error) => tracing::debug!(%error, "cannot report failed requests to the mesh"),
            }
        }
    }
}
