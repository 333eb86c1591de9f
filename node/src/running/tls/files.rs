//! The certificates in use. They are read from files, and can be replaced while connections stay open.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use api_input::{pem, secret};
use api_quic::quinn::EndpointConfig;
use api_quic::quinn::crypto::rustls::QuicServerConfig;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::client::{Resumption, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use api_server::ClientCertificates;
use api_server::ports::CertificateExpiry;
use raft::env::{PeerIdentity, Purpose};
use statemachine::audit::fingerprint;
use statemachine::cluster::MemberKey;

use super::expiry::{self, Expiry, ExpiryMetric};
use super::signer::NodeKey;
use super::trust::{Side, TrustedConnections};
use super::verify::NodeVerifier;
use super::{Error, alpn, endpoint, renewed};
use crate::certs::files::{self, Secrecy};
use crate::certs::identity::{self, Identity};
use crate::config::sections;

/// The current certificates of the listeners and the dialler.
pub struct Certificates {
    /// This node's identity, which its certificate must name.
    pub(super) own: Identity,
    current: ArcSwap<TlsConfigs>,
    /// The section in force. Its lock is held while `current` is replaced.
    section: Mutex<sections::Tls>,
    /// The file for a renewed certificate, if the host has a data directory.
    renewed_file: Option<PathBuf>,
    /// The open connections whose remote side presented a certificate.
    connections: TrustedConnections,
    expiry_metric: ExpiryMetric,
}

/// The TLS configurations built from one version of the files.
pub(super) struct TlsConfigs {
    pub(super) api: Arc<ServerConfig>,
    /// The API's configuration for QUIC.
    pub(super) quic: Arc<QuicServerConfig>,
    /// Settings of the QUIC endpoint. The endpoint is created once, so a replaced key applies to it only after a
    /// restart.
    pub(super) endpoint: EndpointConfig,
    pub(super) raft: Arc<ServerConfig>,
    pub(super) dial_api: Arc<ClientConfig>,
    pub(super) dial_raft: Arc<ClientConfig>,
    pub(super) dial_link: Arc<ClientConfig>,
    /// This node's certificate and its intermediates.
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) signer: NodeKey,
    /// Verifies incoming connections.
    client_verifier: Arc<dyn ClientCertVerifier>,
    /// Verifies outgoing connections.
    node_verifier: Arc<NodeVerifier>,
    /// The expiry of the node's certificate, of its intermediates, and of each CA.
    expiries: Vec<Expiry>,
    /// The expiry of the node's certificate, of its intermediates, and of only the CA that has signed them.
    chain_expiries: Vec<Expiry>,
    /// The fingerprints of the authorities.
    authorities: Vec<String>,
    /// The reason why other nodes refuse the certificate from a client, if they do.
    client_refusal: Option<String>,
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates")
            .field("own", &self.own)
            .finish_non_exhaustive()
    }
}

impl Certificates {
    /// Reads the files of `tls` for the node with identity `own`.
    ///
    /// # Errors
    /// A file cannot be used, or the certificate is not this node's.
    pub fn load(tls: &sections::Tls, own: Identity) -> Result<Arc<Self>, Error> {
        Self::load_with(tls, own, None)
    }

    /// Like [`Certificates::load`], but prefers a renewed certificate in the host's data directory.
    ///
    /// # Errors
    /// As [`Certificates::load`].
    pub fn load_renewed(tls: &sections::Tls, own: Identity, data_dir: &Path) -> Result<Arc<Self>, Error> {
        Self::load_with(tls, own, Some(renewed::file_in(data_dir)))
    }

    fn load_with(tls: &sections::Tls, own: Identity, renewed_file: Option<PathBuf>) -> Result<Arc<Self>, Error> {
        let loaded = TlsConfigs::read(tls, &own, renewed_file.as_deref())?;
        let expiries = ExpiryMetric::default();
        expiries.set(&loaded.expiries);
        Ok(Arc::new(Self {
            own,
            current: ArcSwap::from_pointee(loaded),
            section: Mutex::new(tls.clone()),
            renewed_file,
            connections: TrustedConnections::default(),
            expiry_metric: expiries,
        }))
    }

    /// Reloads the files for new connections. Open connections stay, unless their remote certificate no longer has a
    /// trusted CA. Returns the number of those connections, whose identities are revoked.
    ///
    /// `is_current` returns true if the other nodes accept a key from this node.
    ///
    /// # Errors
    /// A file cannot be used, or the other nodes would reject the certificate. Nothing changes in that case.
    pub fn reload(&self, tls: &sections::Tls, is_current: impl FnOnce(MemberKey) -> bool) -> Result<usize, Error> {
        let mut section = self.section.lock();
        let loaded = TlsConfigs::read(tls, &self.own, self.renewed_file.as_deref())?;
        if !is_current(loaded.signer.member_key()) {
            let why = "was issued before the certificate in use, so the other nodes would refuse its key. Issue a new one \
                       (`meshkit-node certs node`), on a machine whose clock is right";
            return Err(file_error(&tls.cert_file, why));
        }
        self.check_keeps_client_use(&loaded)?;

        section.clone_from(tls);
        Ok(self.activate(loaded))
    }

    /// Stores a renewal of the certificate in use (a PEM chain), and presents it on new connections.
    ///
    /// # Errors
    /// It is no such renewal, the other files cannot be used, or it cannot be stored. Nothing changes in that case.
    pub fn install(&self, renewal: &str) -> Result<(), Error> {
        let file = self.renewed_file.as_deref();
        let file = file.ok_or_else(|| Error::Mismatch("this host has no data directory".to_owned()))?;
        let chain = pem::certificates(renewal.as_bytes()).map_err(|problem| Error::Mismatch(problem.to_string()))?;

        let section = self.section.lock();
        renewed::check_renews(&chain, &self.current().chain).map_err(Error::Mismatch)?;
        let loaded = TlsConfigs::build(&with_cert_file(&section, file), chain, &self.own)?;
        self.check_keeps_client_use(&loaded)?;

        let stored = files::replace(file, renewal.as_bytes(), Secrecy::Public);
        stored.map_err(|error| file_error(file, error.to_string()))?;
        self.activate(loaded);
        Ok(())
    }

    fn check_keeps_client_use(&self, loaded: &TlsConfigs) -> Result<(), Error> {
        if self.check_client_use().is_ok() && matches!(self.own, Identity::Node { .. }) {
            loaded.check_client_use()?;
        }
        Ok(())
    }

    /// Puts new configurations in force. Returns the number of connections that lose their identity.
    fn activate(&self, loaded: TlsConfigs) -> usize {
        let loaded = Arc::new(loaded);
        self.expiry_metric.set(&loaded.expiries);
        self.current.store(loaded.clone());
        self.connections.revoke_if(|side, chain| !loaded.trusts(side, chain))
    }

    /// Returns the identity that the own certificate names.
    pub fn identity(&self) -> &Identity {
        &self.own
    }

    /// Returns the expiry of the own certificate, of its intermediates, and of the CA that it comes from.
    pub fn chain_expiries(&self) -> Vec<Expiry> {
        self.current.load().chain_expiries.clone()
    }

    /// Returns the remote identity after a handshake that used `handshake_configs`, or `None` if no certificate was
    /// presented.
    ///
    /// # Errors
    /// The certificate does not name exactly one identity, or its CA was removed during the handshake.
    pub(super) fn register_connection(
        &self,
        side: Side,
        chain: Option<&[CertificateDer<'_>]>,
        handshake_configs: &Arc<TlsConfigs>,
    ) -> std::io::Result<Option<PeerIdentity>> {
        let Some(chain) = chain.filter(|chain| !chain.is_empty()) else {
            return Ok(None);
        };
        let identity = self.connections.register(side, chain)?;
        // A reload stores the new files before it revokes identities. So either it sees this connection, or this check
        // sees its files.
        let current = self.current();
        if !Arc::ptr_eq(handshake_configs, &current) && !current.trusts(side, chain) {
            return Err(std::io::Error::new(
                std::io::ErrorKind::PermissionDenied,
                format!("the authority of {} is no longer trusted", identity.uri),
            ));
        }
        Ok(Some(identity))
    }

    /// Returns the expiry of the node's certificate.
    pub fn not_after(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.not_after_s())
    }

    /// Returns the expiry of the node's certificate in seconds since 1970.
    pub fn not_after_s(&self) -> u64 {
        let current = self.current.load();
        let own = current
            .expiries
            .iter()
            .find(|expiry| expiry.kind == expiry::CertificateKind::Node);
        own.map_or(0, Expiry::unix_s)
    }

    /// Returns a warning if the own certificate is due for renewal.
    pub fn expiry_warning(&self) -> Option<String> {
        let current = self.current.load();
        let own = current
            .expiries
            .iter()
            .find(|expiry| expiry.kind == expiry::CertificateKind::Node);
        own?.alarm(SystemTime::now())
    }

    /// Returns the earliest expiry among the node's certificate and the trusted CAs, and the most pressing warning.
    pub fn nearest_expiry(&self) -> Option<CertificateExpiry> {
        let (mut expiries, now) = (self.expiries(), SystemTime::now());
        expiries.sort_by_key(|expiry| expiry.not_after);
        Some(CertificateExpiry {
            not_after_s: expiries.first()?.unix_s(),
            warning: expiries.iter().find_map(|expiry| expiry.warning(now)),
        })
    }

    /// Checks that other nodes accept the certificate when this node dials them.
    ///
    /// # Errors
    /// The certificate, or one of its intermediates, is only for servers.
    pub fn check_client_use(&self) -> Result<(), Error> {
        self.current.load().check_client_use()
    }

    /// Returns true if clients accept the certificate at `address`, which is `host:port`.
    pub fn names_host_of(&self, address: &str) -> bool {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_matches(['[', ']']).split('%').next().unwrap_or_default();
        let current = self.current.load();
        let leaf = current
            .chain
            .first()
            .and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
        leaf.zip(ServerName::try_from(host).ok())
            .is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
    }

    /// Returns the expiry of each certificate in use.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.current.load().expiries.clone()
    }

    /// Returns the SHA-256 fingerprints of the trusted CAs, in hexadecimal.
    pub fn authorities(&self) -> Vec<String> {
        self.current.load().authorities.clone()
    }

    /// Registers the metrics of the certificates.
    pub fn register(&self, registry: &mut prometheus_client::registry::Registry) {
        self.expiry_metric.register(registry);
    }

    pub(super) fn current(&self) -> Arc<TlsConfigs> {
        self.current.load_full()
    }
}

impl ClientCertificates for Certificates {
    fn trusts(&self, uri: &str, chain: &[Vec<u8>]) -> bool {
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let Some((leaf, intermediates)) = chain.split_first() else {
            return false;
        };
        let verified = self
            .current()
            .client_verifier
            .verify_client_cert(leaf, intermediates, UnixTime::now());
        verified.is_ok() && identity::spiffe_id(leaf).is_ok_and(|named| named == uri)
    }

    fn issued_s(&self, certificate: &[u8]) -> Option<u64> {
        crate::certs::serial::issued_s(certificate)
    }
}

impl TlsConfigs {
    fn read(tls: &sections::Tls, own: &Identity, renewed_file: Option<&Path>) -> Result<Self, Error> {
        let configured = read_certificates(&tls.cert_file)?;
        let renewal = renewed_file.and_then(|file| renewed::read(file, &configured));
        let Some((file, renewal)) = renewed_file.zip(renewal) else {
            return Self::build(tls, configured, own);
        };

        // The renewal may have ended first, or its CA may have been dropped.
        Self::build(&with_cert_file(tls, file), renewal, own)
            .or_else(|error| Self::build(tls, configured, own).map_err(|_| error))
    }

    /// Reads the other files of `tls` for a chain. Errors about the chain name `tls.cert_file`.
    fn build(tls: &sections::Tls, chain: Vec<CertificateDer<'static>>, own: &Identity) -> Result<Self, Error> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let authorities = read_certificates(&tls.ca_file)?;
        let mut expiries = expiry::authority_expiries(&authorities).map_err(|why| file_error(&tls.ca_file, why))?;
        let fingerprints = authorities.iter().map(|der| fingerprint(der).to_string()).collect();
        let roots = Arc::new(root_store(authorities.clone(), &tls.ca_file)?);

        let mut chain_expiries = vec![check_own_certificate(&chain, own, &tls.cert_file)?];
        let intermediates = expiry::authority_expiries(chain.get(1..).unwrap_or_default());
        chain_expiries.extend(intermediates.map_err(|why| file_error(&tls.cert_file, why))?);
        let issuers = authorities.into_iter().zip(&expiries);
        let issuers = issuers.filter(|(authority, _)| is_issued_by(&chain, authority, &provider, own));
        // A CA whose own certificate was renewed may be in the bundle twice.
        chain_expiries.extend(issuers.map(|(_, expiry)| expiry.clone()).max_by_key(Expiry::unix_s));
        for expiry in &chain_expiries {
            if !expiries.contains(expiry) {
                expiries.push(expiry.clone());
            }
        }

        let key = read(&tls.key_file)?;
        if let Some(warning) = secret::permission_warning(&tls.key_file) {
            tracing::warn!("{warning}");
        }
        let key = || pem::private_key(&key).map_err(|problem| file_error(&tls.key_file, problem.to_string()));
        let verifier = Arc::new(NodeVerifier::new(roots.clone(), provider.clone(), own.clone()));
        // The node's own certificate must pass the checks that other nodes will apply to it.
        let verified = verifier.verify_chain(&chain, UnixTime::now());
        verified.map_err(|error| own_chain_error(&error, &chain, tls))?;
        let leaf = chain.first().map(|leaf| leaf.to_vec()).unwrap_or_default();
        let signer = NodeKey::new(&leaf, &key()?).map_err(|why| file_error(&tls.key_file, why))?;
        let endpoint = endpoint::settings(key()?.secret_der()).map_err(Error::Mismatch)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = clients.map_err(|error| Error::Mismatch(error.to_string()))?;
        let client_refusal = chain.split_first().and_then(|(leaf, intermediates)| {
            let error = clients.verify_client_cert(leaf, intermediates, UnixTime::now()).err()?;
            Some(describe_refusal(&error, "clientAuth", &chain, tls))
        });
        let api = server_config(&provider, &roots, chain.clone(), key()?, Purpose::Api, tls)?;
        Ok(Self {
            signer,
            endpoint,
            client_verifier: clients,
            node_verifier: verifier.clone(),
            quic: api_quic::config::server_tls(&api).map_err(|error| Error::Mismatch(error.to_string()))?,
            api: Arc::new(api),
            raft: Arc::new(server_config(
                &provider,
                &roots,
                chain.clone(),
                key()?,
                Purpose::Raft,
                tls,
            )?),
            dial_api: Arc::new(client_config(
                &provider,
                &verifier,
                chain.clone(),
                key()?,
                Purpose::Api,
                tls,
            )?),
            dial_raft: Arc::new(client_config(
                &provider,
                &verifier,
                chain.clone(),
                key()?,
                Purpose::Raft,
                tls,
            )?),
            dial_link: Arc::new(client_config(
                &provider,
                &verifier,
                chain.clone(),
                key()?,
                Purpose::Link,
                tls,
            )?),
            chain,
            expiries,
            chain_expiries,
            authorities: fingerprints,
            client_refusal,
        })
    }

    fn check_client_use(&self) -> Result<(), Error> {
        self.client_refusal
            .clone()
            .map_or(Ok(()), |why| Err(Error::Mismatch(why)))
    }

    /// Returns true if a trusted CA signed a chain that was valid when its connection began.
    ///
    /// Expiry is ignored here. It is checked at each use, with a more helpful error.
    fn trusts(&self, side: Side, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return false;
        };
        let now = UnixTime::now();
        let at = match expiry::not_after(leaf) {
            Ok(end) => now.min(UnixTime::since_unix_epoch(end)),
            Err(_) => return false,
        };
        match side {
            Side::Accepted => self.client_verifier.verify_client_cert(leaf, intermediates, at).is_ok(),
            Side::Dialled => self.node_verifier.verify_chain(chain, at).is_ok(),
        }
    }
}

fn with_cert_file(tls: &sections::Tls, file: &Path) -> sections::Tls {
    sections::Tls {
        cert_file: file.to_owned(),
        ..tls.clone()
    }
}

fn is_issued_by(
    chain: &[CertificateDer<'_>],
    authority: &CertificateDer<'_>,
    provider: &Arc<CryptoProvider>,
    own: &Identity,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates([authority.clone()]);
    let verifier = NodeVerifier::new(Arc::new(roots), provider.clone(), own.clone());
    verifier.verify_chain(chain, UnixTime::now()).is_ok()
}

fn own_chain_error(error: &rustls::Error, chain: &[CertificateDer<'_>], tls: &sections::Tls) -> Error {
    let why = describe_refusal(error, "serverAuth", chain, tls);
    match error {
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => Error::NotYetValid(why),
        _ => Error::Mismatch(why),
    }
}

/// Explains why other nodes refuse the own chain. `usage` is the extended key usage that they require.
fn describe_refusal(error: &rustls::Error, usage: &str, chain: &[CertificateDer<'_>], tls: &sections::Tls) -> String {
    let why = match error {
        rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => format!(
            "lacks the extended key usage {usage}, so other nodes refuse it. A node both accepts and opens \
             connections: issue it with serverAuth and clientAuth"
        ),
        _ => expiry::describe_error(error)
            .unwrap_or_else(|| format!("is not signed by any authority in {}: {error}", tls.ca_file.display())),
    };
    let subject = if chain.len() > 1 {
        "a certificate of the chain"
    } else {
        "the certificate"
    };
    format!("{}: {subject} {why}", tls.cert_file.display())
}

fn file_error(path: &Path, detail: impl Into<String>) -> Error {
    Error::File {
        path: path.to_owned(),
        detail: detail.into(),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| file_error(path, error.to_string()))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    pem::certificates(&read(path)?).map_err(|problem| file_error(path, problem.to_string()))
}

fn root_store(authorities: Vec<CertificateDer<'static>>, path: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in authorities {
        roots
            .add(certificate)
            .map_err(|error| file_error(path, format!("cannot use an authority: {error}")))?;
    }
    Ok(roots)
}

/// Checks that the certificate names this node. Returns its expiry.
fn check_own_certificate(chain: &[CertificateDer<'_>], own: &Identity, path: &Path) -> Result<Expiry, Error> {
    let leaf = chain.first().ok_or_else(|| file_error(path, "holds no certificate"))?;
    let uri = identity::spiffe_id(leaf).map_err(|detail| file_error(path, detail))?;
    if uri != own.to_string() {
        return Err(Error::Mismatch(format!(
            "{}: is the certificate of {uri}, but this node is {own}",
            path.display()
        )));
    }
    let expiry = Expiry::of_node(leaf).map_err(|why| file_error(path, why))?;
    let now = SystemTime::now();
    let left = expiry.left(now);
    if !left.is_zero() && expiry.is_due(now) {
        tracing::warn!(file = %path.display(), days = left.as_secs() / 86_400, "the node's certificate expires soon");
    }
    Ok(expiry)
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    purpose: Purpose,
    tls: &sections::Tls,
) -> Result<ServerConfig, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let verifier = match purpose {
        Purpose::Raft => verifier.build(),
        Purpose::Api | Purpose::Link => verifier.allow_unauthenticated().build(),
    };
    let verifier = verifier.map_err(|error| file_error(&tls.ca_file, error.to_string()))?;
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = match purpose {
        Purpose::Raft => builder.with_protocol_versions(&[&rustls::version::TLS13]),
        Purpose::Api | Purpose::Link => builder.with_safe_default_protocol_versions(),
    };
    let mut config = builder
        .map_err(|error| Error::Mismatch(error.to_string()))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(|error| key_mismatch(tls, &error))?;
    config.alpn_protocols = alpn(purpose);
    // Disable resumption: it skips the certificate check, so it would miss a removed CA.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn client_config(
    provider: &Arc<CryptoProvider>,
    verifier: &Arc<NodeVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    purpose: Purpose,
    tls: &sections::Tls,
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| Error::Mismatch(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier.for_purpose(purpose)))
        .with_client_auth_cert(chain, key)
        .map_err(|error| key_mismatch(tls, &error))?;
    config.resumption = Resumption::disabled();
    config.alpn_protocols = match purpose {
        Purpose::Raft => alpn(purpose),
        // Forwarded requests are multiplexed, which requires HTTP/2.
        Purpose::Api | Purpose::Link => vec![b"h2".to_vec()],
    };
    Ok(config)
}

fn key_mismatch(tls: &sections::Tls, error: &rustls::Error) -> Error {
    Error::Mismatch(format!(
        "{} and {} do not match: {error}",
        tls.cert_file.display(),
        tls.key_file.display()
    ))
}
