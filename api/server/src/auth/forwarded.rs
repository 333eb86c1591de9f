//! The header in which a forwarding node identifies the original caller to the leader.
//!
//! It is accepted only from a current member of this cluster, or from a node of another enrolled cluster. From any
//! other sender the header is dropped, and the sender's own credential applies.

use std::{net::SocketAddr, sync::Arc};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::HeaderValue;
use proto::methods::Scope;
use serde::{Deserialize, Serialize};
use statemachine::PeerId;

use super::{Principal, Proof};
use crate::wire::critical;

/// The header.
pub(crate) const HEADER: &str = "mesh-forwarded";

/// Maximum length of the header's value, in bytes.
const VALUE_BYTES_MAX: usize = 4096;

/// The original caller, as identified by the node that received the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Forwarded {
    pub(crate) principal: Arc<Principal>,
    /// `h3`, `h2` or `h1`.
    pub(crate) transport: &'static str,
    pub(crate) address: SocketAddr,
}

/// Content of the header. Fields may be added but never removed, because follower and leader may run different
/// releases: see [`critical::read`].
#[derive(Serialize, Deserialize)]
struct HeaderFields<'a> {
    subject: std::borrow::Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scope: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<std::borrow::Cow<'a, str>>,
    proof: std::borrow::Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<std::borrow::Cow<'a, str>>,
    transport: std::borrow::Cow<'a, str>,
    address: SocketAddr,
}

impl Forwarded {
    /// Encodes the header's value. Base64 is always a valid value, so `None` does not occur in practice.
    pub(crate) fn encode(&self) -> Option<HeaderValue> {
        let fields = HeaderFields {
            subject: self.principal.subject.as_str().into(),
            scope: self.principal.scope.map(|scope| scope.as_str().into()),
            peer: self.principal.peer.as_ref().map(|peer| peer.as_str().into()),
            proof: self.principal.proof.as_str().into(),
            expires_s: self.principal.expires_s,
            session: self.principal.session.as_deref().map(Into::into),
            transport: self.transport.into(),
            address: self.address,
        };
        let json = serde_json::to_vec(&fields).ok()?;
        HeaderValue::try_from(BASE64_URL_SAFE_NO_PAD.encode(json)).ok()
    }

    /// Decodes the header's value. Returns `None` if it is malformed or has a critical field that this release does not
    /// know.
    pub(crate) fn decode(value: &HeaderValue) -> Option<Self> {
        if value.len() > VALUE_BYTES_MAX {
            return None;
        }
        let json = BASE64_URL_SAFE_NO_PAD.decode(value.as_bytes()).ok()?;
        let fields: HeaderFields<'_> = critical::read(&json).ok()?;
        let scope = match &fields.scope {
            Some(name) => Some(Scope::parse(name)?),
            None => None,
        };
        let peer = match &fields.peer {
            Some(id) => Some(PeerId::new(id).ok()?),
            None => None,
        };
        Some(Self {
            principal: Arc::new(Principal {
                scope,
                peer,
                expires_s: fields.expires_s,
                session: fields.session.map(std::borrow::Cow::into_owned),
                // The receiver reads the rest from the forwarded credential.
                ..Principal::new(fields.subject.into_owned(), Proof::parse(&fields.proof)?)
            }),
            transport: crate::wire::transport::label(&fields.transport)?,
            address: fields.address,
        })
    }
}
