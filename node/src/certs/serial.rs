//! Serial numbers that carry the true issue time.
//!
//! Our certificates are backdated. By `notBefore` alone, a certificate issued just after a revocation would be refused.

use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::{Error, authority::BACKDATE_BY};

/// Prefix of MeshKit's serial numbers. The first byte keeps the number positive and of full length (RFC 5280).
const PREFIX: &[u8] = b"MKit";

/// Returns a serial number: the prefix, 5 bytes of seconds since 1970, and 11 random bytes.
pub(super) fn generate(now_s: u64) -> Result<Vec<u8>, Error> {
    let mut random = [0_u8; 11];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| Error::Crypto {
        doing: "cannot generate a serial number",
        detail: "the operating system provides no random bytes".to_owned(),
    })?;
    Ok([PREFIX, &now_s.to_be_bytes()[3..], &random].concat())
}

/// Returns the issue time of a certificate (DER) in seconds since 1970: the time in our serial number, or `notBefore`.
#[must_use]
pub fn issued_s(der: &[u8]) -> Option<u64> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let not_before_s = u64::try_from(parsed.validity().not_before.timestamp()).ok()?;
    Some(embedded_time(parsed.raw_serial(), not_before_s).unwrap_or(not_before_s))
}

/// Returns the time at which a certificate (DER) was signed, less the backdating, in seconds since 1970.
///
/// This is its `notBefore`, except after [`super::issue::extend`], which keeps that of the first certificate.
#[must_use]
pub fn renewed_s(der: &[u8]) -> Option<u64> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let not_before_s = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0);
    let not_after_s = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);

    let signed_s = time_of(parsed.raw_serial()).filter(|seconds| *seconds <= not_after_s);
    Some(not_before_s.max(signed_s.unwrap_or(0).saturating_sub(BACKDATE_BY.as_secs())))
}

fn time_of(serial: &[u8]) -> Option<u64> {
    let bytes = serial.strip_prefix(PREFIX)?.get(..5)?;
    Some(bytes.iter().fold(0, |seconds, byte| seconds << 8 | u64::from(*byte)))
}

fn embedded_time(serial: &[u8], not_before_s: u64) -> Option<u64> {
    let seconds = time_of(serial)?;
    // Another authority's serial number may start with the prefix by chance.
    (seconds.abs_diff(not_before_s) <= BACKDATE_BY.as_secs()).then_some(seconds)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn time_in_serial_counts_only_with_the_mark_and_near_not_before() {
        let now_s = 1_800_000_000;
        let mut serial = generate(now_s).unwrap();
        assert_eq!(embedded_time(&serial, now_s - 300), Some(now_s));
        assert_eq!(embedded_time(&serial, now_s - 301), None);
        serial[1] ^= 1;
        assert_eq!(embedded_time(&serial, now_s - 300), None);
    }
}
