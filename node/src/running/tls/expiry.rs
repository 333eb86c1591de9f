//! Certificate expiry, for `mesh status` and as a metric.

use std::time::{Duration, SystemTime};

use api_input::validity;
use aws_lc_rs::digest::{SHA256, digest};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use statemachine::audit::fingerprint;
use statemachine::cluster::MemberKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::certs::{RENEW, describe_expired, serial};

const DAY: Duration = Duration::from_secs(86_400);

/// Completes "the certificate …" with date and remedy, if `error` is about its validity period.
pub(super) fn describe_error(error: &rustls::Error) -> Option<String> {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(describe_expired(not_after.as_secs()))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => Some(format!(
            "is not valid before {}. Check the clocks of this machine and of the one that issued it",
            validity::date(not_before.as_secs())
        )),
        _ => None,
    }
}

/// The role of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateKind {
    /// This node's own certificate.
    Node,
    /// An authority whose certificates are trusted, or an intermediate of this node's certificate.
    Ca,
}

impl CertificateKind {
    /// `node` or `ca`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Ca => "ca",
        }
    }
}

/// The expiry of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The certificate's role.
    pub kind: CertificateKind,
    /// The first 16 hexadecimal digits of its SHA-256 fingerprint. They distinguish CAs with the same name.
    pub fingerprint: String,
    /// The time of expiry.
    pub not_after: SystemTime,
    /// The length of its period of validity.
    pub lifetime: Duration,
}

impl Expiry {
    fn new(of: CertificateKind, der: &[u8]) -> Result<Self, String> {
        let hash = digest(&SHA256, der);
        let fingerprint = hash.as_ref().iter().take(8).map(|byte| format!("{byte:02x}"));
        let end = not_after(der)?;
        let start = Duration::from_secs(serial::renewed_s(der).unwrap_or(0));
        Ok(Self {
            kind: of,
            fingerprint: fingerprint.collect(),
            not_after: SystemTime::UNIX_EPOCH + end,
            lifetime: end.saturating_sub(start),
        })
    }

    pub(super) fn of_node(leaf: &[u8]) -> Result<Self, String> {
        Self::new(CertificateKind::Node, leaf)
    }

    /// Returns the expiry in seconds since 1970.
    pub fn unix_s(&self) -> u64 {
        let since = self.not_after.duration_since(SystemTime::UNIX_EPOCH);
        since.unwrap_or_default().as_secs()
    }

    pub(super) fn left(&self, now: SystemTime) -> Duration {
        self.not_after.duration_since(now).unwrap_or_default()
    }

    /// Returns true in the last 30 days, or in the last quarter of a shorter life. Automatic issuers renew before that.
    pub(super) fn is_due(&self, now: SystemTime) -> bool {
        self.left(now) <= (30 * DAY).min(self.lifetime / 4)
    }

    /// Returns the warning for `mesh status`, if the certificate is due for renewal.
    pub(super) fn warning(&self, now: SystemTime) -> Option<String> {
        let state = match self.left(now) {
            _ if !self.is_due(now) => return None,
            Duration::ZERO => "has expired: renew it now".to_owned(),
            left if left < (7 * DAY).min(self.lifetime / 10) => format!("expires in {}: renew it now", rounded(left)),
            left => format!("expires in {}: plan to renew it", rounded(left)),
        };
        Some(format!(
            "the {} certificate {} {state}",
            self.kind.as_str(),
            self.fingerprint
        ))
    }

    /// Returns the text of the alarm, if the node's certificate is due for renewal.
    pub(super) fn alarm(&self, now: SystemTime) -> Option<String> {
        let state = match self.left(now) {
            _ if !self.is_due(now) => return None,
            Duration::ZERO => describe_expired(self.unix_s()),
            left => format!(
                "expires in {}, on {}. {RENEW}",
                rounded(left),
                validity::date(self.unix_s())
            ),
        };
        Some(format!("the node's certificate {state}"))
    }
}

/// Formats the time that is left. The text changes at most once a day, because an alarm's text is replicated.
fn rounded(left: Duration) -> String {
    match left.as_secs() / DAY.as_secs() {
        0 => "less than a day".to_owned(),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    }
}

pub(super) fn authority_expiries(bundle: &[CertificateDer<'_>]) -> Result<Vec<Expiry>, String> {
    bundle
        .iter()
        .map(|authority| Expiry::new(CertificateKind::Ca, authority))
        .collect()
}

/// Returns the expiry of a certificate (DER) as time since 1970.
///
/// # Errors
/// The data is not a certificate.
pub fn not_after(der: &[u8]) -> Result<Duration, String> {
    let (_, parsed) = X509Certificate::from_der(der).map_err(|error| format!("not a certificate: {error}"))?;
    // Dates before 1970 count as 1970, which has expired too.
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    Ok(Duration::from_secs(seconds))
}

/// Returns the key fingerprint and `notBefore` of a certificate (DER).
///
/// # Errors
/// The data is not a certificate.
pub fn member_key(der: &[u8]) -> Result<MemberKey, String> {
    let (_, parsed) = X509Certificate::from_der(der).map_err(|error| format!("not a certificate: {error}"))?;
    Ok(MemberKey {
        key: fingerprint(parsed.public_key().raw),
        issued_s: u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0),
    })
}

/// The metrics: one sample of each per certificate in use.
#[derive(Clone, Default)]
pub(super) struct ExpiryMetric {
    end: Family<Vec<(&'static str, String)>, Gauge>,
    lifetime: Family<Vec<(&'static str, String)>, Gauge>,
}

impl ExpiryMetric {
    /// Replaces all samples.
    pub(super) fn set(&self, expiries: &[Expiry]) {
        self.end.clear();
        self.lifetime.clear();
        for expiry in expiries {
            let labels = vec![
                ("use", expiry.kind.as_str().to_owned()),
                ("fingerprint", expiry.fingerprint.clone()),
            ];
            let end = i64::try_from(expiry.unix_s()).unwrap_or(i64::MAX);
            self.end.get_or_create(&labels).set(end);
            let lifetime = i64::try_from(expiry.lifetime.as_secs()).unwrap_or(i64::MAX);
            self.lifetime.get_or_create(&labels).set(lifetime);
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "meshkit_certificate_expiry_seconds",
            "Expiry of a certificate in use, in seconds since 1970",
            self.end.clone(),
        );
        registry.register(
            "meshkit_certificate_lifetime_seconds",
            "Length of the period of validity of a certificate in use",
            self.lifetime.clone(),
        );
    }
}
