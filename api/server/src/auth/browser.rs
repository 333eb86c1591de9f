//! Rejects cross-site browser requests. A browser sends its client certificate for any page without asking the user. So
//! a certificate alone does not prove that the user wants a mutation.

use http::{HeaderMap, Uri, header, request::Parts as Head, uri::Authority};

use super::Proof;
use crate::Error;

/// Rejects a request that a browser sent for another site's page. Other clients send neither of the checked headers.
/// Requests with a token pass, because a browser never adds one on its own.
///
/// # Errors
/// `invalid_argument`, naming the header.
pub(crate) fn check(proof: Proof, head: &Head) -> Result<(), Error> {
    match proof {
        Proof::Jwt | Proof::PeerSecret => return Ok(()),
        Proof::Certificate | Proof::Loopback | Proof::Session => {}
    }
    let reject = |field: &str, source: &str| {
        let detail =
            format!("cannot accept a browser request without a token: `{field}` shows that it came from {source}");
        Err(Error::invalid(field, detail).hint("send the request from outside of a browser, or with a token"))
    };
    for site in head.headers.get_all("sec-fetch-site") {
        match site.as_bytes() {
            b"same-origin" | b"none" => {}
            _ => return reject("Sec-Fetch-Site", "another site"),
        }
    }
    // The browser's own verdict is enough. A proxy may have rewritten `Host`.
    if head
        .headers
        .get("sec-fetch-site")
        .is_some_and(|site| site == "same-origin")
    {
        return Ok(());
    }
    let own_origin = own_origin(&head.uri, &head.headers);
    for origin in head.headers.get_all(header::ORIGIN) {
        let origin = origin.to_str().ok().and_then(|origin| origin.parse::<Uri>().ok());
        let origin = origin.as_ref().and_then(|origin| {
            let default_port = if origin.scheme_str() == Some("http") { 80 } else { 443 };
            host_and_port(origin.authority()?, default_port)
        });
        if origin.is_none() || origin != own_origin {
            return reject("Origin", "another origin");
        }
    }
    Ok(())
}

/// Returns the host and port that the client addressed.
pub(crate) fn own_origin(uri: &Uri, headers: &HeaderMap) -> Option<(String, u16)> {
    let host = || headers.get(header::HOST)?.to_str().ok()?.parse::<Authority>().ok();
    host_and_port(&uri.authority().cloned().or_else(host)?, 443)
}

/// Returns the values of a request's cookies with this name.
pub(crate) fn cookies<'h>(headers: &'h HeaderMap, name: &'h str) -> impl Iterator<Item = &'h [u8]> {
    let fields = headers.get_all(header::COOKIE).iter();
    let pairs = fields.flat_map(|field| field.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

fn host_and_port(authority: &Authority, default_port: u16) -> Option<(String, u16)> {
    let host = authority.host().to_ascii_lowercase();
    (!host.is_empty()).then(|| (host, authority.port_u16().unwrap_or(default_port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(proof: Proof, headers: &[(&str, &str)]) -> bool {
        let mut request = http::Request::post("/meshkit/peers");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        check(proof, &request.body(()).unwrap().into_parts().0).is_ok()
    }

    #[test]
    fn only_same_origin_requests_are_accepted() {
        let host = ("host", "Api:7401");
        for (good, header) in [
            (true, host),
            (true, ("origin", "https://api:7401")),
            (false, ("origin", "https://api")),
            (false, ("origin", "https://evil:7401")),
            (false, ("origin", "null")),
            (false, ("origin", "")),
            (true, ("sec-fetch-site", "same-origin")),
            (true, ("sec-fetch-site", "none")),
            (false, ("sec-fetch-site", "same-site")),
            (false, ("sec-fetch-site", "cross-site")),
        ] {
            let headers = if header == host { vec![host] } else { vec![host, header] };
            assert_eq!(checked(Proof::Certificate, &headers), good, "{header:?}");
            assert_eq!(checked(Proof::Loopback, &headers), good, "{header:?}");
            assert!(checked(Proof::Jwt, &headers), "{header:?}");
        }
        assert!(checked(
            Proof::Certificate,
            &[("host", "api"), ("origin", "https://api:443")]
        ));
        assert!(!checked(Proof::Certificate, &[("origin", "https://api")]));
    }
}
