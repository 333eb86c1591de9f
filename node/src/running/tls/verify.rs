//! Verifies a dialled node's certificate by CA and SPIFFE id, not by host name.

use std::sync::Arc;

use raft::env::Purpose;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::expiry;
use crate::certs::identity::{self, Identity};

/// Accepts nodes of our own mesh and cluster whose certificate one of our authorities signed. For a link it accepts the
/// nodes of any cluster of the mesh, and the witness.
///
/// The SPIFFE id identifies a node, and its address does not. Addresses change, and a host name in a certificate would
/// only repeat the configuration.
#[derive(Clone, Debug)]
pub(super) struct NodeVerifier {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    own: Identity,
    purpose: Purpose,
    accepts_expired: bool,
}

impl NodeVerifier {
    pub(super) fn new(roots: Arc<RootCertStore>, provider: Arc<CryptoProvider>, own: Identity) -> Self {
        Self {
            roots,
            provider,
            own,
            purpose: Purpose::Raft,
            accepts_expired: false,
        }
    }

    /// Returns a verifier for `certs renew-all`, which accepts all hosts of the mesh even after their expiry.
    pub(super) fn for_renewal(&self) -> Self {
        Self {
            accepts_expired: true,
            ..self.for_purpose(Purpose::Link)
        }
    }

    /// Returns a verifier for connections of one purpose.
    pub(super) fn for_purpose(&self, purpose: Purpose) -> Self {
        Self {
            purpose,
            ..self.clone()
        }
    }

    /// Verifies the remote side of a link. The error is meant for operators.
    fn verify_link(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), String> {
        // Check the mesh name first: another mesh usually has another CA too, and a wrong name is the clearer error.
        let own = self.own.mesh();
        let found = match identity::spiffe_id(leaf).ok().and_then(|uri| Identity::parse(&uri)) {
            Some(found) if found.mesh() != own => {
                return Err(format!(
                    "it belongs to mesh {}, not to mesh {own}. Check the address",
                    found.mesh()
                ));
            }
            Some(found @ (Identity::Node { .. } | Identity::Witness { .. })) => found,
            Some(
                Identity::Client { .. } | Identity::Peer { .. } | Identity::Service { .. } | Identity::Renewer { .. },
            )
            | None => {
                return Err("its certificate names neither a node nor a witness. Check the address".to_owned());
            }
        };
        let why = match self.verify_signed(leaf, intermediates, now) {
            Ok(()) => return Ok(()),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
                "is not signed by an authority in `tls.ca_file`. Issue it with this mesh's CA".to_owned()
            }
            Err(error) => expiry::describe_error(&error).unwrap_or_else(|| format!("cannot be used: {error}")),
        };
        Err(format!("the certificate of {found} {why}"))
    }

    /// Verifies a chain at a given time, without checking its identity.
    pub(super) fn verify_chain(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Result<(), Error> {
        let (leaf, intermediates) = chain
            .split_first()
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))?;
        self.verify_signed(leaf, intermediates, at)
    }

    fn verify_signed(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut at = now;
        if self.accepts_expired {
            let chain = std::iter::once(leaf.as_ref()).chain(intermediates.iter().map(AsRef::as_ref));
            let ends = chain.filter_map(|der| expiry::not_after(der).ok());
            at = ends.map(UnixTime::since_unix_epoch).fold(now, UnixTime::min);
        }

        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            at,
            self.provider.signature_verification_algorithms.all,
        )
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.purpose == Purpose::Link {
            self.verify_link(end_entity, intermediates, now)
                .map_err(Error::General)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.verify_signed(end_entity, intermediates, now)?;
        let uri = identity::spiffe_id(end_entity).map_err(Error::General)?;
        if !is_in_same_cluster(&self.own, &uri) {
            return Err(Error::General(format!("{uri} is not a node of this mesh and cluster")));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns true if `uri` is a node of the same mesh and cluster as `own`.
fn is_in_same_cluster(own: &Identity, uri: &str) -> bool {
    match (own, Identity::parse(uri)) {
        (
            Identity::Node { mesh, cluster, .. },
            Some(Identity::Node {
                mesh: its_mesh,
                cluster: its_cluster,
                ..
            }),
        ) => *mesh == its_mesh && *cluster == its_cluster,
        _ => false,
    }
}
