//! Messages for certificates that are used outside their period of validity.

use std::ops::RangeInclusive;

use api_input::validity::{expired, not_yet_valid};
use rustls_pki_types::UnixTime;

use crate::{ConnectError, Error};

const SERVER_CERTIFICATE: &str = "the node's certificate";

/// Returns `expired on …` or `is not valid before …`, if the present time is outside `period`.
pub(crate) fn describe_invalid_period(period: &RangeInclusive<u64>) -> Option<String> {
    let now = UnixTime::now().as_secs();
    if now < *period.start() {
        return Some(not_yet_valid(*period.start(), now));
    }
    (now > *period.end()).then(|| expired(*period.end(), now))
}

/// Replaces the Unix times in a failed handshake by a date. Quinn passes on only the text of rustls' error.
pub(super) fn with_date(mut error: ConnectError) -> ConnectError {
    let time_after = |words: &str| error.detail.split_once(words)?.1.split(' ').next()?.parse().ok();
    let lapse = match ["verification time ", "not valid after ", "not valid before "].map(time_after) {
        [Some(now), Some(end), _] => expired(end, now),
        [Some(now), _, Some(start)] => not_yet_valid(start, now),
        _ => return error,
    };
    error.detail = format!("invalid peer certificate: {SERVER_CERTIFICATE} {lapse}");
    error
}

/// Returns true if a connection failed because of the dates of a server's certificate.
pub(crate) fn is_server_validity_error(error: &Error) -> bool {
    let mut attempts = error.attempts().iter();
    attempts.any(|attempt| attempt.why.contains(SERVER_CERTIFICATE))
}

/// Adds a renewal hint to a connection error, if the server's or the client's certificate is not valid now.
pub(crate) fn add_renewal_hint(error: Error, client_validity: Option<&RangeInclusive<u64>>) -> Error {
    if let Some(lapse) = client_validity.and_then(describe_invalid_period) {
        let hint = "if this machine's clock is right, renew `cert` with `meshkit-node certs renew`";
        let detail = format!("; the client certificate {lapse}");
        return error.with_detail(&detail).with_hint(hint);
    }
    if is_server_validity_error(&error) {
        return error.with_hint(
            "if this machine's clock is right, renew the nodes' certificates with `meshkit-node certs renew-all`",
        );
    }
    error
}
