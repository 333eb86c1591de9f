//! Checks an authenticated caller against the replicated revocations (ADR 0020).

use api_input::validity::date;
use proto::codes::Code;
use statemachine::{Hash, MeshState, is_same_subject};

use super::{Principal, Proof, peer_secret};
use crate::Error;

/// Refuses a revoked credential or an ended session with `credential_expired`, and an ended peer secret with
/// `unauthenticated`. It reads only memory.
pub(crate) fn check(mesh: &MeshState, principal: &Principal) -> Result<(), Error> {
    let (credential, hint) = match principal.proof {
        Proof::Jwt if principal.is_sign_in => (
            "token",
            "sign in again; if the provider does not date its sign-ins, end the login there, and then run `mesh auth lift`",
        ),
        Proof::Jwt => ("token", "get a new token whose `iat` is that time or later"),
        Proof::Certificate => (
            "client certificate",
            "get a new certificate with a new key (`meshkit-node certs client`) and connect again",
        ),
        // A revocation deletes the subject's sessions.
        Proof::Session => return check_session(mesh, principal),
        Proof::PeerSecret => return peer_secret::check(mesh, principal),
        Proof::Loopback => return Ok(()),
    };
    let revocation = match principal.subject.contains('@') {
        true => mesh
            .revocations()
            .filter(|one| is_same_subject(&one.subject, &principal.subject))
            .max_by_key(|one| one.not_before_s),
        false => mesh.revocation(&principal.subject),
    };
    let Some(revocation) = revocation.filter(|revocation| revocation.covers(principal.issued_s)) else {
        return Ok(());
    };
    let issued = match principal.issued_s {
        Some(issued_s) => format!("was issued on {}", date(issued_s)),
        None => "has no usable issue time".to_owned(),
    };
    let detail = format!(
        "cannot accept the {credential}: it {issued}, and credentials of `{}` issued before {} are revoked",
        principal.subject,
        date(revocation.not_before_s)
    );
    Err(principal.name_in(Error::new(Code::CredentialExpired, detail).hint(hint)))
}

fn check_session(mesh: &MeshState, principal: &Principal) -> Result<(), Error> {
    let id = principal.session.as_deref().and_then(Hash::parse);
    match id.and_then(|id| mesh.accepted_session(id)) {
        Some(_) => Ok(()),
        None => Err(Error::new(Code::CredentialExpired, "the session was ended")
            .hint("sign in again: `POST /meshkit/session` with a token")),
    }
}
