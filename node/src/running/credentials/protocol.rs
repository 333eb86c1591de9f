//! The messages of the call on [`CREDENTIALS_PATH`], and its client.
//!
//! Hosts of different releases exchange them as JSON, so a new field needs a default.

use std::collections::BTreeMap;
use std::time::Duration;

use api_server::ports::{CREDENTIALS_PATH, Inventory};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raft::env::BoxStream;
use serde::{Deserialize, Serialize};
use statemachine::cluster::KnownKey;
use tokio_util::task::AbortOnDropHandle;

/// Time limit for connecting to a host and making one call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a report. A full list of callers' credentials takes less than 3 MiB.
const REPORT_BYTES_MAX: usize = 4 << 20;
/// Maximum length of an error message from the remote side.
const REASON_CHARS_MAX: usize = 500;

/// A request. The response to each is a [`Report`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Changes nothing.
    Report,
    /// Installs a renewal of the host's certificate, a PEM chain.
    Install { certificate: String },
    /// Has a node record that the witness was renewed. The witness has no trail of its own.
    RecordWitness { expires_s: u64 },
}

/// A host's credentials, and the other hosts that it knows. The witness knows none.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub inventory: Inventory,
    /// The members of its cluster, by their ids.
    pub members: BTreeMap<u64, Member>,
    /// The nodes that its cluster has removed.
    pub removed: Vec<u64>,
    /// Addresses of each other cluster. One node may have several.
    pub clusters: BTreeMap<String, Vec<String>>,
    pub witness: Option<String>,
}

/// A member of the reporting node's cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct Member {
    /// Its API address, `host:port`.
    pub address: String,
    /// Its current key, if the cluster has recorded one.
    pub key: Option<KnownKey>,
}

impl Request {
    pub fn decode(body: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(body).map_err(|_| "the request is malformed, or is one of a later release".to_owned())
    }
}

impl Report {
    pub fn encode(&self) -> Result<Bytes, String> {
        serde_json::to_vec(self)
            .map(Bytes::from)
            .map_err(|error| error.to_string())
    }

    /// Returns the addresses of the other clusters and of the witness.
    pub fn remote_addresses(&self) -> impl Iterator<Item = &String> {
        self.clusters.values().flatten().chain(&self.witness)
    }

    /// Returns the addresses of the members.
    pub fn member_addresses(&self) -> impl Iterator<Item = &String> {
        self.members.values().map(|member| &member.address)
    }
}

/// Makes one call on a new connection.
pub async fn call(stream: BoxStream, request: &Request) -> Result<Report, String> {
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| describe(&error))?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));

    let body = serde_json::to_vec(request).map_err(|error| error.to_string())?;
    let request = http::Request::post(format!("https://meshkit{CREDENTIALS_PATH}")).body(Full::new(Bytes::from(body)));
    let response = sender.send_request(request.map_err(|error| error.to_string())?).await;
    let (head, body) = response.map_err(|error| describe(&error))?.into_parts();
    let body = Limited::new(body, REPORT_BYTES_MAX).collect().await;
    let body = body.map_err(|error| describe(&*error))?.to_bytes();

    match head.status {
        StatusCode::OK => serde_json::from_slice(&body).map_err(|error| format!("its report is malformed: {error}")),
        status => Err(reason_in(&body).unwrap_or_else(|| format!("it responds with HTTP {status}"))),
    }
}

/// Returns the detail of a problem document.
fn reason_in(body: &[u8]) -> Option<String> {
    let problem: serde_json::Value = serde_json::from_slice(body).ok()?;
    let detail = problem["detail"].as_str()?.chars();
    Some(detail.filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect())
}

fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let cause = causes.last().unwrap_or(error).to_string();
    // Under TLS 1.3 a client learns only after its handshake that its certificate was refused.
    match cause.split_once("received fatal alert: ") {
        Some((_, alert)) => {
            format!("it refuses certificates of this CA ({alert}): check its `tls.ca_file` and its clock")
        }
        None => cause,
    }
}
