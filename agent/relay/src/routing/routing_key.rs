//! Chooses the key by which a request is routed, also if it has none.

use http::request::Parts;

use super::{Call, Failure, NoKey, Preflight, Relay, RequestRules, mint::mint};
use crate::{
    http::headers,
    key::{self, Message},
};

pub(super) enum RoutingKey {
    Found(Vec<u8>),
    Minted(String),
    /// Any peer's service takes the request.
    Any,
}

impl RoutingKey {
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Found(key) => Some(key),
            Self::Minted(key) => Some(key.as_bytes()),
            Self::Any => None,
        }
    }
}

impl Relay {
    pub(super) async fn routing_key(&self, rules: &RequestRules, call: &mut Call) -> Result<RoutingKey, Failure> {
        let mut body = None;
        if key::needs_body(&rules.keys, message_of(&call.head, None)) {
            let late =
                || Failure::Invalid("the body, which has the key, broke off or did not arrive in time".to_owned());
            body = Some(Box::pin(call.upload.peek()).await.ok_or_else(late)?);
        }

        match rules.key_of(message_of(&call.head, body.as_deref())) {
            Ok(Some(key)) => Ok(RoutingKey::Found(key)),
            Ok(None) => self.replace_missing_key(rules, call),
            Err(why) => Err(Failure::Invalid(why)),
        }
    }

    fn replace_missing_key(&self, rules: &RequestRules, call: &mut Call) -> Result<RoutingKey, Failure> {
        let preflight = headers::is_preflight(&call.head).then_some(self.settings.preflight);
        match (self.settings.no_key, preflight) {
            (NoKey::Local, _) | (_, Some(Preflight::Local)) => Ok(RoutingKey::Any),
            (_, Some(Preflight::ByPath)) => Ok(RoutingKey::Found(call.head.uri.path().into())),
            (NoKey::Refuse, None) | (_, Some(Preflight::Refused)) => {
                Err(Failure::Invalid(rules.describe_missing_key()))
            }
            (NoKey::Mint, None) => {
                let key = mint(self.owner.as_deref())?;
                headers::set(&mut call.head.headers, headers::NEW_KEY, &key);
                // A reader could not store what the service makes for a new key.
                call.is_read = false;
                Ok(RoutingKey::Minted(key))
            }
        }
    }
}

fn message_of<'a>(head: &'a Parts, body: Option<&'a [u8]>) -> Message<'a> {
    Message {
        target: &head.uri,
        headers: &head.headers,
        body,
    }
}
