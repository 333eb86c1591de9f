//! The files of the CA, the client certificate and its key. Files that cannot be used change nothing.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use secrecy::{ExposeSecret as _, SecretString};

use super::{expiry::Expiry, is_read_once};
use crate::{
    Connect as _, Context, Result, TlsConnect,
    context::{Credential, read, read_text},
    tls::{Pem, validity::describe_invalid_period},
};

/// A connector, and the last good content of the files that it was made from.
pub(crate) struct TlsFiles {
    pub(crate) connector: TlsConnect,
    pub(crate) ca_path: PathBuf,
    ca: Vec<u8>,
    ca_periods: Vec<RangeInclusive<u64>>,
    identity: Option<Identity>,
    /// True once the client certificate was replaced.
    pub(super) has_new_identity: bool,
}

struct Identity {
    cert_path: PathBuf,
    key_path: PathBuf,
    cert: Vec<u8>,
    key: SecretString,
}

impl Identity {
    fn read(cert: &Path, key: &Path) -> Result<Self> {
        Ok(Self {
            cert_path: cert.to_owned(),
            key_path: key.to_owned(),
            cert: read(cert, "cert")?,
            key: read_text(key, "key", "give the key as PEM")?.into(),
        })
    }

    fn pems(&self) -> (Pem<'_>, Pem<'_>) {
        (
            Pem::new("cert", &self.cert).with_path(&self.cert_path),
            Pem::new("key", self.key.expose_secret().as_bytes()).with_path(&self.key_path),
        )
    }
}

impl TlsFiles {
    /// Reads the files of `context`. Returns `None` if it names no CA.
    pub(crate) fn read(context: &Context) -> Result<Option<Self>> {
        let ca = context.ca().value.clone().zip(context.read_ca()?);
        let identity = match context.credential() {
            Credential::Certificate { cert, key } => Some(Identity::read(cert, key)?),
            Credential::None | Credential::Token(_) | Credential::TokenFile(_) => None,
        };
        let Some((ca_path, ca)) = ca else { return Ok(None) };
        let files = Self {
            connector: TlsConnect::new(None, None)?,
            ca_path,
            ca_periods: Pem::new("ca", &ca).periods(),
            ca,
            identity,
            has_new_identity: false,
        };
        files.configure(&files.ca, files.identity.as_ref())?;
        Ok(Some(files))
    }

    /// Returns the content of the CA file.
    pub(crate) fn ca(&self) -> &[u8] {
        &self.ca
    }

    /// Returns a warning if no certificate of the CA file is valid now.
    pub(crate) fn ca_warning(&self) -> Option<String> {
        self.ca_pem(&self.ca).validity_warning()
    }

    fn ca_pem<'f>(&'f self, ca: &'f [u8]) -> Pem<'f> {
        Pem::new("ca", ca).with_path(&self.ca_path)
    }

    fn configure(&self, ca: &[u8], identity: Option<&Identity>) -> Result<()> {
        self.connector.configure(self.ca_pem(ca), identity.map(Identity::pems))
    }

    /// Reads the CA file again, and calls `on_change` with a new bundle.
    pub(super) fn reload_ca(&mut self, on_change: impl FnOnce(&[u8])) -> Result<()> {
        if is_read_once(&self.ca_path) {
            return Ok(());
        }
        let ca = read(&self.ca_path, "ca")?;
        if ca != self.ca {
            self.configure(&ca, self.identity.as_ref())?;
            on_change(&ca);
            (self.ca_periods, self.ca) = (self.ca_pem(&ca).periods(), ca);
        }
        Ok(())
    }

    /// Reads the certificate and its key again.
    pub(super) fn reload_identity(&mut self) -> Result<()> {
        let is_on_disk = |old: &&Identity| !is_read_once(&old.cert_path) && !is_read_once(&old.key_path);
        let Some(old) = self.identity.as_ref().filter(is_on_disk) else {
            return Ok(());
        };
        let new = Identity::read(&old.cert_path, &old.key_path)?;
        if new.cert != old.cert || new.key.expose_secret() != old.key.expose_secret() {
            self.configure(&self.ca, Some(&new))?;
            (self.identity, self.has_new_identity) = (Some(new), true);
        }
        Ok(())
    }

    /// Returns the expiries of the client certificate, and of the CA that lasts longest.
    pub(super) fn expiries(&self) -> Vec<Expiry> {
        // `ca_warning` covers a CA that is not valid now.
        let is_valid = self
            .ca_periods
            .iter()
            .any(|period| describe_invalid_period(period).is_none());
        let ca = self.ca_periods.iter().max_by_key(|period| *period.end());
        let ca = ca.filter(|_| is_valid).cloned().map(|period| Expiry {
            credential: "CA certificate",
            path: Some(self.ca_path.clone()),
            period,
            remedy: "rotate the CA",
        });
        let certificate = self.connector.certificate_validity().map(|period| Expiry {
            credential: "client certificate",
            path: self.identity.as_ref().map(|identity| identity.cert_path.clone()),
            period,
            remedy: "renew it with `meshkit-node certs renew`",
        });
        ca.into_iter().chain(certificate).collect()
    }
}
