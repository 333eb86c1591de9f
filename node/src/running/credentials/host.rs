//! The credentials of a node or witness itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use api_input::validity;
use api_server::ports::{Credential, CredentialsCaller, FailedReload, Inventory};
use bytes::Bytes;
use parking_lot::Mutex;

use super::protocol::{Report, Request};
use crate::certs::identity::Identity;
use crate::running::link::Attestation;
use crate::running::tls::Certificates;
use crate::running::tls::expiry::CertificateKind;

/// Maximum length of the reason of a failed reload in the status. The log has all of it.
const REASON_CHARS_MAX: usize = 500;

/// A host's certificates and attestation statement, and the result of their last reload.
pub struct HostCredentials {
    certificates: Arc<Certificates>,
    attestation: Attestation,
    /// The reason, by section.
    failed_reloads: Mutex<BTreeMap<&'static str, String>>,
}

impl HostCredentials {
    /// Creates the list of a host that has just loaded its files.
    pub fn new(certificates: Arc<Certificates>, attestation: Attestation) -> Arc<Self> {
        Arc::new(Self {
            certificates,
            attestation,
            failed_reloads: Mutex::default(),
        })
    }

    /// Logs a failed reload, and lists it until a reload of that section succeeds. Returns true if this one did.
    pub fn note_reload(&self, section: &'static str, result: Result<(), String>) -> bool {
        let mut failed = self.failed_reloads.lock();
        match result {
            Ok(()) => failed.remove(section),
            Err(why) => {
                tracing::warn!(section, %why, "this section was not reloaded and stays as it was");
                failed.insert(section, why.chars().take(REASON_CHARS_MAX).collect())
            }
        };
        !failed.contains_key(section)
    }

    pub(super) fn identity(&self) -> &Identity {
        self.certificates.identity()
    }

    pub(super) fn inventory(&self) -> Inventory {
        let host = self.identity().host_name();
        let mut credentials = Vec::new();
        for expiry in self.certificates.chain_expiries() {
            let (kind, holder) = match expiry.kind {
                CertificateKind::Node => (certificate_kind(self.identity()), &host),
                CertificateKind::Ca => (Credential::CA, &expiry.fingerprint),
            };
            let issued_s = expiry.unix_s().saturating_sub(expiry.lifetime.as_secs());
            credentials.push(Credential::of_host(kind, holder, issued_s, expiry.unix_s()));
        }
        if let Some(statement) = self.attestation.statement() {
            credentials.push(Credential::of_host(
                Credential::ATTESTATION,
                &host,
                statement.iat,
                statement.exp,
            ));
        }

        let failed = self.failed_reloads.lock();
        let failed_reloads = failed.iter().map(|(section, why)| FailedReload {
            host: host.clone(),
            section: (*section).to_owned(),
            why: why.clone(),
        });
        Inventory {
            credentials,
            failed_reloads: failed_reloads.collect(),
        }
    }

    /// Installs a renewed certificate. Returns its expiry, in seconds since 1970.
    pub(super) async fn install(&self, renewer: SocketAddr, certificate: String) -> Result<u64, String> {
        let certificates = self.certificates.clone();
        let installed = tokio::task::spawn_blocking(move || certificates.install(&certificate)).await;
        if let Err(error) = installed.map_err(|error| error.to_string())? {
            tracing::warn!(%renewer, %error, "refused a renewed certificate");
            return Err(format!("cannot install the certificate: {error}"));
        }

        let expires_s = self.certificates.not_after_s();
        tracing::info!(%renewer, until = validity::date(expires_s), "installed a renewed certificate");
        Ok(expires_s)
    }

    /// Serves a call as the witness does.
    pub(crate) async fn exchange(&self, caller: CredentialsCaller, request: &[u8]) -> Result<Bytes, String> {
        match Request::decode(request)? {
            Request::Report => {}
            Request::Install { certificate } => drop(self.install(renewer_address(caller)?, certificate).await?),
            Request::RecordWitness { .. } => return Err("a witness has no trail".to_owned()),
        }
        let report = Report {
            inventory: self.inventory(),
            ..Report::default()
        };
        report.encode()
    }
}

/// Returns the kind of a host's own certificate.
const fn certificate_kind(host: &Identity) -> &'static str {
    match host {
        Identity::Witness { .. } => Credential::WITNESS,
        _ => Credential::NODE,
    }
}

/// Returns the caller's address, if it may change something.
pub(super) fn renewer_address(caller: CredentialsCaller) -> Result<SocketAddr, String> {
    match caller {
        CredentialsCaller::Renewer(address) => Ok(address),
        CredentialsCaller::Node => Err("only `meshkit-node certs renew-all` may renew a certificate".to_owned()),
    }
}
