//! Reads a certificate's period of validity, for error messages only. rustls verifies certificates.
//!
//! A full X.509 parser would add some twenty crates to every application.

use std::ops::RangeInclusive;

use jiff::{civil::DateTime, tz::Offset};
use rustls_pki_types::CertificateDer;

const TAG_VERSION: u8 = 0xa0;
const TAG_UTC_TIME: u8 = 0x17;
const TAG_GENERALIZED_TIME: u8 = 0x18;

/// Returns the period in which a certificate is valid, in seconds since 1970 (RFC 5280, section 4.1).
pub(super) fn period(certificate: &CertificateDer<'_>) -> Option<RangeInclusive<u64>> {
    let (_, certificate) = elements(certificate).next()?;
    let (_, signed) = elements(certificate).next()?;
    // The serial number, the algorithm and the issuer come first.
    let (_, validity) = elements(signed).skip_while(|(tag, _)| *tag == TAG_VERSION).nth(3)?;
    let mut times = elements(validity).map(|(tag, text)| seconds(tag, text));
    Some(times.next()??..=times.next()??)
}

/// Returns the tag and content of consecutive DER elements, up to the first malformed one.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[tag, first], rest) = bytes.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                (digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        bytes = rest;
        Some((tag, content))
    })
}

fn seconds(tag: u8, text: &[u8]) -> Option<u64> {
    let century: &[u8] = match (tag, text.first()?) {
        (TAG_UTC_TIME, b'0'..=b'4') => b"20",
        (TAG_UTC_TIME, _) => b"19",
        (TAG_GENERALIZED_TIME, _) => b"",
        _ => return None,
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", [century, text].concat()).ok()?;
    let since_1970 = time.duration_since(Offset::UTC.to_datetime(jiff::Timestamp::UNIX_EPOCH));
    Some(u64::try_from(since_1970.as_secs()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_is_read_in_both_time_formats_and_damage_does_not_panic() {
        let key = rcgen::KeyPair::generate().unwrap();
        for years in [[1975, 2049], [2026, 2050], [2051, 9999]] {
            let times = years.map(|year| rcgen::date_time_ymd(year, 12, 31) + std::time::Duration::from_secs(86_398));
            let mut params = rcgen::CertificateParams::default();
            [params.not_before, params.not_after] = times;
            let der = params.self_signed(&key).unwrap().der().clone();
            let [start, end] = times.map(|time| time.unix_timestamp().unsigned_abs());
            assert_eq!(period(&der), Some(start..=end));
            for at in 0..der.len() {
                assert_eq!(period(&der[..at].into()), None);
                let mut damaged = der.to_vec();
                damaged[at] ^= 0x83;
                period(&damaged.into());
            }
        }
    }
}
