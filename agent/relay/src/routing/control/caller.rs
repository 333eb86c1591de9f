//! The operator's side: takes a permit to its agent. No agent ever gets the operator's own credential.

use std::{error::Error, fmt, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Response, StatusCode, Version, header::CONTENT_LENGTH};
use prost::Message as _;
use proto::v1::{KeyAgent, KeyList};
use tokio::time::timeout;

use crate::{
    http::{client::Client, headers, tls::TlsOptions},
    routing::hop,
};

/// Enough for the most keys that an agent may run.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
const REASON_CHARS_MAX: usize = 2_000;

/// Sends control requests to agents.
pub struct Caller(Arc<Client>);

/// The result of a restart or a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// The process has exited. After a restart, the next one is healthy.
    CarriedOut,
    /// There was nothing to stop.
    NoProcess,
}

/// The reason why a control request has failed.
#[derive(Debug)]
pub enum CallError {
    /// No agent has responded at the endpoint.
    Unreachable(String),
    /// The agent has not responded within this time.
    TimedOut(Duration),
    /// The peer knows no control requests.
    Unsupported,
    /// The agent has not accepted the request.
    Refused(String),
    /// The agent has tried, and the key has no healthy process.
    Failed(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) | Self::Refused(why) | Self::Failed(why) => f.write_str(why),
            Self::TimedOut(limit) => write!(f, "it has not responded within {limit:?}"),
            Self::Unsupported => f.write_str("it is no agent with --per-key, or one of release 0.5.0"),
        }
    }
}

impl Error for CallError {}

impl Caller {
    /// Uses TLS if the options name an authority.
    pub fn new(tls: &TlsOptions) -> api_client::Result<Self> {
        Ok(Self(Arc::new(Client::for_operator(tls)?)))
    }

    /// Returns the keys of one agent.
    pub async fn list(&self, agent: &KeyAgent, limit: Duration) -> Result<KeyList, CallError> {
        let response = self.send(agent, None, limit).await?;
        if response.status() != StatusCode::OK {
            return Err(CallError::Refused(reason(&response)));
        }
        KeyList::decode(response.into_body())
            .map_err(|error| CallError::Unreachable(format!("its list cannot be read: {error}")))
    }

    /// Delivers the permit for a restart or a stop, and waits for the result. Without `key`, the agent looks its hash up.
    pub async fn order(&self, agent: &KeyAgent, key: Option<&[u8]>, limit: Duration) -> Result<Done, CallError> {
        // A key may be a secret, and another program may have taken a dead owner's address.
        if let Some(why) = hop::probe_once(&self.0, &agent.endpoint).await {
            return Err(CallError::Unreachable(why));
        }

        let response = self.send(agent, key, limit).await?;
        match response.status() {
            StatusCode::OK => Ok(Done::CarriedOut),
            StatusCode::NOT_FOUND => Ok(Done::NoProcess),
            StatusCode::CONFLICT => Err(CallError::Failed(reason(&response))),
            _ => Err(CallError::Refused(reason(&response))),
        }
    }

    /// Returns a whole response of an agent that has read the permit.
    async fn send(&self, agent: &KeyAgent, key: Option<&[u8]>, limit: Duration) -> Result<Response<Bytes>, CallError> {
        let mut request = hop::probe_request(Version::HTTP_11);
        headers::set(request.headers_mut(), headers::PERMIT, &agent.permit);
        if let Some(key) = key {
            headers::set(request.headers_mut(), headers::KEY, URL_SAFE_NO_PAD.encode(key));
        }

        let endpoint = &agent.endpoint;
        let response = timeout(limit, self.0.fetch(endpoint, request, RESPONSE_BYTES_MAX)).await;
        let response = response.map_err(|_| CallError::TimedOut(limit))?;
        let response = response.map_err(|error| CallError::Unreachable(error.why()))?;

        let (status, fields) = (response.status(), response.headers());
        if fields.contains_key(headers::REFUSED) {
            return Err(CallError::Unsupported);
        }
        if !fields.contains_key(headers::PERMIT) {
            let why = format!("a program that is no agent responds at {endpoint}, with {status}");
            return Err(CallError::Unreachable(why));
        }
        // A body that broke off arrives as an empty one, which would pass for a list without keys.
        let length = response.body().len().to_string();
        if fields.get(CONTENT_LENGTH).is_some_and(|expected| *expected != length) {
            return Err(CallError::Unreachable(format!("the response of {endpoint} broke off")));
        }
        Ok(response)
    }
}

fn reason(response: &Response<Bytes>) -> String {
    let text = String::from_utf8_lossy(response.body());
    format!("{:.REASON_CHARS_MAX$}", text.trim_end())
}
