//! The listener of `--admin`: probes, metrics, awake and hot keys, and the lookup for gateways.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use http::{
    HeaderValue, Request, Response, StatusCode, Uri,
    header::{CONTENT_TYPE, HOST},
};
use hyper::body::Incoming;

use crate::{
    http::{
        headers,
        reply::{Body, text},
    },
    key::Message,
    report::Reporter,
    routing::Relay,
};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A relay whose shard map has stopped would send requests to former owners, so it is not ready.
pub(crate) fn readiness(is_serving: bool, relay: Option<&Relay>) -> Response<Body> {
    if !is_serving {
        return text(StatusCode::SERVICE_UNAVAILABLE, "starting or stopping");
    }
    match relay.and_then(Relay::stuck_map) {
        Some(why) => text(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("the shard map is out of date: {why}"),
        ),
        None => text(StatusCode::OK, "ready"),
    }
}

pub(crate) struct Admin {
    pub reporter: Arc<Reporter>,
    pub is_ready: AtomicBool,
    /// Empty during the start, and under `--per-shard`.
    pub relay: OnceLock<Arc<Relay>>,
}

impl Admin {
    pub fn new(reporter: Arc<Reporter>) -> Arc<Self> {
        Arc::new(Self {
            reporter,
            is_ready: AtomicBool::new(false),
            relay: OnceLock::new(),
        })
    }

    pub fn set_ready(&self, is_ready: bool) {
        self.is_ready.store(is_ready, Ordering::Relaxed);
    }

    pub fn respond(&self, request: &Request<Incoming>) -> Response<Body> {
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
            "/keys" => match self.relay.get().and_then(|relay| relay.keys.as_ref()) {
                Some(keys) => text(StatusCode::OK, keys.describe().trim_end()),
                None => text(
                    StatusCode::NOT_FOUND,
                    "only an agent with --per-key has awake keys, once it has joined",
                ),
            },
            "/hot-keys" => match self.reporter.hot_keys() {
                Some(table) => text(StatusCode::OK, &table),
                None => text(StatusCode::FORBIDDEN, "keys are shown only with --hot-keys"),
            },
            path if path == "/locate" || path.starts_with("/locate/") => self.locate(request),
            _ => text(
                StatusCode::NOT_FOUND,
                "the paths are /readyz, /livez, /metrics, /keys, /hot-keys and /locate",
            ),
        }
    }

    /// Returns the owner for a gateway's original request. Its target is in a header, or follows `/locate`.
    /// Its host is in `X-Forwarded-Host`, if the gateway has replaced `Host`.
    fn locate(&self, request: &Request<Incoming>) -> Response<Body> {
        let Some(relay) = self.relay.get() else {
            return text(StatusCode::SERVICE_UNAVAILABLE, "no shard map is loaded");
        };
        let header = |names: [&str; 2]| {
            let mut values = names.into_iter().filter_map(|name| request.headers().get(name));
            values.find_map(|value| value.to_str().ok())
        };
        let own = request.uri().path_and_query().map(|target| target.as_str());
        let target = header(["x-original-uri", "x-forwarded-uri"])
            .or(own.and_then(|own| own.strip_prefix("/locate")))
            .unwrap_or_default();
        let target = format!("/{}", target.strip_prefix('/').unwrap_or(target));
        let Ok(target) = target.parse::<Uri>() else {
            return text(StatusCode::BAD_REQUEST, "the original request's target is invalid");
        };
        let method = header(["x-original-method", "x-forwarded-method"]).and_then(|method| method.parse().ok());
        let rules = relay.rules();
        let is_read = method.is_some_and(|method| rules.names_read(&method, target.path(), request.headers()));
        let mut headers = request.headers().clone();
        if let Some(host) = headers.remove("x-forwarded-host") {
            headers.insert(HOST, host);
        }
        let message = Message {
            target: &target,
            headers: &headers,
            body: None,
        };
        let route = match rules.key_of(message) {
            Ok(Some(key)) => relay.locate(&key, is_read),
            Ok(None) => return text(StatusCode::BAD_REQUEST, &rules.describe_missing_key()),
            Err(why) => return text(StatusCode::BAD_REQUEST, &why),
        };
        match route {
            Ok(route) => {
                let owner = route.endpoints().first().map_or("", String::as_str);
                let mut response = text(StatusCode::OK, owner);
                headers::set(response.headers_mut(), headers::OWNER, owner);
                headers::set(response.headers_mut(), headers::PEER, route.peer());
                headers::set(response.headers_mut(), headers::SHARD, route.shard());
                if let Some(range) = route.range() {
                    headers::set(response.headers_mut(), headers::RANGE, range);
                }
                response
            }
            Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, error.detail()),
        }
    }
}
