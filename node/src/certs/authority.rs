//! Creates a certificate authority, or loads one from its bundle and key.

use std::path::Path;
use std::time::{Duration, SystemTime};

use api_input::pem;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::{Error, files, serial};

/// Certificates are backdated by this much to tolerate clock skew.
pub(super) const BACKDATE_BY: Duration = Duration::from_secs(300);

const DAY: Duration = Duration::from_secs(86_400);

/// A CA that can sign.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Expiry of the CA's certificate. Certificates that it signs expire no later.
    not_after: SystemTime,
    /// Earliest `notBefore` of certificates that it signs, as time since 1970.
    not_before: Duration,
    /// All certificates of its bundle, PEM.
    bundle: String,
    /// Its certificate and those above it, without the root, PEM. They follow each certificate that it signs.
    intermediates: String,
    /// True if its certificate states that it is no CA.
    is_leaf: bool,
}

/// A new CA, as PEM.
#[derive(Debug)]
pub struct NewAuthority {
    /// Its certificate: a bundle of one.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// Creates a CA for a mesh.
pub fn create(mesh: &str, days: u32) -> Result<NewAuthority, Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Error::crypto("making the CA's key"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(&format!("{mesh} CA"), mesh);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, days, None)?;
    let certificate = params
        .self_signed(&key)
        .map_err(Error::crypto("signing the CA's certificate"))?;
    Ok(NewAuthority {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    })
}

/// Creates a CA for a mesh, and writes it to `<stem>.crt` and `<stem>.key`.
pub fn create_in(stem: &Path, mesh: &str, days: u32) -> Result<Authority, Error> {
    let created = create(mesh, days)?;
    files::write_pair(stem, "crt", &created.certificate, &created.key, false)?;
    Authority::from_pem(&created.certificate, &created.key, stem, stem)
}

impl Authority {
    /// Reads the CA whose private key is in `key_file` from a bundle that has its certificate.
    pub fn load(ca_file: &Path, key_file: &Path) -> Result<Self, Error> {
        Self::from_pem(files::read(ca_file)?, files::read(key_file)?, ca_file, key_file)
    }

    /// Like [`Authority::load`], but takes the file contents. The paths are used only in errors.
    pub fn from_pem(
        bundle: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
        ca_file: &Path,
        key_file: &Path,
    ) -> Result<Self, Error> {
        let content = |path: &Path, detail: String| Error::Content {
            path: path.to_owned(),
            detail,
        };
        let key = files::parse_key(key.as_ref(), key_file)?;
        let public = key.subject_public_key_info();
        let ders = pem::certificates(bundle.as_ref()).map_err(|problem| content(ca_file, problem.to_string()))?;
        let parsed = ders
            .iter()
            .map(|der| X509Certificate::from_der(der).map(|(_, parsed)| parsed));
        let bundle: Vec<_> = parsed
            .collect::<Result<_, _>>()
            .map_err(|error| content(ca_file, format!("not a certificate: {error}")))?;
        let Some(own) = bundle.iter().find(|ca| ca.public_key().raw == public.as_slice()) else {
            let detail = format!("no certificate in it belongs to the key in {}", key_file.display());
            return Err(content(ca_file, detail));
        };
        let seconds = u64::try_from(own.validity().not_after.timestamp()).unwrap_or(0);
        let issuer = Issuer::from_ca_cert_der(&own.as_raw().into(), key);
        Ok(Self {
            issuer: issuer.map_err(|error| content(ca_file, error.to_string()))?,
            not_after: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
            not_before: Duration::ZERO,
            bundle: bundle.iter().map(to_pem).collect(),
            intermediates: intermediates(own, &bundle),
            is_leaf: own
                .basic_constraints()
                .is_ok_and(|found| found.is_some_and(|constraints| !constraints.value.ca)),
        })
    }

    /// Returns the certificates of its bundle, PEM. A private key in that file is left out.
    pub fn bundle(&self) -> &str {
        &self.bundle
    }

    /// Returns true if its certificate states that it is no CA. Many clients then refuse the certificates that it signs.
    pub const fn is_leaf(&self) -> bool {
        self.is_leaf
    }

    /// Dates new certificates later than the one in `file`, which they replace.
    ///
    /// Nodes reject the keys of earlier certificates, and this machine's clock may be behind. The file is ignored if it
    /// has no certificate, or if the certificate is not valid yet.
    #[must_use]
    pub fn replacing(mut self, file: &Path) -> Self {
        let chain = files::read(file).ok().and_then(|file| pem::certificates(&file).ok());
        let leaf = chain.iter().flatten().next();
        let replaced = leaf.and_then(|der| X509Certificate::from_der(der).ok());
        let since = replaced.and_then(|(_, leaf)| u64::try_from(leaf.validity().not_before.timestamp()).ok());
        let since = since.map(Duration::from_secs);
        if let Some(since) = since.filter(|since| SystemTime::UNIX_EPOCH + *since <= SystemTime::now()) {
            self.not_before = since + Duration::from_secs(1);
        }
        self
    }

    /// Signs `params` for `key`, valid for the next `days` but not beyond the CA itself. Returns the chain, PEM.
    ///
    /// The validity starts now, or at `since` after 1970.
    pub(super) fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
        since: Option<Duration>,
        days: u32,
    ) -> Result<String, Error> {
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, days, Some((self.not_before, self.not_after)))?;
        if let Some(since) = since {
            params.not_before = rcgen::date_time_ymd(1970, 1, 1) + since;
        }

        let certificate = params
            .signed_by(key, &self.issuer)
            .map_err(Error::crypto("signing the certificate"))?;
        Ok(certificate.pem() + &self.intermediates)
    }
}

/// Returns `own` and its issuers in `bundle` as PEM, up to the root, which is left out.
fn intermediates(own: &X509Certificate<'_>, bundle: &[X509Certificate<'_>]) -> String {
    let issuer_of = |child: &&X509Certificate<'_>| {
        bundle
            .iter()
            .find(|parent| parent.subject().as_raw() == child.issuer().as_raw())
    };
    // The length limit ends a circle of CAs that have signed each other.
    std::iter::successors(Some(own), issuer_of)
        .take(bundle.len())
        .take_while(|ca| ca.subject().as_raw() != ca.issuer().as_raw())
        .map(to_pem)
        .collect()
}

fn to_pem(certificate: &X509Certificate<'_>) -> String {
    let lines = certificate
        .as_raw()
        .chunks(48)
        .map(|line| BASE64_STANDARD.encode(line) + "\n");
    format!(
        "-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n",
        lines.collect::<String>()
    )
}

/// Builds a distinguished name. It is for display only and never used for authorization.
pub(super) fn distinguished_name(common: &str, organization: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, organization);
    name.push(DnType::CommonName, common);
    name
}

/// Sets a certificate's validity period to `days`, clamped to `limits`.
fn set_validity(
    params: &mut CertificateParams,
    days: u32,
    limits: Option<(Duration, SystemTime)>,
) -> Result<(), Error> {
    let now = SystemTime::now();
    let since_1970 = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH)
            .map_err(|_| Error::Invalid("the system clock is set before 1970".to_owned()))
    };
    let (mut begin, mut end) = (Duration::ZERO, now + DAY * days);
    if let Some((not_before, limit)) = limits {
        begin = not_before;
        if limit <= now {
            let expired = api_input::validity::expired(since_1970(limit)?.as_secs(), since_1970(now)?.as_secs());
            return Err(Error::Invalid(format!(
                "the CA {expired}. Make a new one with `meshkit-node certs ca`"
            )));
        }
        end = end.min(limit);
    }
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + since_1970(now)?.saturating_sub(BACKDATE_BY).max(begin);
    params.not_after = epoch + since_1970(end)?;
    let serial = serial::generate(since_1970(now)?.as_secs())?;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(())
}
