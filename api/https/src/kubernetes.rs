//! The Kubernetes API, as a pod reaches it with its ServiceAccount.

use std::path::Path;

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde_json::Value;

use crate::{Client, Error, client::body_if_ok};

/// The folder in which the kubelet mounts a pod's credentials.
const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The API server of the cluster that this process runs in.
#[derive(Clone)]
pub struct Api {
    client: Client,
    /// `https://HOST:PORT`.
    origin: String,
    namespace: String,
}

impl Api {
    /// Reads the pod's environment and credentials.
    ///
    /// # Errors
    /// The process does not run in a pod, or the pod has no ServiceAccount token.
    pub fn in_cluster() -> Result<Self, String> {
        let variable = |name| {
            let missing = |_| format!("cannot find the Kubernetes API: {name} is not set; run this in a pod");
            std::env::var(name).map_err(missing)
        };
        let (host, port) = (
            variable("KUBERNETES_SERVICE_HOST")?,
            variable("KUBERNETES_SERVICE_PORT")?,
        );
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Ok(Self {
            client: Client::direct(Some(read_credential("ca.crt")?.as_bytes()))?,
            origin: format!("https://{host}:{port}"),
            namespace: read_credential("namespace")?,
        })
    }

    /// Returns the pod's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the body of a successful GET of `path`, such as `/openid/v1/jwks`.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn get(&self, path: &str) -> Result<Vec<u8>, Error> {
        let response = self.send(Method::GET, path, None).await?;
        body_if_ok(&self.url(path), response)
    }

    /// Sends a request, and returns its status and body. A PATCH is a server-side apply if `path` names a
    /// `fieldManager`, and a JSON merge patch otherwise.
    ///
    /// # Errors
    /// As [`Client::send`]. A status such as 404 or 409 is no error.
    pub async fn call(&self, method: Method, path: &str, body: Option<&Value>) -> Result<(StatusCode, Value), Error> {
        let response = self.send(method, path, body).await?;
        let body = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok((response.status(), body))
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.origin)
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Response<Vec<u8>>, Error> {
        let url = self.url(path);
        // The kubelet replaces the token before it expires.
        let token = read_credential("token").map_err(|why| Error::new(&url, why))?;
        let mut bearer = HeaderValue::try_from(format!("Bearer {token}")).map_err(|error| Error::new(&url, error))?;
        bearer.set_sensitive(true);
        let content_type = match method {
            Method::PATCH if path.contains("fieldManager=") => "application/apply-patch+yaml",
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder()
            .method(method)
            .uri(&url)
            .header(header::AUTHORIZATION, bearer)
            .header(header::CONTENT_TYPE, content_type)
            .body(body.map(Value::to_string).unwrap_or_default().into_bytes());
        self.client
            .send(request.map_err(|error| Error::new(&url, error))?)
            .await
    }
}

fn read_credential(name: &str) -> Result<String, String> {
    let file = Path::new(CREDENTIALS).join(name);
    let text = std::fs::read_to_string(&file).map_err(|error| {
        format!(
            "cannot read {}: {error}; set the pod's `automountServiceAccountToken`",
            file.display()
        )
    })?;
    Ok(text.trim().to_owned())
}
