//! The certificate from `meshkit-node certs renew-all`, which a host keeps in its data directory.
//!
//! The service cannot write its configuration's folder. So a host has two certificates for its key, and uses the one
//! that was signed last. A new `tls.cert_file` therefore takes effect as it does without a renewal.

use std::path::{Path, PathBuf};

use api_input::pem;
use rustls::pki_types::CertificateDer;

use super::expiry;
use crate::certs::serial;

/// Returns the path of the renewed certificate.
pub(super) fn file_in(data_dir: &Path) -> PathBuf {
    data_dir.join("renewed.crt")
}

/// Returns the chain in `file`, if it is readable and renews the `configured` chain.
pub(super) fn read(file: &Path, configured: &[CertificateDer<'_>]) -> Option<Vec<CertificateDer<'static>>> {
    let chain = pem::certificates(&std::fs::read(file).ok()?).ok()?;
    check_renews(&chain, configured).is_ok().then_some(chain)
}

/// Checks that the `new` chain is for the key of the `old` one, and was not signed before it.
pub(super) fn check_renews(new: &[CertificateDer<'_>], old: &[CertificateDer<'_>]) -> Result<(), String> {
    let (new, old) = new.first().zip(old.first()).ok_or("there is no certificate")?;
    if expiry::member_key(new)?.key != expiry::member_key(old)?.key {
        return Err("the certificate is for another key than the one in use".to_owned());
    }
    if serial::renewed_s(new) < serial::renewed_s(old) {
        return Err(
            "the certificate was signed before the one in use: check the clock of the signing machine".to_owned(),
        );
    }
    Ok(())
}
