//! Warnings about a credential that expires soon, or has expired.

use std::{ops::RangeInclusive, path::PathBuf};

use api_input::validity;
use rustls_pki_types::UnixTime;

/// Warnings begin when this part of the lifetime is left. Tools that renew credentials do so at a fifth or earlier.
const LIFETIME_DIVISOR: u64 = 6;
/// Warnings begin no earlier than 30 days before the end.
const NOTICE_MAX_S: u64 = 30 * 86_400;

/// The period of validity of one credential.
pub(super) struct Expiry {
    /// The kind, such as `token`.
    pub(super) credential: &'static str,
    pub(super) path: Option<PathBuf>,
    /// In seconds since 1970.
    pub(super) period: RangeInclusive<u64>,
    pub(super) remedy: &'static str,
}

impl Expiry {
    /// Returns an identifier of the fault and its text, if the end is near or past.
    pub(super) fn warning(&self) -> Option<(String, String)> {
        let (now, end) = (UnixTime::now().as_secs(), *self.period.end());
        let notice = (end.saturating_sub(*self.period.start()) / LIFETIME_DIVISOR).min(NOTICE_MAX_S);
        let has_expired = now > end;
        let lapse = if has_expired {
            validity::expired(end, now)
        } else if end - now <= notice {
            validity::expires(end, now)
        } else {
            return None;
        };
        let place = self.path.as_ref().map(|path| format!(" in {}", path.display()));
        let (place, remedy) = (place.unwrap_or_default(), self.remedy);
        let text = format!("the {}{place} {lapse}: {remedy}", self.credential);
        Some((format!("{end} {has_expired}"), text))
    }
}
