//! Corrects harmless deviations in providers' responses, which the `oauth2` crate would refuse.

use std::pin::Pin;

use http::{HeaderValue, StatusCode, header};
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use serde_json::{Map, Value};

use super::credential::seconds;
use crate::{Client, Error};

impl<'c> AsyncHttpClient<'c> for Client {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, Error>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async {
            let url = request.uri().clone();
            let response = self.send(request).await?;
            let status = response.status();
            // An overloaded provider has not refused the login.
            match status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() {
                true => Err(Error::new(url, format!("the server returned {status}"))),
                false => Ok(normalize(response)),
            }
        })
    }
}

/// Parses a JSON object, and drops the members that are null or empty text.
pub(super) fn members(body: &[u8]) -> Option<Map<String, Value>> {
    let mut members: Map<String, Value> = serde_json::from_str(&api_input::text::decode(body).ok()?).ok()?;
    members.retain(|_, value| !value.is_null() && *value != "");
    Some(members)
}

fn normalize(response: HttpResponse) -> HttpResponse {
    let (mut head, body) = response.into_parts();
    let mut members = members(&body).unwrap_or_default();
    match head.status {
        _ if members.contains_key("error") => head.status = StatusCode::BAD_REQUEST,
        status if status.is_success() => head.status = StatusCode::OK,
        status => {
            let code = if status == StatusCode::UNAUTHORIZED {
                "invalid_client".to_owned()
            } else {
                status.to_string()
            };
            members.insert("error".into(), code.into());
        }
    }
    for name in ["expires_in", "interval"] {
        if let Some(number) = members.remove(name).as_ref().and_then(seconds) {
            members.insert(name.into(), number.into());
        }
    }
    if let Some(Value::Array(scopes)) = members.get("scope") {
        let words = Vec::from_iter(scopes.iter().filter_map(Value::as_str)).join(" ");
        members.insert("scope".into(), words.into());
    }
    if let Some(url) = members.remove("verification_url") {
        members.entry("verification_uri").or_insert(url);
    }
    if members.contains_key("id_token") {
        members.entry("access_token").or_insert("".into());
    }
    members.entry("token_type").or_insert("Bearer".into());
    head.headers
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    HttpResponse::from_parts(head, Value::Object(members).to_string().into())
}
