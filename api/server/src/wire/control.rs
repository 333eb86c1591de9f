//! Validates control headers and their gRPC metadata equivalents. A misspelt one is rejected, never ignored.

use http::HeaderMap;
use proto::names;

use super::headers;
use crate::Error;

/// Returns true for headers that most requests have. They resemble no control header, so the comparison can be skipped.
fn is_common(name: &str) -> bool {
    matches!(
        name,
        "accept"
            | "accept-encoding"
            | "authorization"
            | "content-length"
            | "content-type"
            | "cookie"
            | "grpc-accept-encoding"
            | "grpc-timeout"
            | "host"
            | "te"
            | "traceparent"
            | "user-agent"
    )
}

/// Rejects misspelt control headers and invalid values, even if they would not affect this request.
///
/// # Errors
/// `invalid_argument`, with the intended header or the allowed values.
pub(crate) fn check_headers(given: &HeaderMap) -> Result<(), Error> {
    for (name, value) in given.iter().filter(|(name, _)| !is_common(name.as_str())) {
        let Some(intended) = names::suggest_header(name.as_str()) else {
            continue;
        };
        // Some clients send one value under several names, for servers that know only one of them.
        if given.get(intended) != Some(value) {
            let name = name.as_str();
            return Err(
                Error::invalid(name, format!("there is no header `{name}`: `{intended}` is meant"))
                    .hint(format!("send it as `{intended}`; nothing was done")),
            );
        }
    }
    headers::dry_run(given, false)?;
    headers::consistency(given)?;
    headers::routing_version(given)?;
    headers::wants_forwarding(given)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn refused(pairs: &[(&'static str, &'static str)]) -> Option<String> {
        let given = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        check_headers(&given).err().map(|error| error.to_string())
    }

    #[test]
    fn misspelt_headers_are_rejected_with_the_intended_name() {
        for (name, meant) in [
            ("mesh-dryrun", "`Mesh-Dry-Run`"),
            ("dry-run", "`Mesh-Dry-Run`"),
            ("mesh-if-match", "`If-Match`"),
            ("idempotency_key", "`Idempotency-Key`"),
        ] {
            assert!(refused(&[(name, "true")]).unwrap().contains(meant), "{name}");
        }
        assert_eq!(refused(&[("idempotency-key", "k"), ("x-idempotency-key", "k")]), None);
        assert!(refused(&[("idempotency-key", "k"), ("x-idempotency-key", "l")]).is_some());
        assert_eq!(refused(&[("mesh-priority", "high"), ("x-request-id", "7")]), None);
        let common = |name: &&names::Name| is_common(&name.text.to_lowercase());
        assert_eq!(names::HEADERS.iter().find(common), None);
    }

    #[test]
    fn values_work_in_any_case_or_are_refused() {
        for (name, good, bad) in [
            ("mesh-dry-run", "TRUE", "yes"),
            ("mesh-route", "Forward", "foward"),
            ("mesh-consistency", "Local ", "locale"),
        ] {
            assert_eq!(refused(&[(name, good)]), None, "{name}: {good}");
            for bad in [bad, "", "1"] {
                assert!(refused(&[(name, bad)]).unwrap().contains("expected"), "{name}: {bad}");
            }
        }
    }
}
