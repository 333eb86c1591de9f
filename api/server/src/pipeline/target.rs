//! Maps the path of a request to an RPC or a built-in endpoint.

use http::request::Parts as Head;
use proto::{
    codes::Code,
    methods::{self, Method},
};

use super::{
    Pipeline,
    access_log::{ApiKind, Exchange},
    builtin::{Builtin, SystemPage},
};
use crate::{
    Error,
    rest::{self, router::RouteMatch},
    services::grpc::{self, ServiceId},
};

/// The endpoint that a request addresses.
pub(super) enum RequestTarget {
    /// An RPC of the contract.
    Rpc(&'static Method, RpcForm),
    Builtin(Builtin),
}

/// The form in which an RPC arrives.
pub(super) enum RpcForm {
    Grpc(ServiceId),
    HeartbeatStream,
    /// REST, with the variables of the path.
    Rest(Vec<(&'static str, String)>),
}

impl Pipeline {
    /// Returns the target of a request and records it for the access log.
    pub(super) fn resolve(&self, exchange: &mut Exchange, head: &Head) -> Result<RequestTarget, Error> {
        let path = head.uri.path();
        if exchange.api == ApiKind::Grpc {
            let service = ServiceId::of(path).ok_or_else(grpc::unimplemented)?;
            if let ServiceId::Health | ServiceId::Reflection | ServiceId::AlphaReflection = service {
                exchange.fallback_action = if service == ServiceId::Health {
                    "health"
                } else {
                    "reflection"
                };
                return Ok(RequestTarget::Builtin(Builtin::Grpc(service)));
            }
            let (path, form) = match path {
                methods::HEARTBEAT_STREAM_PATH => (methods::HEARTBEAT_PATH, RpcForm::HeartbeatStream),
                _ => (path, RpcForm::Grpc(service)),
            };
            let method = methods::by_path(path).ok_or_else(grpc::unimplemented)?;
            exchange.method = Some(method);
            return Ok(RequestTarget::Rpc(method, form));
        }
        if let Some(page) = SystemPage::of(head) {
            exchange.fallback_action = page.as_str();
            if head.method != http::Method::GET && head.method != http::Method::HEAD {
                return Err(rest::method_not_allowed(&["GET", "HEAD"]));
            }
            return Ok(RequestTarget::Builtin(Builtin::Page(page)));
        }
        match self.router.route(&head.method, path) {
            RouteMatch::Method(method, variables) => {
                exchange.method = Some(method);
                let variables = variables
                    .into_iter()
                    .map(|(name, value)| (name, value.into_owned()))
                    .collect();
                Ok(RequestTarget::Rpc(method, RpcForm::Rest(variables)))
            }
            RouteMatch::OtherVerb(allowed) => Err(rest::method_not_allowed(&allowed)),
            RouteMatch::Nothing => {
                Err(Error::new(Code::NotFound, "there is no such path").hint("`/openapi.json` lists all paths"))
            }
        }
    }
}
