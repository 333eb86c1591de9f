//! The responses to a gateway's questions: whether this relay is ready, and who owns a request's key.

use http::{Request, Response, StatusCode, Uri, header::HOST};
use hyper::body::Incoming;

use super::Relay;
use crate::{
    http::{
        headers,
        reply::{Body, text},
    },
    key::Message,
};

/// A relay whose shard map has stopped would send requests to former owners, so it is not ready.
pub fn readiness(is_serving: bool, relay: Option<&Relay>) -> Response<Body> {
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

impl Relay {
    /// Returns the owner for a gateway's original request. Its target is in a header, or follows `/locate`.
    /// Its host is in `X-Forwarded-Host`, if the gateway has replaced `Host`.
    pub fn locate(&self, request: &Request<Incoming>) -> Response<Body> {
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
        let rules = self.rules();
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
            Ok(Some(key)) => self.owner_or_reader(&key, is_read),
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
