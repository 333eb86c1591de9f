//! A client for rare, small HTTPS requests. Each request has its own connection.

use std::{sync::Arc, time::Duration};

use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use rustls::{ClientConfig, RootCertStore};

/// The time limit of a request, from the DNS lookup to the end of the body.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// Maximum size of a response body. A Kubernetes Secret has up to 1 MiB, before base64.
const BODY_BYTES_MAX: usize = 2 << 20;

/// A failed request. It never holds a query, a header or a body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot call {url}: {why}")]
pub struct Error {
    /// The URL, without its query.
    pub url: String,
    /// The reason.
    pub why: String,
}

impl Error {
    pub(crate) fn new(url: impl ToString, why: impl ToString) -> Self {
        let url = url.to_string();
        Self {
            url: url.split('?').next().unwrap_or_default().to_owned(),
            why: why.to_string(),
        }
    }
}

/// An HTTPS client.
#[derive(Clone)]
pub struct Client(reqwest::Client);

impl Client {
    /// Creates a client that trusts only the CAs in the PEM text `authorities`, or else those of the system.
    /// It follows `HTTPS_PROXY` and `NO_PROXY`.
    ///
    /// # Errors
    /// There is no usable CA.
    pub fn new(authorities: Option<&[u8]>) -> Result<Self, String> {
        Self::build(reqwest::Client::builder(), authorities)
    }

    /// Creates a client that uses no proxy, for nodes and the Kubernetes API.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn direct(authorities: Option<&[u8]>) -> Result<Self, String> {
        Self::build(reqwest::Client::builder().no_proxy(), authorities)
    }

    fn build(builder: reqwest::ClientBuilder, authorities: Option<&[u8]>) -> Result<Self, String> {
        let certificates = match authorities {
            Some(pem) => api_input::pem::certificates(pem).map_err(|problem| problem.to_string())?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        if roots.is_empty() {
            return Err("found no CA certificate: install the system's `ca-certificates`, or name a CA file".into());
        }
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let builder = builder
            .tls_backend_preconfigured(config)
            .redirect(reqwest::redirect::Policy::none())
            .pool_max_idle_per_host(0)
            .user_agent(concat!("meshkit/", env!("CARGO_PKG_VERSION")));
        builder.build().map(Self).map_err(describe)
    }

    /// Sends a request with an absolute URL, and returns the response, whatever its status.
    ///
    /// # Errors
    /// The URL is not `https`, or the server is unreachable or untrusted. The response is late, too large or a
    /// redirect.
    pub async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, Error> {
        let url = request.uri().clone();
        let late = |_| Err(format!("no complete response within {} s", REQUEST_WITHIN.as_secs()));
        let response = tokio::time::timeout(REQUEST_WITHIN, self.exchange(request)).await;
        response.unwrap_or_else(late).map_err(|why| Error::new(url, why))
    }

    /// Returns the body of a successful GET.
    ///
    /// # Errors
    /// As [`Client::send`], or the status is not 200.
    pub async fn get(&self, url: &str) -> Result<Vec<u8>, Error> {
        let request = Request::get(url).header(header::ACCEPT, "application/json, */*");
        let request = request.body(Vec::new()).map_err(|error| Error::new(url, error))?;
        body_if_ok(url, self.send(request).await?)
    }

    async fn exchange(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, String> {
        if request.uri().scheme_str() != Some("https") {
            return Err("the URL must start with https://".to_owned());
        }
        let response = self.0.execute(request.try_into().map_err(describe)?).await;
        read(response.map_err(describe)?.into()).await
    }
}

async fn read(response: Response<reqwest::Body>) -> Result<Response<Vec<u8>>, String> {
    let (head, body) = response.into_parts();
    if head.status.is_redirection() {
        return Err(format!(
            "the server redirects ({}), and redirects are not followed: use the final URL",
            head.status
        ));
    }
    match Limited::new(body, BODY_BYTES_MAX).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes().into())),
        Err(error) if error.is::<LengthLimitError>() => Err(format!(
            "the response is larger than {} MiB: check the URL",
            BODY_BYTES_MAX >> 20
        )),
        Err(error) => Err(error.to_string()),
    }
}

pub(crate) fn body_if_ok(url: &str, response: Response<Vec<u8>>) -> Result<Vec<u8>, Error> {
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(Error::new(url, format!("the server returned {status}"))),
    }
}

/// Lists the causes of an error, without its URL.
fn describe(error: reqwest::Error) -> String {
    let error: &dyn std::error::Error = &error.without_url();
    let causes = std::iter::successors(error.source().or(Some(error)), |cause| cause.source());
    let text = Vec::from_iter(causes.map(ToString::to_string)).join(": ");
    match text.ends_with("UnknownIssuer") || text.ends_with("BadSignature") {
        true => "the server's certificate is not from a trusted CA: name the file with its CA".to_owned(),
        false => text
            .replace("client error (Connect): ", "")
            .replace("tunnel error", "the proxy failed"),
    }
}
