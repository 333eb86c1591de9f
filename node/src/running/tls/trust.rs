//! Tracks connections with a remote certificate, so that they can be notified when it is no longer trusted.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;

use raft::env::{IdentityRevoker, IdentityStatus, PeerIdentity};

use super::expiry;
use crate::certs::{identity, serial};

/// Minimum number of entries at which closed connections are pruned.
const PRUNE_THRESHOLD_MIN: usize = 64;

/// The direction of a connection. It determines how the remote certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// The remote side connected.
    Accepted,
    /// This node connected.
    Dialled,
}

/// The certificate chains of all open connections. The listeners' connection limits bound its size.
#[derive(Default)]
pub(super) struct TrustedConnections(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    entries: Vec<Entry>,
    /// Number of entries that triggers the next pruning: twice the number left after the last one.
    prune_threshold: usize,
}

struct Entry {
    side: Side,
    chain: Vec<CertificateDer<'static>>,
    revoker: IdentityRevoker,
}

impl TrustedConnections {
    fn lock(&self) -> MutexGuard<'_, Connections> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a connection. `chain` begins with the leaf.
    ///
    /// # Errors
    /// The leaf does not name exactly one identity.
    pub(super) fn register(&self, side: Side, chain: &[CertificateDer<'_>]) -> io::Result<PeerIdentity> {
        let denied = |why: String| io::Error::new(io::ErrorKind::PermissionDenied, why);
        let leaf = chain
            .first()
            .ok_or_else(|| denied("no certificate was presented".to_owned()))?;
        let uri = identity::spiffe_id(leaf).map_err(denied)?;
        let not_after = expiry::not_after(leaf).map_err(denied)?;
        let (withdraw, standing) = IdentityStatus::revocable();
        let identity = PeerIdentity {
            uri,
            certificate: Bytes::copy_from_slice(leaf),
            intermediates: chain.iter().skip(1).map(|der| Bytes::copy_from_slice(der)).collect(),
            issued_s: serial::issued_s(leaf),
            not_after_s: Some(not_after.as_secs()),
            key: Some(expiry::member_key(leaf).map_err(denied)?),
            status: standing,
        };
        let entry = Entry {
            side,
            chain: chain
                .iter()
                .map(|certificate| certificate.clone().into_owned())
                .collect(),
            revoker: withdraw,
        };
        let mut connections = self.lock();
        if connections.entries.len() >= connections.prune_threshold.max(PRUNE_THRESHOLD_MIN) {
            connections.entries.retain(|entry| !entry.revoker.is_closed());
            connections.prune_threshold = connections.entries.len() * 2;
        }
        connections.entries.push(entry);
        Ok(identity)
    }

    /// Revokes the identity of every connection for which `is_untrusted` returns true. Returns their number.
    pub(super) fn revoke_if(&self, is_untrusted: impl Fn(Side, &[CertificateDer<'static>]) -> bool) -> usize {
        let mut connections = self.lock();
        let mut withdrawn = 0;
        connections.entries.retain(|entry| {
            if entry.revoker.is_closed() {
                return false;
            }
            if is_untrusted(entry.side, &entry.chain) {
                entry.revoker.revoke();
                withdrawn += 1;
                return false;
            }
            true
        });
        withdrawn
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.lock().entries.len()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::certs::identity::Identity;
    use crate::certs::{authority, issue};

    #[test]
    fn closed_connections_are_pruned_and_untrusted_ones_withdrawn() {
        let made = authority::create("m", 10).unwrap();
        let (file, key) = (std::path::Path::new("ca.crt"), std::path::Path::new("ca.key"));
        let ca = authority::Authority::from_pem(&made.certificate, &made.key, file, key).unwrap();
        let who = Identity::Client {
            mesh: "m".into(),
            name: "ops".into(),
        };
        let leaf = issue::issue(&ca, &who, &[], 5).unwrap().certificate;
        let chain = [CertificateDer::from_pem_slice(leaf.as_bytes()).unwrap()];
        let standings = TrustedConnections::default();
        let kept = standings.register(Side::Accepted, &chain).unwrap();
        assert_eq!(kept.uri, "spiffe://m/client/ops");
        assert!(kept.not_after_s.is_some());
        for _ in 0..10 * PRUNE_THRESHOLD_MIN {
            drop(standings.register(Side::Accepted, &chain).unwrap());
        }
        assert!(standings.len() <= PRUNE_THRESHOLD_MIN, "{}", standings.len());
        let dialled = standings.register(Side::Dialled, &chain).unwrap();
        assert_eq!(standings.revoke_if(|side, _| side == Side::Accepted), 1);
        assert!(kept.status.is_revoked() && !dialled.status.is_revoked());
    }
}
