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

/// The remedy for an expiring certificate.
pub(super) const RENEW: &str = "Renew it with `meshkit-node certs renew`";

/// Completes "the certificate …" with date and remedy. The text does not change over time, so repeated errors stay
/// equal.
pub(crate) fn describe_expired(not_after_s: u64) -> String {
    format!("has expired (valid until {}). {RENEW}", validity::date(not_after_s))
}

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
    /// An authority whose certificates are trusted.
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
}

impl Expiry {
    fn new(of: CertificateKind, der: &[u8]) -> Result<Self, String> {
        let hash = digest(&SHA256, der);
        let fingerprint = hash.as_ref().iter().take(8).map(|byte| format!("{byte:02x}"));
        Ok(Self {
            kind: of,
            fingerprint: fingerprint.collect(),
            not_after: SystemTime::UNIX_EPOCH + not_after(der)?,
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
}

pub(super) fn authority_expiries(bundle: &[CertificateDer<'_>]) -> Result<Vec<Expiry>, String> {
    bundle
        .iter()
        .map(|authority| Expiry::new(CertificateKind::Ca, authority))
        .collect()
}

/// Returns the expiry of a certificate (DER) as time since 1970.
pub(super) fn not_after(der: &[u8]) -> Result<Duration, String> {
    let (_, parsed) = X509Certificate::from_der(der).map_err(|error| format!("not a certificate: {error}"))?;
    // Dates before 1970 count as 1970, which has expired too.
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    Ok(Duration::from_secs(seconds))
}

/// Returns the key fingerprint and `notBefore` of a certificate (DER).
pub(super) fn member_key(der: &[u8]) -> Result<MemberKey, String> {
    let (_, parsed) = X509Certificate::from_der(der).map_err(|error| format!("not a certificate: {error}"))?;
    Ok(MemberKey {
        key: fingerprint(parsed.public_key().raw),
        issued_s: u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0),
    })
}

/// The metric: one sample per certificate in use.
#[derive(Clone, Default)]
pub(super) struct ExpiryMetric(Family<Vec<(&'static str, String)>, Gauge>);

impl ExpiryMetric {
    /// Replaces all samples.
    pub(super) fn set(&self, expiries: &[Expiry]) {
        self.0.clear();
        for expiry in expiries {
            let labels = vec![
                ("use", expiry.kind.as_str().to_owned()),
                ("fingerprint", expiry.fingerprint.clone()),
            ];
            let end = i64::try_from(expiry.unix_s()).unwrap_or(i64::MAX);
            self.0.get_or_create(&labels).set(end);
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "meshkit_certificate_expiry_seconds",
            "Expiry of a certificate in use, in seconds since 1970",
            self.0.clone(),
        );
    }
}
