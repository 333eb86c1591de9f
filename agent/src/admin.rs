//! The listener of `--admin`: probes, metrics, awake and hot keys, and the lookup for gateways.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use agent_relay::{Body, Relay, Reporter, readiness, text};
use agent_supervisor::PerKey;
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use hyper::body::Incoming;

use crate::keys;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) struct Admin {
    pub reporter: Arc<Reporter>,
    pub is_ready: AtomicBool,
    /// Empty during the start, and under `--per-shard`.
    pub relay: OnceLock<Arc<Relay>>,
    /// Present under `--per-key`.
    pub keys: OnceLock<Arc<PerKey>>,
}

impl Admin {
    pub fn new(reporter: Arc<Reporter>) -> Arc<Self> {
        Arc::new(Self {
            reporter,
            is_ready: AtomicBool::new(false),
            relay: OnceLock::new(),
            keys: OnceLock::new(),
        })
    }

    pub fn set_ready(&self, is_ready: bool) {
        self.is_ready.store(is_ready, Ordering::Relaxed);
    }

    pub async fn respond(&self, request: &Request<Incoming>) -> Response<Body> {
        match request.uri().path() {
            "/livez" => text(StatusCode::OK, "alive"),
            "/readyz" => readiness(self.is_ready.load(Ordering::Relaxed), self.relay.get().map(Arc::as_ref)),
            "/metrics" => {
                let mut response = text(StatusCode::OK, self.reporter.encode_metrics().trim_end());
                response
                    .headers_mut()
                    .insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
                response
            }
            "/keys" => match self.keys.get() {
                Some(processes) => text(StatusCode::OK, &keys::table(processes).await),
                None => text(
                    StatusCode::NOT_FOUND,
                    "only an agent with --per-key has awake keys, once it has joined",
                ),
            },
            "/hot-keys" => match self.reporter.hot_keys() {
                Some(table) => text(StatusCode::OK, &table),
                None => text(StatusCode::FORBIDDEN, "keys are shown only with --hot-keys"),
            },
            path if path == "/locate" || path.starts_with("/locate/") => match self.relay.get() {
                Some(relay) => relay.locate(request),
                None => text(StatusCode::SERVICE_UNAVAILABLE, "no shard map is loaded"),
            },
            _ => text(
                StatusCode::NOT_FOUND,
                "the paths are /readyz, /livez, /metrics, /keys, /hot-keys and /locate",
            ),
        }
    }
}
