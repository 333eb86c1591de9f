//! Certificates for nodes and clients.

use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use api_input::pem;
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData,
    SanType, SubjectPublicKeyInfo,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::authority::{self, Authority};
use super::identity::{self, Identity};
use super::{Error, files};

/// A new certificate and its private key, PEM.
#[derive(Debug)]
pub struct IssuedCertificate {
    /// The certificate, followed by the intermediates of its CA.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// Issues a certificate with a new key for `identity`. `hosts` are its host names or IP addresses, empty for a client.
pub fn issue(ca: &Authority, identity: &Identity, hosts: &[String], days: u32) -> Result<IssuedCertificate, Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Error::crypto("making a key"))?;
    let mut names = vec![uri(&identity.to_string())?];
    for host in hosts {
        names.push(host_name(host)?);
    }
    let certificate = ca.sign(params(identity, names), &key, None, days)?;
    Ok(IssuedCertificate {
        certificate,
        key: key.serialize_pem(),
    })
}

/// Renews the certificate in a file: the identity, names and key stay the same, and the expiry moves.
///
/// If `key_file` is given, the certificate must belong to its key.
pub fn renew(ca: &Authority, cert_file: &Path, key_file: Option<&Path>, days: u32) -> Result<String, Error> {
    let content = |detail: String| Error::Content {
        path: cert_file.to_owned(),
        detail,
    };
    let chain = pem::certificates(&files::read(cert_file)?).map_err(|problem| content(problem.to_string()))?;
    let old = Template::of(chain.first().map(AsRef::as_ref).unwrap_or_default()).map_err(content)?;

    if let Some(key_file) = key_file {
        let key = files::parse_key(&files::read(key_file)?, key_file)?;
        if key.der_bytes() != old.key.der_bytes() {
            return Err(content(format!("does not belong to the key in {}", key_file.display())));
        }
    }
    ca.sign(old.params, &old.key, None, days)
}

/// Renews a certificate (DER) that a host has presented, and keeps the start of its validity.
///
/// Among a node's keys, the one whose certificate starts last is the current one. So this cannot bring back a key that
/// was replaced, even if its thief obtains the renewal.
pub fn extend(ca: &Authority, leaf: &[u8], days: u32) -> Result<String, Error> {
    let old = Template::of(leaf).map_err(Error::Invalid)?;
    ca.sign(old.params, &old.key, Some(old.not_before), days)
}

/// The parts of a certificate that a renewal keeps.
struct Template {
    params: CertificateParams,
    key: SubjectPublicKeyInfo,
    /// The start of its validity, as time since 1970.
    not_before: Duration,
}

impl Template {
    fn of(leaf: &[u8]) -> Result<Self, String> {
        let (_, old) = X509Certificate::from_der(leaf).map_err(|error| format!("not a certificate: {error}"))?;
        let spiffe = identity::spiffe_id_of_parsed(&old)?;
        let identity = Identity::parse(&spiffe).ok_or_else(|| format!("{spiffe} is not a MeshKit identity"))?;

        let extension = old.subject_alternative_name().map_err(|error| error.to_string())?;
        let names = extension.iter().flat_map(|extension| &extension.value.general_names);
        let names = names.map(copy_name).collect::<Result<_, _>>()?;

        let key = SubjectPublicKeyInfo::from_der(old.public_key().raw);
        let not_before_s = u64::try_from(old.validity().not_before.timestamp()).unwrap_or(0);
        Ok(Self {
            params: params(&identity, names),
            key: key.map_err(|error| format!("cannot use its public key: {error}"))?,
            not_before: Duration::from_secs(not_before_s),
        })
    }
}

fn copy_name(name: &GeneralName<'_>) -> Result<SanType, String> {
    match name {
        GeneralName::URI(text) => uri(text).map_err(|error| error.to_string()),
        GeneralName::DNSName(text) => host_name(text).map_err(|error| error.to_string()),
        GeneralName::IPAddress(bytes) => Ok(SanType::IpAddress(ip(bytes).ok_or("invalid IP address length")?)),
        other => Err(format!("unsupported subject alternative name: {other}")),
    }
}

fn params(identity: &Identity, names: Vec<SanType>) -> CertificateParams {
    let (common, mesh) = match identity {
        Identity::Node { mesh, cluster, node } => (format!("{cluster} node {node}"), mesh),
        Identity::Client { mesh, name } => (format!("client {name}"), mesh),
        Identity::Peer { mesh, id } => (format!("peer {id}"), mesh),
        Identity::Service { mesh, name } => (format!("service {name}"), mesh),
        Identity::Witness { mesh } => ("witness".to_owned(), mesh),
        Identity::Renewer { mesh } => ("renewer".to_owned(), mesh),
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = authority::distinguished_name(&common, mesh);
    params.subject_alt_names = names;
    // The explicit value also makes `rcgen` add the subject key identifier.
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(v4.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

fn uri(text: &str) -> Result<SanType, Error> {
    text.try_into()
        .map(SanType::URI)
        .map_err(|_| Error::Invalid(format!("{text:?} is not ASCII")))
}

/// Returns true if a certificate can name `host` as a DNS name.
pub fn is_host_name(host: &str) -> bool {
    host.len() <= 253
        && host.split('.').all(|label| {
            !label.is_empty()
                && label.len() <= 63
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
        })
}

fn host_name(host: &str) -> Result<SanType, Error> {
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if let Ok(address) = IpAddr::from_str(api_input::address::without_zone(unbracketed.unwrap_or(host))) {
        return Ok(SanType::IpAddress(address));
    }
    if !is_host_name(host) {
        return Err(Error::Invalid(format!(
            "{host:?} is neither a host name nor an IP address"
        )));
    }
    host.try_into()
        .map(SanType::DnsName)
        .map_err(|_| Error::Invalid(format!("{host:?} is not ASCII")))
}
