//! The listener of `--admin`: probes, metrics, hot keys, and the lookup for gateways.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use http::{HeaderValue, Request, Response, StatusCode, Uri, header::CONTENT_TYPE};
use hyper::body::Incoming;

use crate::{
    http::{
        headers,
        reply::{Body, text},
    },
    report::Reporter,
    routing::Relay,
};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) fn readiness(is_ready: bool) -> Response<Body> {
    match is_ready {
        true => text(StatusCode::OK, "ready"),
        false => text(StatusCode::SERVICE_UNAVAILABLE, "starting or stopping"),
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
            "/readyz" => readiness(self.is_ready.load(Ordering::Relaxed)),
            "/metrics" => {
                let mut response = text(StatusCode::OK, self.reporter.encode_metrics().trim_end());
                response
                    .headers_mut()
                    .insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
                response
            }
            "/hot-keys" => match self.reporter.hot_keys() {
                Some(table) => text(StatusCode::OK, &table),
                None => text(StatusCode::FORBIDDEN, "keys are shown only with --hot-keys"),
            },
            path if path == "/locate" || path.starts_with("/locate/") => self.locate(request),
            _ => text(
                StatusCode::NOT_FOUND,
                "the paths are /readyz, /livez, /metrics, /hot-keys and /locate",
            ),
        }
    }

    /// Returns the owner for a gateway's original request. Its target is in a header, or follows `/locate`.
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
        let route = match relay.key_of(&target, request.headers()) {
            Ok(Some(key)) => relay.locate(&key, method.as_ref(), target.path(), request.headers()),
            Ok(None) => return text(StatusCode::BAD_REQUEST, &relay.missing_key()),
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
