//! A minimal REST client for the processes of a development mesh.

use api_https::Client;
use http::{Method, Request};
use serde_json::Value;

use super::credentials::Credentials;

/// Calls ports on loopback as the administrator.
pub struct Api {
    client: Client,
    token: String,
}

impl Api {
    pub fn new(credentials: &Credentials) -> Result<Self, String> {
        let invalid = |why: String| format!("{}: {why}", credentials.ca_file.display());
        let authorities = std::fs::read(&credentials.ca_file).map_err(|error| invalid(error.to_string()))?;
        Ok(Self {
            client: Client::direct(Some(&authorities)).map_err(invalid)?,
            token: credentials.tokens.get("admin").cloned().unwrap_or_default(),
        })
    }

    pub async fn get(&self, port: u16, path: &str) -> Result<Value, String> {
        self.call(port, Method::GET, path, None).await
    }

    /// Returns the body of a successful response, or null if it is not JSON.
    pub async fn call(&self, port: u16, method: Method, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let request = Request::builder()
            .method(method)
            .uri(format!("https://127.0.0.1:{port}{path}"))
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", "application/json")
            .header("mesh-route", "forward")
            .body(body.map(Value::to_string).unwrap_or_default().into_bytes());
        let request = request.map_err(|error| error.to_string())?;
        let (head, body) = self
            .client
            .send(request)
            .await
            .map_err(|error| error.to_string())?
            .into_parts();
        if !head.status.is_success() {
            return Err(format!("{path}: {}: {}", head.status, String::from_utf8_lossy(&body)));
        }
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }
}
